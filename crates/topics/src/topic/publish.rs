//! The way of a message from its producer to the topic: past the topic's actor, straight to the log.
//!
//! The log calls back on the thread that wrote, once the append is as durable as the topic's mode
//! says; the callback answers the producer straight from there and puts the actor in line for a turn, in which
//! it sees a new end of the log. Only a topic that keeps nothing takes its messages through the mailbox.
//!
//! Law: an answer is never given before the log's.

use super::entrance::Turned;
use super::message::{BatchFault, Message, PublishBatch};
use super::{TopicHandle, TopicIdentity};
use bytes::{BufMut, Bytes};
use danube_broker_telemetry::Clock;
use danube_core::delivery::ProgressRecord;
use danube_core::name::ProducerName;
use danube_core::prefetch::{Footprint, Lines};
use danube_core::{Fault, Offset, ProducerId, WalSyncMode};
use danube_store::{AppendError, Appended, Appends, RecordBatchBuilder, TopicLog};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::task::task_tracker::TaskTrackerToken;

impl TopicHandle {
    /// Publishes records, all or none; the answer is the offset of the first, once they are as durable as
    /// the topic says.
    pub async fn publish(
        &self,

        producer: ProducerId,
        producer_name: ProducerName,
        records: &[Bytes],
    ) -> Result<Offset, Fault> {
        let len = records.iter().map(Bytes::len).sum();
        let bytes = u32::try_from(len).unwrap_or(u32::MAX);
        let memory = Arc::clone(&self.0.deps.publish_memory);
        let permit = memory.try_acquire_many_owned(bytes).map_err(|_| {
            Fault::exhausted(format!(
                "topic `{}`: too many publishes wait for the log; retry after 100 ms",
                self.0.topic.name
            ))
        })?;
        let mut batch = RecordBatchBuilder::with_capacity(records.len(), len);
        records.iter().for_each(|record| batch.push(|out| out.put_slice(record)));
        let batch = batch.build().ok_or_else(|| Fault::internal("nothing to publish"))?;
        let (reply, answer) = oneshot::channel();
        let arrived = self.0.deps.clock.elapsed();
        let done = move |result: Result<Appended, BatchFault>| {
            // A producer that went away does not want the answer.
            let _ = reply.send(result.map(|appended| appended.first).map_err(Fault::from));
        };
        let publish = PublishBatch {
            producer,
            batch,
            arrived,
            permit,
            done,
            footprint: Footprint::default(),
        };
        let sent = async {
            let mut sent =
                self.publish_batch(&producer_name, publish, &mut Appends::default()).await;
            let mut last = self.clone();
            while let Err(unsent) = sent {
                last = last.next().await?;
                sent = last.publish_batch(&producer_name, *unsent, &mut Appends::default()).await;
            }
            Ok(())
        };
        self.answered(sent, answer).await
    }

    /// Hands over a batch: to the log with the others in `appends`, or to the actor of a topic that keeps
    /// nothing, which may have no room for it; then this waits.
    ///
    /// # Errors
    /// The batch, when the topic's actor has ended: what a producer numbered is for the actor that
    /// it was opened with.
    pub async fn publish_batch(
        &self,
        producer: &ProducerName,
        batch: PublishBatch<impl FnOnce(Result<Appended, BatchFault>) + Send + 'static>,
        appends: &mut Appends,
    ) -> Result<(), Box<PublishBatch>> {
        if let Some(log) = &self.0.log {
            return self.append(log, producer, batch, appends);
        }
        // The others must not wait for room in this mailbox.
        appends.send();
        let sent = self.0.ask(Message::Publish(producer.clone(), batch.boxed())).await;
        sent.map_err(|refused| match refused {
            Message::Publish(_, batch) => batch,
            _ => unreachable!("it comes back as it was sent"),
        })
    }

    /// Appends what a broker has made of messages that were let in before, so that no limit of the topic holds it up. It is
    /// synced in any mode: its sender forgets it next.
    pub(crate) async fn append_copies(&self, records: Vec<Bytes>) -> Result<(), Fault> {
        let topic = &self.0.topic;
        let keeps_nothing = || Fault::precondition(format!("topic `{}` keeps nothing", topic.name));
        let log = self.0.log.as_ref().ok_or_else(keeps_nothing)?;
        self.0.deps.storage.check(topic.persistence())?;
        let (held, handle, began) = (self.hold()?, self.clone(), self.0.deps.clock.elapsed());
        let (count, len) = (records.len(), records.iter().map(Bytes::len).sum());
        let (reply, answer) = oneshot::channel();
        log.append(records, WalSyncMode::FsyncBatch, move |result| {
            let _ = reply.send(handle.copied(result, count, len, began));
            drop(held);
        });
        self.answered(async { Ok(()) }, answer).await
    }

    /// Counts one scheduled message against the topic's rate, if both that and `quota` allow it.
    pub(crate) fn admit_scheduled(&self, quota: impl FnOnce() -> bool) -> bool {
        self.0.entrance.admit_scheduled(self.0.deps.clock.now(), quota)
    }

