//! The sending side of a topic move.
//!
//! The owner copies the log while it keeps serving the topic, stops the topic for the last part
//! only, and then releases it in the catalog. A failed attempt leaves the topic with its owner.
//!
//! Invariant: a topic stays stopped until the outcome of its release is known, because the target
//! may already own it.

use crate::admission::UploadPhase;
use danube_catalog::change::{AssignTopic, HANDOVER_LEVEL, Handover, ReleaseTopic};
use danube_catalog::{Catalog, Topic};
use danube_core::intent::Persistence;
use danube_core::{Delivery, Epoch, Fault, Incarnation, NodeId, Offset, TopicId, TopicName};
use std::ops::Range;
use std::time::Duration;

/// A moving topic is stopped for the final copy once a part is no larger than this many bytes. It
/// is also the size of the first part; the size then doubles, so that a slow or lossy link still
/// makes progress.
const FINAL_PART_BYTES: usize = 256 << 10;
const PART_BYTES_MAX: usize = 4 << 20;
/// Maximum number of parts sent while a topic is still served. If producers outpace the copy for
/// that long, the topic is stopped for the rest.
const PARTS_MAX: usize = 10_000;
/// Initial backoff before a failed attempt or release is retried.
pub const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(250);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// What the driver must do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Announce the attempt to the target, which responds with the offset that it needs next.
    Begin,
    /// Send about `bytes` of messages, starting at `from`.
    SendMessages { from: Offset, bytes: usize },
    /// Stop serving the topic until [`Effect::Finish`], and wait for its last write.
    StopTopic,
    /// Send the subscriptions' progress and the producers' sequence numbers, as the last part.
    /// Wait first while [`OutgoingMove::needs_upload`] holds and the log is not uploaded.
    SendState,
    /// Commit the release. If `retried` holds the last error, wait [`RETRY_BACKOFF_MIN`] or for a
    /// catalog change first.
    Release { change: ReleaseTopic, retried: Option<Fault> },
    /// Commit this change, which cancels the move.
    Cancel(AssignTopic),
    /// End the attempt. On success, the move is complete or was cancelled.
    Finish(Result<(), Fault>),
}

/// The result of an [`Effect`].
#[derive(Debug, Clone)]
pub enum Event {
    Begun {
        next: Offset,
    },
    MessagesSent {
        next: Offset,
        bytes: usize,
    },
    TopicStopped,
    StateSent,
    Released(Result<(), Fault>),
    Cancelled,
    /// A part could not be read or sent, or the move could not be cancelled.
    Failed(Fault),
}

/// One attempt to send a topic to another broker.
#[derive(Debug)]
pub struct OutgoingMove {
    pub name: TopicName,
    /// The topic's catalog entry when the attempt began.
    pub topic: Topic,
    pub to: NodeId,
    /// Identifies this attempt to the target: the sender's incarnation, then a counter.
    pub attempt: u64,
    incarnation: Incarnation,
    /// The first offset that the target does not have yet.
    next: Offset,
    /// The end of the log when the last part was read.
    end_at_read: Offset,
    part_bytes: usize,
    parts: usize,
    is_stopped: bool,
}

impl OutgoingMove {
    /// Returns an attempt if `node` owns the topic and the catalog has scheduled it to move.
    /// `count` must grow with each attempt of this incarnation.
    pub fn scheduled(
        view: &Catalog,
        node: NodeId,
        id: TopicId,
        incarnation: Incarnation,
        count: u32,
    ) -> Option<OutgoingMove> {
        let (name, topic) = view.topic_by_id(id)?;
        Some(OutgoingMove {
            to: topic.moving_to.filter(|_| topic.owner == node)?,
            name: name.clone(),
            topic: topic.clone(),
            attempt: u64::from(incarnation.0) << 32 | u64::from(count),
            incarnation,
            next: Offset(0),
            end_at_read: Offset(0),
            part_bytes: FINAL_PART_BYTES,
            parts: 0,
            is_stopped: false,
        })
    }

    /// Returns the epoch that the topic will have at the target.
    pub fn next_epoch(&self) -> Epoch {
        Epoch(self.topic.epoch.0.saturating_add(1))
    }

    /// Returns whether the catalog still schedules this very move.
    pub fn is_pending(&self, view: &Catalog) -> bool {
        let identity = |topic: &Topic| (topic.epoch, topic.assigned_at, topic.moving_to);
        view.topic_by_id(self.topic.id)
            .is_some_and(|(_, now)| identity(now) == identity(&self.topic))
    }

