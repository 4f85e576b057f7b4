//! Chooses where offsets and ids continue after a restore.
//!
//! A restore writes nothing to the backup location, so it cannot learn which offsets and ids
//! earlier restores have assigned. It derives them from the clock instead, which counts faster than
//! a broker uses them. A counter that is ahead of the clock advances to the clock's reading plus a
//! multiple of a fixed period, so that two restores still differ by the time between them.

use crate::{Catalog, Companion, Topic};
use danube_core::position::Rfc3339;
use danube_core::schema::SubjectName;
use danube_core::{Delivery, Fault, Offset, TopicName, WallMs};

/// The format level from which a catalog records that it was restored.
pub(crate) const RESTORED_IDS_LEVEL: u32 = 21;
/// Number of offsets skipped each time a broker's message log is lost. It exceeds what a topic can
/// use between two losses, so no offset is reused. 8,191 such gaps stay below 2^53, so every client
/// can represent the offsets exactly.
pub(crate) const LOST_LOG_OFFSET_GAP: u64 = 1 << 40;
/// IDs skipped after a lost log. An outdated catalog could otherwise reuse topic, schema or
/// subscription IDs that the log already contains.
pub(crate) const LOST_LOG_ID_GAP: u32 = 1 << 20;
/// 2025-01-01, the zero point of the clock from which a restore derives offsets and ids.
const EPOCH_MS: u64 = 1_735_689_600_000;
/// 2090-01-01, the last time from which a restore derives offsets. Until then, they stay below 2^53
/// even after the gaps of 500 lost logs.
const END_MS: u64 = 3_786_912_000_000;
/// How fast clock-derived offsets advance, which is faster than one partition can store messages.
/// Ids advance by one each millisecond.
const OFFSETS_PER_MS: u64 = 4_096;
/// After a restore, topic, subscription and schema ids equal the clock modulo this period. Topic
/// and subscription ids have only 32 bits.
const ID_PERIOD: u64 = 1 << 22;
/// After a restore, schema versions equal the clock modulo this period. Some clients read them as
/// signed 32-bit integers.
const VERSION_PERIOD: u64 = 1 << 20;
/// How many schema version numbers a restore skips. This is more than a subject is expected to have
/// registered since the backup.
const VERSION_GAP: u64 = 1 << 16;

/// Returns the first of `clock`, `clock + period` and so on that is at least `value`.
fn advance(value: u64, clock: u64, period: u64) -> u64 {
    let periods = value.saturating_sub(clock).div_ceil(period);
    clock.saturating_add(periods.saturating_mul(period))
}

/// Advances a 32-bit counter until it equals the clock modulo `period`. Fails if too few ids would
/// remain.
fn advance_u32(value: u64, now: WallMs, period: u64) -> Result<u32, Fault> {
    let next = u32::try_from(advance(value, clock_ms(now) % period, period)).ok();
    next.filter(|next| *next < u32::MAX - 2 * LOST_LOG_ID_GAP).ok_or_else(|| {
        Fault::at_limit(
            "no ids are left after so many restores of restored brokers; use an earlier backup",
        )
    })
}

fn clock_ms(now: WallMs) -> u64 {
    now.0.clamp(EPOCH_MS, END_MS) - EPOCH_MS
}

fn advance_offset(offset: u64, now: WallMs) -> u64 {
    advance(offset, clock_ms(now) * OFFSETS_PER_MS, LOST_LOG_OFFSET_GAP)
}

/// Returns where a restore at `now` continues a topic that had reached `offset`.
pub fn offset_after_restore(offset: Offset, now: WallMs) -> Offset {
    Offset(advance_offset(offset.0, now)).plus(LOST_LOG_OFFSET_GAP)
}

/// Checks that a restore can take its ids from the time `now`.
///
/// # Errors
/// `Precondition` if the clock cannot be right.
pub fn check_restore_clock(now: WallMs) -> Result<(), Fault> {
    if (EPOCH_MS..END_MS).contains(&now.0) {
        return Ok(());
    }
    Err(Fault::precondition(format!(
        "this machine's clock shows {}, and new task ids are derived from it; set the clock",
        Rfc3339(now)
    )))
}