    /// Appends the broker's own messages, if there are any, in one record with what it notes of them. It waits for as long as the
    /// log takes: who gave up earlier could not know what the notes say.
    pub(crate) async fn append_noted(
        &self,
        records: Vec<Bytes>,
        notes: Vec<ProgressRecord>,
    ) -> Result<(), Fault> {
        let (topic, sync) = (&self.0.topic, WalSyncMode::FsyncBatch);
        let Some(log) = &self.0.log else { return Ok(()) };
        self.0.deps.storage.check(topic.persistence())?;
        let (_held, began) = (self.hold()?, self.0.deps.clock.elapsed());
        let (count, len) = (records.len(), records.iter().map(Bytes::len).sum());
        let (reply, answer) = oneshot::channel();
        match count {
            0 => log.record(notes, sync, |result| drop(reply.send(result.map(|()| None)))),
            _ => log.append_with(records, vec![(log.clone(), notes)], sync, |result| {
                drop(reply.send(result.map(Some)))
            }),
        }
        let appended = answer.await.unwrap_or(Err(AppendError::Closed)).transpose();
        appended.map_or(Ok(()), |result| self.copied(result, count, len, began))
    }

    /// Counts copies that the log has answered, and has the topic offer them.
    pub(super) fn copied(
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

    /// Keeps the topic's life from ending while another topic writes to its log.
    ///
    /// # Errors
    /// `Retry`: it is ending.
    pub(super) fn hold(&self) -> Result<TaskTrackerToken, Fault> {
        // Before it is looked at whether the topic ends, or that would not wait for it.
        let held = self.0.topic.writes.token();
        if self.0.entrance.is_closed() {
            return Err(Fault::retry(format!(
                "topic `{}` is being unloaded; try again",
                self.0.topic.name
            )));
        }
        Ok(held)
    }

    /// What of the topic a publish touches on its way to the log, and what its answer does.
    pub fn lines(&self) -> ([Lines; 3], [Lines; 4]) {
        let shared = &self.0;
        let log = shared.log.as_ref().map(TopicLog::lines_of_write).unwrap_or_default();
        let [metrics, numbers] = shared.metrics.lines();
        let answer = [Lines::shared(shared), metrics, numbers, Lines::of(&*shared.signals)];
        ([Lines::shared(shared), Lines::of(&*shared.topic), log], answer)
    }

    /// Sends a batch to the log, if the topic's entrance lets it pass.
    fn append(
        &self,
        log: &TopicLog,
        producer: &ProducerName,
        batch: PublishBatch<impl FnOnce(Result<Appended, BatchFault>) + Send + 'static>,
        appends: &mut Appends,
    ) -> Result<(), Box<PublishBatch>> {
        // The clone keeps the topic loaded until the write has completed.
        let pinned = self.clone();
        let shared = &pinned.0;
        let (now, count) = (Clock::tick(batch.arrived), batch.batch.len() as u64);
        // Before the entrance lets it pass: who closes that waits for all that passed.
        let write = shared.topic.writes.token();
        let level = shared.topic.persistence();
        // Who publishes to a topic that has ended here is to look for it elsewhere, and not to wait for the store.
        if let Err(fault) = shared.deps.storage.check(level)
            && !shared.entrance.is_closed()
        {
            let why =
                Fault::new(fault.kind, format!("topic `{}`: {}", shared.topic.name, fault.message));
            (batch.done)(Err(BatchFault::Fault(why)));
            return Ok(());
        }
        match shared.entrance.admit(now, batch.producer, producer, count) {
            Ok(()) => {}
            Err(Turned::Away) => return Err(batch.boxed()),
            Err(Turned::Down(fault)) => {
                (batch.done)(Err(BatchFault::Fault(fault)));
                return Ok(());
            }
        }
        let PublishBatch { batch, arrived, permit, done, footprint, .. } = batch;
        let (count, bytes) = (batch.len(), batch.byte_len());
        let is_held = shared.deps.storage.holds(level, &shared.deps.store);
        let sync = shared.topic.wal_sync_mode();
        log.append_batch(batch, sync, appends, move |result| {
            let shared = &pinned.0;
            let is_unwritten = sync == WalSyncMode::Async && result.is_ok();
            if result.is_ok() {
                let latency = shared.deps.clock.elapsed().saturating_sub(arrived);
                shared.metrics.published(count, bytes, latency);
                shared.metrics.appended(count, bytes);
            }
            drop(permit);
            match result {
                Ok(appended) if is_held => {
                    let topic = Arc::clone(&shared.topic);
                    shared
                        .deps
                        .store
                        .when_shipped(move |it| done(answer(&topic, it.map(|()| appended))));
                }
                result => done(answer(&shared.topic, result)),
            }
            // A turn before the write would find nothing, and no other would follow.
            let later = shared.log.as_ref().filter(|_| is_unwritten).cloned();
            let offer = move || {
                pinned.0.deps.arrivals.add(&pinned.0.signals, now);
                drop((write, pinned));
            };
            match later {
                Some(log) => log.once_written(offer),
                None => offer(),
            }
        });
        appends.answered_at(footprint);
        Ok(())
    }
}

fn answer(
    topic: &TopicIdentity,
    result: Result<Appended, AppendError>,
) -> Result<Appended, BatchFault> {
    result.map_err(|error| match error {
        AppendError::Sequence { why, .. } => BatchFault::Sequence(why),
        error => BatchFault::Fault(append_fault(topic, &error)),
    })
}

/// What a client is told when the log could not take its message or its ack.
pub(super) fn append_fault(topic: &TopicIdentity, error: &AppendError) -> Fault {
    Fault::new(error.kind(), format!("topic `{}`: {error}", topic.name))
}
