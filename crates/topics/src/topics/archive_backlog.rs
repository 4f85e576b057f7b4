//! Reads the unprocessed records of an archive (a queue's `DeadSteps` or `Retries` topic), and
//! journals which records are done.

use super::step_sweep::record;
use crate::scan;
use bytes::Bytes;
use danube_core::delivery::{Progress, ProgressRecord, ProgressStep};
use danube_core::{Fault, Offset, SubscriptionId};
use danube_store::{ReadLimit, TopicLog};
use std::ops::Range;

const READ_LIMIT: ReadLimit = ReadLimit { records_max: 256, bytes_max: 1 << 20 };

/// One pass over the unfinished records of an archive, up to its present end.
pub struct ArchiveBacklog {
    log: TopicLog,
    done: Progress,
    batch: Range<Offset>,
    end: Offset,
}

impl ArchiveBacklog {
    pub(super) fn new(log: TopicLog) -> ArchiveBacklog {
        let done = log.subscription(SubscriptionId::STEP_HOLD, Offset(0));
        ArchiveBacklog { batch: done.cursor()..done.cursor(), end: log.end(), done, log }
    }

    /// Returns the next unfinished records, or `None` at the end.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<(Offset, Bytes)>>, Fault> {
        let from = self.done.first_unfinished(self.batch.end);
        if from >= self.end {
            return Ok(None);
        }
        let batch = scan::read(&self.log, from, READ_LIMIT).await?;
        self.batch = from..batch.next.max(from.next());
        let records = batch.records.into_iter();
        Ok(Some(records.filter(|(offset, _)| !self.done.is_finished(*offset)).collect()))
    }

    /// Finishes the last batch, except for the `pending` records, which are in ascending order.
    pub async fn finish_batch_except(&self, pending: Vec<Offset>) -> Result<(), Fault> {
        let mut changes = Vec::new();
        let mut first = self.batch.start;
        for end in pending.into_iter().chain([self.batch.end]) {
            if self.done.first_unfinished(first) < end {
                let step = ProgressStep::Finished { first, end };
                changes.push(ProgressRecord { subscription: SubscriptionId::STEP_HOLD, step });
            }
            first = end.next();
        }
        record(&self.log, changes).await
    }
}