impl Topic {
    /// Returns an offset that the topic is known to have reached.
    pub fn reached_offset(&self) -> Offset {
        let shared_end = self.branch_of.as_ref().map_or(Offset(0), |branch| branch.end);
        self.first_offset.max(shared_end)
    }
}

impl Catalog {
    /// Advances the ids past those of any queues and schemas created since this catalog was saved.
    /// A restored broker that keeps writing to the same storage location needs no more, because a
    /// later restore sees the ids that it has used.
    pub fn skip_ids_of_lost_objects(&mut self, now: WallMs) {
        self.raise_floors(|floor| advance_offset(floor, now));
        self.raise_floor_of_new_namespaces(|floor| offset_after_restore(Offset(floor), now).0);
        self.next_schema.0 = advance(self.next_schema.0, clock_ms(now), ID_PERIOD);
    }

    /// Advances the offsets and ids past those of other restores, for a restore that writes nothing
    /// to its storage location. [`AcceptLog`](crate::change::AcceptLog) must follow, and skips
    /// further offsets and ids.
    ///
    /// # Errors
    /// `Precondition` if a counter has no room left. The catalog must then be discarded.
    pub fn skip_ids_of_other_restores(&mut self, now: WallMs) -> Result<(), Fault> {
        self.level = self.level.max(RESTORED_IDS_LEVEL);
        self.skip_ids_of_lost_objects(now);
        self.next_topic.0 = advance_u32(self.next_topic.0.into(), now, ID_PERIOD)?;
        // Start above the offsets that were skipped for lost logs. `AcceptLog` raises lower offsets
        // to a fixed minimum, which would be the same in every restore.
        let lowest = self.logs_lost.saturating_mul(LOST_LOG_OFFSET_GAP);
        let reliable = self.topics().filter(|(_, topic)| topic.delivery == Delivery::Reliable);
        let names: Vec<TopicName> = reliable.map(|(name, _)| name.clone()).collect();
        for name in &names {
            let topic = self.topic_mut(name).expect("the catalog listed it");
            topic.first_offset = Offset(advance_offset(topic.reached_offset().0.max(lowest), now));
            topic.next_subscription.0 =
                advance_u32(topic.next_subscription.0.into(), now, ID_PERIOD)?;
        }
        Ok(())
    }

    /// Advances the counters that applications may expect to stay small: schema versions, and the
    /// offsets of non-queue topics that the backup lacks. Call it after
    /// [`skip_ids_of_other_restores`](Self::skip_ids_of_other_restores).
    ///
    /// # Errors
    /// `Precondition` if a subject has no versions left.
    pub fn skip_predictable_numbers(&mut self, now: WallMs) -> Result<(), Fault> {
        self.deleted_queues.restored_at = Some(now);
        // Clients cache a schema under its subject's id and its version.
        let names: Vec<SubjectName> = self.subjects.keys().cloned().collect();
        for name in &names {
            let subject = self.subject_mut(name.as_str()).expect("the catalog listed it");
            let unused = u64::from(subject.next_version) + VERSION_GAP;
            subject.next_version = advance_u32(unused, now, VERSION_PERIOD)?;
        }
        Ok(())
    }

    /// Returns the lowest offset for new messages of the topic `name`.
    ///
    /// A restore cannot advance the offsets of a queue's output if that is newer than the restored
    /// catalog. Readers hold those offsets in their event ids, so the output follows its queue.
    pub fn first_unused_offset(&self, name: &TopicName, topic: &Topic) -> Offset {
        if self.logs_lost > 0
            && let Some((Companion::Output, queue)) = Companion::of(name)
            && let Some((_, queue)) = self.topic_by_id(queue)
        {
            return topic.first_offset.max(queue.first_offset);
        }
        topic.first_offset
    }

    /// Returns an amount, derived from the time of the restore, to add to the offsets of
    /// `NonReliable` topics. Those offsets depend on the broker's incarnation number, which two
    /// restores of one backup would repeat.
    pub fn volatile_offset_shift(&self) -> u64 {
        let elapsed_ms = self.deleted_queues.restored_at.map_or(0, clock_ms);
        elapsed_ms * OFFSETS_PER_MS % (LOST_LOG_OFFSET_GAP / 2)
    }
}

#[cfg(test)]
mod tests;
