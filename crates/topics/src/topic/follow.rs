//! Reads for clients that follow a topic's log without a subscription. They bypass the actor.
//!
//! Invariant: a message is returned only once a consumer could receive it. The copy of a dead
//! letter that was replayed to one subscription is not returned.
//!
//! A client's read reserves memory from the client's budget only while it reads the disk, not while
//! it waits for messages or their replication. The broker's own reads have no budget.

use super::TopicHandle;
use super::stream::ActorSignals;
use crate::{replay_audience, scan};
use bytes::Bytes;
use danube_broker_access::shares::ReadBudget;
use danube_broker_node::CALL_TIMEOUT;
use danube_catalog::is_companion_topic;
use danube_core::{Fault, Offset, Position};
use danube_store::{ReadBatch, ReadError, ReadLimit, TopicLog};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Maximum number of reads of one topic that the log holds, including those whose caller has left.
const PENDING_READS_MAX: u32 = 65_536;
/// How long a read of the available messages waits for the replication of the first one.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(1);

pub struct FollowedBatch {
    pub records: Vec<(Offset, Bytes)>,
    /// The offset from which to continue.
    pub next: Offset,
}

impl TopicHandle {
    /// Returns the messages from `from` on, which may be none.
    ///
    /// # Errors
    /// `Precondition` if the topic stores no messages, or the error of the log or the budget.
    pub async fn read_available(
        &self,
        from: Position,
        limit: ReadLimit,
        budget: Option<&ReadBudget>,
    ) -> Result<FollowedBatch, Fault> {
        let read = timeout(CALL_TIMEOUT, self.read(from, limit, budget, REPLICATION_TIMEOUT)).await;
        read.map_err(|_| {
            Fault::retry(format!(
                "topic `{}` could not be read in time; try again",
                self.0.topic.name
            ))
        })?
    }

    /// Waits, without a timeout, for at least one message. Returns `None` if the topic is unloaded
    /// first.
    ///
    /// # Errors
    /// As [`read_available`](Self::read_available).
    pub async fn read_next(
        &self,
        mut from: Position,
        limit: ReadLimit,
        budget: Option<&ReadBudget>,
    ) -> Result<Option<FollowedBatch>, Fault> {
        loop {
            // Register before reading, so that no append is missed.
            let changed = self.0.signals.followers.notified();
            if self.0.signals.stopping().is_some() {
                return Ok(None);
            }
            let batch = self.read(from, limit, budget, Duration::MAX).await?;
            if !batch.records.is_empty() {
                return Ok(Some(batch));
            }
            // Do not read the skipped copies again.
            if let Position::Offset(offset) = &mut from {
                *offset = batch.next.max(*offset);
            }
            changed.await;
        }
    }

    /// Waits, without a timeout, until the log has any record at or after `from`, or the topic is
    /// unloaded.
    pub async fn wait_for_record(&self, from: Offset) {
        loop {
            // Register before checking, so that no append is missed.
            let changed = self.0.signals.followers.notified();
            let has_record = self.0.log.as_ref().is_none_or(|log| log.end() > from);
            if has_record || self.0.signals.stopping().is_some() {
                return;
            }
            changed.await;
        }
    }

    async fn read(
        &self,
        from: Position,
        limit: ReadLimit,
        budget: Option<&ReadBudget>,
        replication_timeout: Duration,
    ) -> Result<FollowedBatch, Fault> {
        let name = &self.0.topic.name;
        let log = self.0.log.as_ref().ok_or_else(|| {
            Fault::precondition(format!(
                "topic `{name}` keeps no messages: it is NonReliable, so they go only to connected \
                 consumers"
            ))
        })?;
        let mut next = scan::locate(log, from).await?;
        // A read may end in a gap of the offsets without having found a message.
        while next < log.bounds().next
            && let Some(mut batch) =
                self.read_once(log, next, limit, budget, replication_timeout).await?
        {
            if is_companion_topic(name) {
                self.0.deps.route()?.filter_read(name, &mut batch).await?;
            } else {
                batch.records.retain(|(_, stored)| replay_audience::is_history(stored));
            }
            if !batch.records.is_empty() || batch.next <= next {
                let batch = batch.compacted();
                return Ok(FollowedBatch { records: batch.records, next: batch.next.max(next) });
            }
            next = batch.next;
        }
        Ok(FollowedBatch { records: Vec::new(), next })
    }

    /// Returns `None` if the message at `from` is not replicated in time.
    async fn read_once(
        &self,
        log: &TopicLog,
        from: Offset,
        limit: ReadLimit,
        budget: Option<&ReadBudget>,
        replication_timeout: Duration,
    ) -> Result<Option<ReadBatch>, Fault> {
        if let Some(batch) = log.read_deliverable_cached(from, limit) {
            return Ok(Some(paced(batch, budget).await));
        }
        let (reply, uploaded) = self.pending_read()?;
        if log.wait_if_hidden(from, move |result| reply.send(result)) {
            let Ok(uploaded) = timeout(replication_timeout, uploaded).await else {
                return Ok(None);
            };
            uploaded.map_err(closing)??;
            if let Some(batch) = log.read_deliverable_cached(from, limit) {
                return Ok(Some(paced(batch, budget).await));
            }
        }
        let _memory = match budget {
            Some(budget) => Some(budget.reserve().await?),
            None => None,
        };
        let (reply, response) = self.pending_read()?;
        let done = Box::new(move |result: Result<ReadBatch, ReadError>| reply.send(result));
        let awaits_replication = log.read_deliverable(from, limit, done);
        let wait = if awaits_replication { replication_timeout } else { Duration::MAX };
        let Ok(read) = timeout(wait, response).await else { return Ok(None) };
        Ok(Some(paced(read.map_err(closing)??, budget).await))
    }

    fn pending_read<T>(&self) -> Result<(PendingRead<T>, oneshot::Receiver<T>), Fault> {
        let signals = Arc::clone(&self.0.signals);
        if signals.pending_reads.load(Relaxed) >= PENDING_READS_MAX {
            return Err(Fault::exhausted(format!(
                "topic `{}`: too many reads are waiting for its log; try again later",
                self.0.topic.name
            )));
        }
        signals.pending_reads.fetch_add(1, Relaxed);
        let (reply, response) = oneshot::channel();
        Ok((PendingRead { signals, reply: Some(reply) }, response))
    }
}

/// Returns `batch` once it is the client's turn to copy and encode it.
async fn paced(batch: ReadBatch, budget: Option<&ReadBudget>) -> ReadBatch {
    if let Some(budget) = budget {
        budget.pace(batch.records.iter().map(|(_, record)| record.len()).sum()).await;
    }
    batch
}

/// The reply channel of a read that the log has not completed. It counts against
/// [`PENDING_READS_MAX`].
struct PendingRead<T> {
    signals: Arc<ActorSignals>,
    reply: Option<oneshot::Sender<T>>,
}

impl<T> PendingRead<T> {
    fn send(mut self, result: T) {
        if let Some(reply) = self.reply.take() {
            // The send fails only if the caller was cancelled.
            let _ = reply.send(result);
        }
    }
}

impl<T> Drop for PendingRead<T> {
    fn drop(&mut self) {
        self.signals.pending_reads.fetch_sub(1, Relaxed);
    }
}

fn closing(_: oneshot::error::RecvError) -> Fault {
    Fault::retry("the log is closing; try again")
}
