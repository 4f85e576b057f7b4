//! Returns the results of asynchronous work to a reliable topic's actor.

use super::ReliableTopic;
use super::history::SettleRequest;
use super::logs::{DyingLog, HandoverResult};
use super::subscription::ExpirySearch;
use crate::step_retry::DeadCopy;
use crate::topic::stream::ActorSignals;
use danube_core::delivery::task_log::LogKind;
use danube_core::delivery::{AttemptId, LeaseReceipt};
use danube_core::key_moves::EarlierKeys;
use danube_core::{Fault, Offset, SubscriptionId, Tick};
use danube_store::{ReadBatch, ReadError};
use parking_lot::Mutex;
use std::sync::Arc;

/// The result of asynchronous work, sent back to the topic actor. The queue is bounded by the work
/// in progress: one progress rewrite per topic and, per subscription, one fetch, one read of the
/// oldest message, one search for expired messages and one for moved keys, a few re-reads, and one
/// dead letter or oversized delivery per message in the in-flight window.
pub(super) enum Completion {
    Fetched {
        subscription: SubscriptionId,
        result: Result<ReadBatch, ReadError>,
    },
    /// Messages that were evicted from memory were read again, starting at `from`.
    Refetched {
        subscription: SubscriptionId,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    },
    /// The result of re-reading the messages of the tasks that had started before the topic was
    /// loaded.
    Reloaded {
        subscription: SubscriptionId,
        result: Result<ReadBatch, ReadError>,
    },
    /// The first unfinished message was read, for its age.
    FirstRead {
        subscription: SubscriptionId,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    },
    /// The search for expired messages has ended. Its result is the offset of the first message
    /// younger than `age_ms`.
    ExpiredFound {
        subscription: SubscriptionId,
        age_ms: u64,
        search: ExpirySearch,
        result: Result<Offset, ReadError>,
    },
    /// The search `number` of the other partitions has ended.
    EarlierKeysFound {
        subscription: SubscriptionId,
        number: u64,
        result: Result<Box<EarlierKeys>, Fault>,
    },
    /// A delivery was withheld, because it is too large for its consumer.
    Oversized {
        subscription: SubscriptionId,
        offset: Offset,
        attempt: AttemptId,
    },
    DeadLettered {
        subscription: SubscriptionId,
        offset: Offset,
        result: Result<(), Fault>,
    },
    /// An attempt to create the history topic, or to move it to this broker, has ended.
    HistoryOpened(Result<(), Fault>),
    HistoryWritten {
        write: u64,
        is_durable: bool,
    },
    /// The write of a batch of step log or output records has ended. Its result is the first
    /// record's offset.
    LogWritten {
        kind: LogKind,
        result: Result<Offset, Fault>,
    },
    /// The step log of a pending dead letter was copied.
    DeadLogCopied {
        log: Box<DyingLog>,
        result: Result<DeadCopy, Fault>,
    },
    /// The background job that passes on a finished task's signals and publishes its successor has
    /// ended.
    HandedOver(Box<HandoverResult>),
    /// The messages of a pull have not reached its client.
    PullAbandoned {
        subscription: SubscriptionId,
        receipts: Vec<LeaseReceipt>,
    },
    /// A progress record could not be journaled.
    ProgressWriteFailed,
    /// The rewrite of all the topic's subscription progress reached the journal.
    ProgressRestated,
}

/// Queue through which asynchronous work returns its results to the topic actor and wakes it.
#[derive(Clone)]
pub(super) struct Completions {
    pub(super) done: Arc<Mutex<Vec<Completion>>>,
    signals: Arc<ActorSignals>,
}

impl Completions {
    pub(super) fn new(signals: &Arc<ActorSignals>) -> Completions {
        Completions { done: Arc::default(), signals: Arc::clone(signals) }
    }

    pub(super) fn send(&self, completion: Completion) {
        self.done.lock().push(completion);
        self.signals.completed();
    }

    pub(super) fn take(&self) -> Option<Vec<Completion>> {
        self.signals.take_completed().then(|| std::mem::take(&mut *self.done.lock()))
    }
}

impl ReliableTopic {
    pub(super) fn on_completion(&mut self, now: Tick, completion: Completion) {
        match completion {
            Completion::Fetched { subscription, result } => {
                self.with_id(now, subscription, |sub, turn| sub.fetched(turn, result));
            }
            Completion::Refetched { subscription, from, result } => {
                self.with_id(now, subscription, |sub, turn| sub.refetched(turn, from, result));
            }
            Completion::Reloaded { subscription, result } => {
                let found = self.with_id(now, subscription, |sub, turn| sub.reloaded(turn, result));
                let cancelled = Vec::from_iter(found.unwrap_or_default());
                if !cancelled.is_empty() {
                    self.cancel_descendants(now, &cancelled);
                }
            }
            Completion::DeadLettered { subscription, offset, result } => {
                self.with_id(now, subscription, |sub, turn| {
                    sub.dead_lettered(turn, offset, result);
                });
            }
            Completion::Oversized { subscription, offset, attempt } => {
                self.with_id(now, subscription, |sub, turn| {
                    sub.fail_oversized(turn, offset, attempt);
                });
            }
            Completion::EarlierKeysFound { subscription, number, result } => {
                self.with_id(now, subscription, |sub, turn| {
                    sub.earlier_keys_found(turn, number, result);
                });
            }
            Completion::FirstRead { subscription, from, result } => {
                self.with_id(now, subscription, |sub, _| sub.first_read(from, result));
            }
            Completion::ExpiredFound { subscription, age_ms, search, result } => {
                self.with_id(now, subscription, |sub, turn| {
                    sub.expired_found(turn, age_ms, search, result);
                });
            }
            Completion::HistoryOpened(opened) => {
                for request in self.history.on_opened(opened.is_ok()) {
                    let SettleRequest { subscription, settlements, staged, .. } = &request;
                    let needs_history =
                        self.needs_history(subscription, settlements, staged.is_some());
                    match &opened {
                        Err(fault) if needs_history => (request.done)(Err(fault.clone())),
                        _ => self.apply_request(now, request),
                    }
                }
            }
            Completion::HistoryWritten { write, is_durable } => {
                self.history.on_written(write, is_durable)
            }
            Completion::LogWritten { kind, result } => {
                self.logs.get_or_insert_default().on_written(kind, result)
            }
            Completion::DeadLogCopied { log, result } => self.on_dead_log_copied(*log, result),
            Completion::HandedOver(result) => self.on_handed_over(now, *result),
            Completion::PullAbandoned { subscription, receipts } => {
                self.with_id(now, subscription, |sub, turn| sub.release_pulled(turn, &receipts));
            }
            Completion::ProgressWriteFailed => self.progress.on_write_failed(now, &self.topic),
            Completion::ProgressRestated => self.progress.on_restated(&self.topic),
        }
    }
}
