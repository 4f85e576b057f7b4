//! Reads for consumers, which can be limited to the messages that a failover cannot take back.

use super::TopicLog;
use crate::error::ReadError;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use crate::topic::unreplicated::{PendingBatch, Unreplicated};
use danube_core::Offset;

type ReadCallback = Box<dyn FnOnce(Result<ReadBatch, ReadError>) + Send>;

impl TopicLog {
    /// Sets whether [`read_deliverable`](Self::read_deliverable) returns only messages that are in
    /// remote storage. Existing messages count as stored once the whole journal so far is.
    pub fn set_hides_unreplicated(&self, hides: bool) {
        let mut state = self.topic.state.lock();
        if !hides {
            state.unreplicated = None;
        } else if state.unreplicated.is_none() {
            let mut unreplicated = Unreplicated::default();
            let last_written = self.shared.durability.written_lsn().checked_sub(1);
            if let Some(lsn) = last_written.filter(|_| state.committed_end > 0) {
                unreplicated.push(PendingBatch { lsn, first: 0 }, 0);
            }
            state.unreplicated = Some(Box::new(unreplicated));
        }
    }

    /// Returns the offset at which a read from `from` must end, or the frame that it must wait for.
    fn high_water_mark(&self, from: Offset) -> Result<Offset, u64> {
        let mut state = self.topic.state.lock();
        let Some(unreplicated) = &mut state.unreplicated else { return Ok(Offset(u64::MAX)) };
        match unreplicated.first(self.shared.deferred_acks.object_store.stored_below()) {
            Some(pending) if pending.first <= from.0 => Err(pending.lsn),
            Some(pending) => Ok(Offset(pending.first)),
            None => Ok(from.max(Offset(state.committed_end))),
        }
    }

    /// Like [`read`](Self::read), but ends before the first hidden message. If that is the one at
    /// `from`, the read waits for its upload, and this returns true.
    pub fn read_deliverable(&self, from: Offset, limit: ReadLimit, done: ReadCallback) -> bool {
        let mark = self.high_water_mark(from);
        match mark {
            Ok(end) => self.read(from, limit, move |read| done(read.map(|batch| batch.below(end)))),
            Err(lsn) => {
                let log = self.clone();
                let retry = move |stored| match stored {
                    Ok(()) => _ = log.read_deliverable(from, limit, done),
                    Err(_) => done(Err(ReadError::NotUploaded)),
                };
                self.shared.deferred_acks.object_store.push(lsn, retry);
            }
        }
        mark.is_err()
    }

    /// Returns whether the message at `from` is hidden from consumers because it is not uploaded
    /// yet. If so, calls `done` after its upload.
    pub fn wait_if_hidden(
        &self,
        from: Offset,
        done: impl FnOnce(Result<(), ReadError>) + Send + 'static,
    ) -> bool {
        let Err(lsn) = self.high_water_mark(from) else { return false };
        let report = move |stored| match stored {
            Ok(()) => done(Ok(())),
            Err(_) => done(Err(ReadError::NotUploaded)),
        };
        self.shared.deferred_acks.object_store.push(lsn, report);
        true
    }

    /// Serves [`read_deliverable`](Self::read_deliverable) from memory, if that succeeds at once.
    pub fn read_deliverable_cached(&self, from: Offset, limit: ReadLimit) -> Option<ReadBatch> {
        let end = self.high_water_mark(from).ok()?;
        Some(self.read_cached(from, limit)?.ok()?.below(end))
    }
}
