//! The publish path. Messages for a reliable topic bypass the topic's actor and go directly to the
//! log.
//!
//! Once an append is as durable as the topic requires, a completion task runs its callback.
//! The callback responds to the producer and schedules the actor, which then sees the new
//! end of the log. Only non-reliable topics receive messages through the mailbox. If a worker is
//! waiting, the append also journals the [lease that the actor has offered](super::posted_offer).
//!
//! Invariant: a publish is never acknowledged before the log has acknowledged it.

use super::admission::PublishAdmitError;
use super::message::{BatchFault, PublishBatch, TopicMessage};
use super::producers::{ANONYMOUS, ANONYMOUS_NAME};
use super::{TopicHandle, TopicIdentity};
use crate::in_doubt;
use crate::serving_thread::submit_appends;
use bytes::{BufMut, Bytes};
use danube_broker_access::shares::{Holder, Resource};
use danube_broker_telemetry::Clock;
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::name::ProducerName;
use danube_core::prefetch::CacheLines;
use danube_core::sequence::BatchOrigin;
use danube_core::{Fault, Offset, ProducerId, SubscriptionId, WalSyncMode};
use danube_store::{
    AppendError, Appended, PendingAppends, PlacedProgress, RecordBatchBuilder, TopicLog,
    WritePurpose,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;

impl TopicHandle {
    /// Publishes records atomically. Returns the offset of the first one once they are as durable
    /// as the topic's settings require. Until then they count against the share of `holder`.
    pub async fn publish(
        &self,
        holder: &Holder,
        producer: ProducerId,
        producer_name: ProducerName,
        records: &[Bytes],
    ) -> Result<Offset, Fault> {
        self.publish_from(holder, producer, &producer_name, None, records, None)
            .await?
            .map_err(Fault::from)
    }

    /// Like [`publish`](Self::publish), with optional sequence numbers, and optionally a
    /// `purpose` other than the topic's own. The inner result says whether the topic has accepted
    /// the batch.
    pub(super) async fn publish_from(
        &self,
        holder: &Holder,
        producer: ProducerId,
        producer_name: &ProducerName,
        origin: Option<BatchOrigin>,
        records: &[Bytes],
        purpose: Option<WritePurpose>,
    ) -> Result<Result<Offset, BatchFault>, Fault> {
        let len = records.iter().map(Bytes::len).sum();
        if self.must_pace(len) {
            Box::pin(self.pace_unary(len)).await?;
        }
        let shares = self.0.deps.access.shares();
        let permit = shares.try_take(Resource::PublishBytes, holder, len as u64)?;
        let mut batch = match origin {
            Some(origin) => RecordBatchBuilder::with_origin(origin, records.len(), len),
            None => RecordBatchBuilder::with_capacity(records.len(), len),
        };
        records.iter().for_each(|record| batch.push(|out| out.put_slice(record)));
        let batch = batch.build().ok_or_else(|| Fault::internal("nothing to publish"))?;
        let (reply, response) = oneshot::channel();
        let arrived = self.0.deps.clock.elapsed();
        let done = move |result: Result<Appended, BatchFault>| {
            // The producer may have disconnected.
            let _ = reply.send(Ok(result.map(|appended| appended.first)));
        };
        let publish = PublishBatch { producer, batch, arrived, permit, done };
        let sent = async {
            let mut appends = PendingAppends::default();
            let mut sent = match self.0.log.as_ref().zip(purpose) {
                Some((log, purpose)) => {
                    let log = log.clone().writing_for(purpose);
                    self.append(&log, producer_name, publish, None, &mut appends)
                }
                None => self.publish_batch(producer_name, publish, &mut appends).await,
            };
            submit_appends(appends);
            let mut last = self.clone();
            while let Err(unsent) = sent {
                last = last.next_actor().await?;
                sent = last
                    .publish_batch(producer_name, *unsent, &mut PendingAppends::default())
                    .await;
            }
            Ok(())
        };
        self.await_response(sent, response).await
    }

    /// Like [`publish`](Self::publish), for a client that has no producer. It takes no place under
    /// `max_producers_per_topic`, but an exclusive producer still excludes it.
    pub async fn publish_anonymously(
        &self,
        holder: &Holder,
        records: &[Bytes],
    ) -> Result<Offset, Fault> {
        self.publish(holder, ANONYMOUS, ANONYMOUS_NAME.clone(), records).await
    }

    /// Submits a batch for publishing. For a reliable topic it joins the log writes in `appends`;
    /// for a non-reliable topic it goes to the actor, waiting if the mailbox is full.
    ///
    /// # Errors
    /// Returns the batch if the topic's actor has stopped. It is not redirected, because a
    /// producer's sequence numbers are valid only for the actor that opened the producer.
    pub async fn publish_batch(
        &self,
        producer: &ProducerName,
        batch: PublishBatch<impl FnOnce(Result<Appended, BatchFault>) + Send + 'static>,
        appends: &mut PendingAppends,
    ) -> Result<(), Box<PublishBatch>> {
        if let Some(log) = &self.0.log {
            return self.append(log, producer, batch, None, appends);
        }
        // Flush the pending appends first, so that they do not wait for space in this mailbox.
        appends.send();
        let sent = self.0.enqueue(TopicMessage::Publish(producer.clone(), batch.boxed())).await;
        sent.map_err(|refused| match refused {
            TopicMessage::Publish(_, batch) => batch,
            _ => unreachable!("the mailbox returns the message that it was given"),
        })
    }

    /// Charges one scheduled message to the topic's rate limit, if both the limit and `quota` allow
    /// it.
    pub fn admit_scheduled(&self, quota: impl FnOnce() -> bool) -> bool {
        self.0.admission.admit_scheduled(self.0.deps.clock.now(), quota)
    }

    /// Charges one signal to the topic's rate limit, like a published message.
    ///
    /// # Errors
    /// `Exhausted` if the topic is at its `max_publish_rate`.
    pub fn admit_signal(&self) -> Result<(), Fault> {
        self.0.admission.admit_signal(self.0.deps.clock.now())
    }

    /// Atomically appends broker-generated messages, if any, together with the progress records in
    /// `progress`. Has no timeout, because a caller that timed out would not know whether the
    /// progress was recorded.
    pub(super) async fn append_with_progress(
        &self,
        records: Vec<Bytes>,
        progress: Vec<ProgressRecord>,
    ) -> Result<(), Fault> {
        let topic = &self.0.topic;
        let sync = WalSyncMode::FsyncBatch;
        let Some(log) = &self.0.log else { return Ok(()) };
        self.0.deps.storage.check(topic.persistence())?;
        if !records.is_empty() {
            self.check_space(records.iter().map(Bytes::len).sum())?;
        }
        let _write_token = self.write_token()?;
        let began = self.0.deps.clock.elapsed();
        let count = records.len();
        let len = records.iter().map(Bytes::len).sum();
        let (reply, response) = oneshot::channel();
        match count {
            0 => log.record(progress, sync, |result| drop(reply.send(result.map(|()| None)))),
            _ => log.append_with(records, vec![(log.clone(), progress)], sync, |result| {
                drop(reply.send(result.map(Some)))
            }),
        }
        let appended = response.await.unwrap_or(Err(AppendError::Closed)).transpose();
        appended.map_or(Ok(()), |result| self.on_copies_appended(result, count, len, began))
    }

    /// Writes a record that changes nothing, and waits until remote storage has it.
    pub(crate) async fn upload_empty_write(&self) -> Result<(), Fault> {
        let step = ProgressStep::Finished { first: Offset(0), end: Offset(0) };
        let record = ProgressRecord { subscription: SubscriptionId::PURGED, step };
        self.append_with_progress(Vec::new(), vec![record]).await?;
        let (reply, response) = oneshot::channel();
        self.0.deps.store.when_uploaded(|uploaded| drop(reply.send(uploaded)));
        let uploaded = response.await.unwrap_or(Err(AppendError::Closed));
        uploaded.map_err(|error| append_fault(&self.0.topic, &error))
    }

    /// Handles the result of appending broker-generated messages: updates the metrics and wakes the
    /// actor to deliver them.
    pub(super) fn on_copies_appended(
        &self,
        result: Result<Appended, AppendError>,
        count: usize,
        len: usize,
        began: Duration,
    ) -> Result<(), Fault> {
        result.map_err(|error| append_fault(&self.0.topic, &error))?;
        self.metrics().stored(count, len, self.0.deps.clock.elapsed().saturating_sub(began));
        self.metrics().appended(count, len);
        self.log_grew();
        Ok(())
    }

    /// Returns a token that keeps this topic from finishing its unload while another topic writes
    /// to its log.
    ///
    /// # Errors
    /// `Retry` if the topic is already unloading.
    pub(super) fn write_token(&self) -> Result<TaskTrackerToken, Fault> {
        // Take the token before checking for closure; otherwise the unload might not wait for this
        // write.
        let token = self.0.topic.writes.token();
        if self.0.admission.is_closed() {
            return Err(Fault::retry(format!(
                "topic `{}` is being unloaded; try again",
                self.0.topic.name
            )));
        }
        Ok(token)
    }

    /// Returns the cache lines to prefetch for a publish.
    pub fn lines(&self) -> [CacheLines; 5] {
        let shared = &self.0;
        let log = shared.log.as_ref().map(TopicLog::lines_of_write).unwrap_or_default();
        [
            CacheLines::shared(shared),
            CacheLines::of(&*shared.topic),
            CacheLines::of(shared.topic.name.as_str()),
            CacheLines::of(&shared.signals.offer),
            log,
        ]
    }

    /// Admits `bytes` of new messages if the disks have the space. The audit log is exempt, because
    /// the commands that free space are refused unless they can be recorded.
    fn check_space(&self, bytes: usize) -> Result<(), Fault> {
        match self.0.deps.storage.space().admit_publish(bytes as u64) {
            Err(_) if danube_catalog::is_audit_topic(&self.0.topic.name) => Ok(()),
            admitted => admitted,
        }
    }

    /// Appends a batch to the log if it passes the topic's admission control.
    pub(super) fn append(
        &self,
        log: &TopicLog,
        producer: &ProducerName,
        batch: PublishBatch<impl FnOnce(Result<Appended, BatchFault>) + Send + 'static>,
        placed: Option<PlacedProgress>,
        appends: &mut PendingAppends,
    ) -> Result<(), Box<PublishBatch>> {
        // The clone keeps the topic loaded until the write has completed.
        let pinned = self.clone();
        let shared = &pinned.0;
        let now = Clock::tick(batch.arrived);
        // A client retries all batches of a request. Those that are already stored must not use up
        // the rate limit each time, or the others would never be admitted.
        let is_repeat = batch.producer == ANONYMOUS
            && batch.batch.origin().is_some_and(|origin| log.is_repeat(origin));
        let count = if is_repeat { 0 } else { batch.batch.len() as u64 };
        // Take the token before admission, so that closing the topic waits for every admitted
        // write.
        let write = shared.topic.writes.token();
        let level = shared.topic.persistence();
        // Decide whether this publish waits for the upload first, and check the limit on the
        // upload's lag second. The lag can grow in between, so in the other order a publish could
        // be admitted just below the limit, and then wait for an upload that has stopped.
        let waits_for_upload = shared.deps.storage.must_wait_for_upload(level, &shared.deps.store);
        // If the topic is closed, the producer must look it up again instead of waiting for remote
        // storage to recover.
        let admitted = shared.deps.storage.check(level);
        if let Err(fault) = admitted.and_then(|()| self.check_space(batch.batch.byte_len()))
            && !shared.admission.is_closed()
        {
            let why = fault.reworded(format!("topic `{}`: {}", shared.topic.name, fault.message));
            (batch.done)(Err(BatchFault::Fault(why)));
            return Ok(());
        }
        if let Some(limit) = shared.deps.publish_limit.get()
            && let Err(fault) = limit.admit(&shared.topic.name, batch.batch.byte_len() as u64)
        {
            (batch.done)(Err(BatchFault::Fault(fault)));
            return Ok(());
        }
        match shared.admission.admit(now, batch.producer, producer, count) {
            Ok(()) => {}
            Err(PublishAdmitError::Closed) => return Err(batch.boxed()),
            Err(PublishAdmitError::Rejected(fault)) => {
                (batch.done)(Err(BatchFault::Fault(fault)));
                return Ok(());
            }
        }
        let PublishBatch { batch, arrived, permit, done, .. } = batch;
        let count = batch.len();
        let bytes = batch.byte_len();
        let mut sync = shared.topic.wal_sync_mode();
        if waits_for_upload {
            // The wait for the upload covers only what has been written when the log acknowledges,
            // so the append must not be `Async`.
            sync = sync.max(WalSyncMode::OsCacheFlush);
        }
        let may_lease = sync != WalSyncMode::Async && placed.is_none();
        let offer = may_lease.then(|| shared.signals.offer.take(&batch));
        let (lease, offer) = offer.flatten().unzip();
        let on_written = move |result: Result<Appended, AppendError>| {
            let shared = &pinned.0;
            if let Some(offer) = offer {
                offer.complete(result.is_ok());
            }
            let async_first = result
                .as_ref()
                .ok()
                .map(|appended| appended.first)
                .filter(|_| sync == WalSyncMode::Async);
            if result.is_ok() {
                let latency = shared.deps.clock.elapsed().saturating_sub(arrived);
                shared.metrics.published(count, bytes, latency);
                shared.metrics.appended(count, bytes);
            }
            drop(permit);
            match result {
                Ok(appended) if waits_for_upload => {
                    let topic = Arc::clone(&shared.topic);
                    shared.deps.store.when_uploaded(move |uploaded| {
                        done(to_batch_result(&topic, uploaded.map(|()| appended)))
                    });
                }
                result => done(to_batch_result(&shared.topic, result)),
            }
            // In async mode, wake the actor only after the write: an earlier turn would find
            // nothing, and no later wake-up would follow.
            let is_unwritten =
                |log: &&TopicLog| async_first.is_some_and(|first| log.end() <= first);
            let unwritten_log = shared.log.as_ref().filter(is_unwritten).cloned();
            let wake_actor = move || {
                pinned.0.deps.ready_queue.add(&pinned.0.signals, now);
                pinned.0.signals.followers.notify_waiters();
                drop((write, pinned));
            };
            match unwritten_log {
                Some(log) => log.once_written(wake_actor),
                None => wake_actor(),
            }
        };
        match placed {
            None => log.append_batch_with(batch, lease, sync, appends, on_written),
            Some(progress) => log.append_placed(batch, progress, sync, appends, on_written),
        }
        Ok(())
    }
}

fn to_batch_result(
    topic: &TopicIdentity,
    result: Result<Appended, AppendError>,
) -> Result<Appended, BatchFault> {
    result.map_err(|error| match error {
        AppendError::Sequence { why, .. } => BatchFault::Sequence(why),
        error => BatchFault::Fault(append_fault(topic, &error)),
    })
}

/// Converts a log append error into the error returned to the client for its publish or ack.
pub(super) fn append_fault(topic: &TopicIdentity, error: &AppendError) -> Fault {
    if matches!(error, AppendError::Damaged(_)) && topic.is_replicated.load(Ordering::Relaxed) {
        return Fault::retry(format!(
            "topic `{}` is damaged on this broker and fails over to its replicas",
            topic.name
        ));
    }
    let message = format!("topic `{}`: {error}", topic.name);
    match error {
        // These errors can also occur while a written frame waits for its upload, so the write may
        // have taken effect.
        AppendError::NotUploaded | AppendError::Fenced { .. } | AppendError::Closed => {
            in_doubt::fault(message)
        }
        AppendError::Damaged(_) if topic.has_former_copy.load(Ordering::Relaxed) => {
            Fault::retry(message)
        }
        _ => Fault::new(error.kind(), message),
    }
}