    /// Returns whether this broker's log must be uploaded before the topic's state leaves. That
    /// state refers to records in other topics: results, steps, dead letters, replays and children.
    /// A failover of those that are still here would lose what is acknowledged but not uploaded.
    ///
    /// Topics must be able to leave a broker that cannot upload. Each then waits only until its
    /// companions and its dead-letter topics have left.
    pub fn needs_upload(&self, uploads: UploadPhase, view: &Catalog) -> bool {
        if uploads == UploadPhase::Local {
            return false;
        }
        let Some((name, topic)) = view.topic_by_id(self.topic.id) else { return false };
        let may_lag = |other: &Topic| {
            other.persistence() == Persistence::WalShipped && other.owner == self.topic.owner
        };
        let companions = view.companions(topic.id).map(|(_, companion)| companion);
        let mut related = companions.chain(view.dead_letter_targets(name, topic));
        (may_lag(topic) && uploads.is_healthy()) || related.any(may_lag)
    }

    /// Returns the first effect. `is_log_current` is false while remote storage may have a newer
    /// copy of this broker's log, which a move would discard.
    pub fn start(&self, is_log_current: bool, view: &Catalog) -> Effect {
        // Declaring a broker dead cancels only the moves that were scheduled by then.
        if view.broker(self.to).is_none_or(|target| target.unreachable_since.is_some()) {
            let Topic { id, epoch, owner, .. } = self.topic;
            return Effect::Cancel(AssignTopic { topic: id, epoch, to: owner, is_free: false });
        }
        match self.topic.delivery {
            Delivery::NonReliable => Effect::StopTopic,
            Delivery::Reliable
                if !is_log_current && self.topic.persistence().needs_object_store() =>
            {
                Effect::Finish(Err(Fault::retry(
                    "this broker has not been able to confirm that its disk is as recent as its \
                     log in remote storage",
                )))
            }
            Delivery::Reliable => Effect::Begin,
        }
    }

    /// Handles the result of the last effect. `log` is the range of offsets in the topic's log.
    pub fn on(&mut self, event: Event, log: Range<Offset>, view: &Catalog) -> Effect {
        match event {
            Event::Begun { next } => {
                self.next = next;
                self.send_messages(&log).unwrap_or_else(|| self.stop_topic(view))
            }
            Event::MessagesSent { next, bytes } => {
                self.next = next;
                self.parts += 1;
                self.part_bytes = PART_BYTES_MAX.min(2 * self.part_bytes);
                if self.is_stopped {
                    return self.send_messages(&log).unwrap_or(Effect::SendState);
                }
                let is_caught_up = next >= self.end_at_read && bytes <= FINAL_PART_BYTES;
                let more = self.send_messages(&log);
                more.filter(|_| !is_caught_up && self.parts < PARTS_MAX)
                    .unwrap_or_else(|| self.stop_topic(view))
            }
            Event::TopicStopped => {
                self.is_stopped = true;
                match self.topic.delivery {
                    Delivery::NonReliable => self.release(None, view),
                    Delivery::Reliable => self.send_messages(&log).unwrap_or(Effect::SendState),
                }
            }
            Event::StateSent => self.release(None, view),
            Event::Released(Err(fault)) if self.is_pending(view) => self.release(Some(fault), view),
            Event::Released(_) | Event::Cancelled => Effect::Finish(Ok(())),
            Event::Failed(fault) => Effect::Finish(Err(fault)),
        }
    }

    fn send_messages(&mut self, log: &Range<Offset>) -> Option<Effect> {
        let from = self.next.max(log.start);
        self.end_at_read = log.end;
        (from < log.end).then_some(Effect::SendMessages { from, bytes: self.part_bytes })
    }

    fn stop_topic(&self, view: &Catalog) -> Effect {
        if self.is_pending(view) { Effect::StopTopic } else { Effect::Finish(Ok(())) }
    }

    fn release(&self, retried: Option<Fault>, view: &Catalog) -> Effect {
        let Topic { id, epoch, assigned_at, .. } = self.topic;
        let handover = Handover { assigned_at, incarnation: self.incarnation };
        let handover = (view.level() >= HANDOVER_LEVEL).then_some(handover);
        let change = ReleaseTopic { topic: id, epoch, to: Some(self.to), handover };
        Effect::Release { change, retried }
    }
}

/// The delay between the attempts of one move. It grows only while they make no progress.
#[derive(Debug, Default)]
pub struct Backoff {
    last: Duration,
    furthest: Offset,
}

impl Backoff {
    /// Returns how long to wait after the `failed` attempt.
    pub fn after(&mut self, failed: &OutgoingMove) -> Duration {
        if failed.next > self.furthest {
            self.last = Duration::ZERO;
            self.furthest = failed.next;
        }
        self.last = (self.last * 2).clamp(RETRY_BACKOFF_MIN, RETRY_BACKOFF_MAX);
        self.last
    }
}
