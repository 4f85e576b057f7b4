//! Checks that dead-lettered messages have reached their dead-letter topics.
//!
//! The check uses receipts: a dead-letter topic's records of each dead letter's source partition,
//! subscription and offset. They outlast the dead letters, because a topic drops a receipt only
//! when it gets one for a later message of the same subscription.

use super::{Inconsistencies, OpenBackup, StoredTopic};
use danube_catalog::Subscription;
use danube_core::delivery::records::EndReason;
use danube_core::intent::Persistence;
use danube_core::receipts::{RECEIPTS_MAX, Receipt};
use danube_core::{Fault, Offset, SubscriptionId};
use danube_wire::record::Record;
use std::collections::BTreeSet;

/// The minimum number of offsets that a forced failover or a restore skips. Ordinary failovers skip
/// far fewer.
const SKIPPED_WITH_LOSS: u64 = 1 << 40;

impl StoredTopic<'_> {
    fn may_have_lost_messages(&self) -> bool {
        let is_forced = self.topic.first_offset >= self.topic.ids_from.plus(SKIPPED_WITH_LOSS);
        self.has_skipped_offsets() && (is_forced || self.topic.persistence() != Persistence::Tier)
    }

    /// Returns the highest offset that this topic has recorded as dead-lettered by the subscription
    /// `of` of `source`.
    fn last_receipt(&self, source: &StoredTopic<'_>, of: SubscriptionId) -> Option<Offset> {
        self.log.read_entries(SubscriptionId::RECEIPTS, |entries| {
            // Give up if the table of dead-letter receipts may have reached its size limit. A full
            // table evicts receipts early, possibly including the one with the highest offset.
            if entries.len() >= RECEIPTS_MAX / 2 {
                return None;
            }
            let receipts = entries.iter().map(|(key, entry)| Receipt::from_entry(key, entry));
            receipts
                .filter(|receipt| receipt.topic == source.topic.id && receipt.subscription == of)
                .map(|receipt| receipt.offset)
                .max()
        })
    }
}

impl OpenBackup {
    pub(super) fn check_dead_letters(
        &self,
        source: &StoredTopic<'_>,
        found: &mut Inconsistencies,
    ) -> Result<(), Fault> {
        // A single broker needs no check: one journal frame both stores the dead letter and
        // finishes the original message.
        if self.logs.len() < 2 {
            return Ok(());
        }
        for subscription in source.topic.subscriptions.values() {
            let policy = subscription.failure_policy.as_ref();
            let target = policy.and_then(|policy| self.topic(policy.dead_letter_topic.as_ref()?));
            let Some(target) = target else { continue };
            // A dead-letter topic that is newer than the subscription may have replaced a deleted
            // one.
            if target.topic.created_at > subscription.created_at || target.may_have_lost_messages()
            {
                continue;
            }
            for offset in self.missing_dead_letters(source, subscription, &target)? {
                found.add(format!(
                    "message `{}@{offset}` is finished, but `{}` lacks its dead letter",
                    source.name, target.name
                ));
            }
        }
        Ok(())
    }

    fn missing_dead_letters(
        &self,
        source: &StoredTopic<'_>,
        subscription: &Subscription,
        target: &StoredTopic<'_>,
    ) -> Result<BTreeSet<Offset>, Fault> {
        let progress = source.log.subscription(subscription.id, subscription.start);
        let ends = progress.tasks().end_reasons.iter();
        let dead = ends.filter(|(_, reason)| **reason == EndReason::DeadLettered);
        let mut missing: BTreeSet<Offset> = dead.map(|(offset, _)| *offset).collect();
        if source.topic.restored_from.is_some() {
            // Skip messages from before the restore: their dead letters were recorded under the
            // topic's former id.
            missing.retain(|offset| *offset >= source.topic.first_offset);
        }
        if missing.is_empty() {
            return Ok(missing);
        }
        let is_redirected =
            subscription.policy_set_manually || source.topic.overrides.dead_letter_topic.is_some();
        if let Some(last) = target.last_receipt(source, subscription.id) {
            missing.retain(|offset| *offset > last);
        } else if is_redirected || target.log.bounds().start > target.topic.ids_from {
            missing.clear();
        } else {
            // Read the dead letters themselves, because a standalone broker keeps no separate
            // record of their origins.
            target.scan(|batch| {
                let records = batch.records.into_iter();
                let tasks =
                    records.filter_map(|(_, bytes)| Record::parse(bytes).ok()?.failed_task());
                for task in tasks {
                    if task.topic == *source.name {
                        missing.remove(&task.offset);
                    } else if task.topic.base() != source.name.base() {
                        // A dead letter that fails again keeps the origin of its first failure.
                        missing.clear();
                    }
                }
                Ok(())
            })?;
        }
        if !missing.is_empty() {
            // The subscription may have had another dead-letter topic for a while.
            let others = self.catalog.topics().filter_map(|(name, _)| self.topic(name));
            let last = others.filter_map(|other| other.last_receipt(source, subscription.id)).max();
            missing.retain(|offset| Some(*offset) > last);
        }
        Ok(missing)
    }
}
