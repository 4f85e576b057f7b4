//! What each confirmation tells its client, and whether a restored log agrees.

use super::broker::SimulatedBroker;
use danube_core::delivery::LeaseReceipt;
use danube_core::intent::Persistence;
use danube_core::{Epoch, Offset, SubscriptionId, TopicId, WalSyncMode};
use danube_store::Store;
use std::collections::BTreeMap;
use std::fmt;

/// The settings that decide what a confirmation survives.
#[derive(Debug, Clone, Copy)]
pub(super) struct Promise {
    pub(super) level: Persistence,
    pub(super) mode: WalSyncMode,
}

/// The log sequence numbers up to which the log is in each place.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogEnds {
    pub(super) written: u64,
    pub(super) synced: u64,
    pub(super) buffered: u64,
    pub(super) uploaded: u64,
}

impl Promise {
    /// Returns the end of the log after the worst failure that `claim` must survive, if there is
    /// one.
    pub(super) fn surviving_end(self, claim: Claim, ends: LogEnds) -> Option<u64> {
        match (self.level, self.mode) {
            (Persistence::Tier, _) => Some(ends.uploaded),
            (Persistence::WalBuffered, _) => Some(ends.buffered),
            // The upload never leaves its first phase, in which these publishes wait for it.
            (Persistence::WalShipped, _) if matches!(claim, Claim::Stored(_)) => {
                Some(ends.uploaded)
            }
            (_, WalSyncMode::FsyncBatch) => Some(ends.synced),
            (_, WalSyncMode::OsCacheFlush) => Some(ends.written),
            (_, WalSyncMode::Async) => None,
        }
    }
}

/// The state that a response reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    Stored(Offset),
    /// The producer's messages up to this sequence number are stored.
    Sequence(u64),
    Leased(LeaseReceipt),
    LeaseEnded(LeaseReceipt),
    Checkpointed(Offset),
    Resumed(Offset),
    /// A resume was refused, because the task is not parked.
    NotParked(Offset),
    Finished(Offset),
    PurgedBelow(Offset),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct QueueIds {
    pub(super) topic: TopicId,
    pub(super) subscription: SubscriptionId,
}

pub(super) struct Confirmation {
    pub(super) topic: QueueIds,
    pub(super) promise: Promise,
    pub(super) request: &'static str,
    pub(super) is_repeat: bool,
    pub(super) claim: Claim,
    /// The end of the written log when the request was sent.
    pub(super) written_before: u64,
    /// The claim must hold in the log that ends here.
    pub(super) log_end: u64,
}

impl Confirmation {
    /// Returns whether this is a refusal that was true and durable as of its request. A park that
    /// is sent later can overtake it, and be in the log when the refusal arrives.
    fn was_true_refusal(&self, broker: &SimulatedBroker) -> bool {
        if !matches!(self.claim, Claim::NotParked(_)) || self.written_before > self.log_end {
            return false;
        }
        let dir = tempfile::tempdir().expect("a directory");
        self.holds_in(&broker.restore(dir.path(), self.written_before))
    }

    fn holds_in(&self, store: &Store) -> bool {
        let log = store.topic(self.topic.topic, Epoch(0));
        let progress = log.subscription(self.topic.subscription, Offset(0));
        let tasks = progress.tasks();
        match self.claim {
            Claim::Stored(offset) => offset < log.end(),
            Claim::Sequence(0) => true,
            Claim::Sequence(sequence) => {
                log.sequences().export().any(|(_, _, last, _)| sequence <= last)
            }
            Claim::Leased(receipt) => {
                tasks.leases.contains_key(&receipt.offset) || progress.is_finished(receipt.offset)
            }
            Claim::LeaseEnded(receipt) => tasks.leases.get(&receipt.offset).is_none_or(|lease| {
                lease.attempt != receipt.attempt || lease.epoch != receipt.epoch
            }),
            Claim::Checkpointed(offset) => {
                tasks.saved.contains_key(&offset) || progress.is_finished(offset)
            }
            Claim::Resumed(offset) | Claim::NotParked(offset) => tasks.parked(offset).is_none(),
            Claim::Finished(offset) => progress.is_finished(offset),
            Claim::PurgedBelow(offset) => offset <= log.bounds().start,
        }
    }
}

impl fmt::Display for Confirmation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_repeat { "repeated" } else { "first" };
        let Promise { level, mode } = self.promise;
        write!(f, "{kind} {} with {} and {}", self.request, level.as_str(), mode.as_str())
    }
}

/// Returns the confirmations that a failure would have taken back.
pub(super) fn find_broken<'a>(
    broker: &SimulatedBroker,
    confirmations: &'a [Confirmation],
) -> Vec<&'a Confirmation> {
    let mut by_end: BTreeMap<u64, Vec<&Confirmation>> = BTreeMap::new();
    for confirmation in confirmations {
        by_end.entry(confirmation.log_end).or_default().push(confirmation);
    }
    let mut broken = Vec::new();
    for (end, confirmations) in by_end {
        let dir = tempfile::tempdir().expect("a directory");
        let store = broker.restore(dir.path(), end);
        broken.extend(confirmations.into_iter().filter(|each| !each.holds_in(&store)));
    }
    broken.retain(|each| !each.was_true_refusal(broker));
    broken
}
