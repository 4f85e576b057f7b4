//! Publishes a task in one journal frame with its entries of the name table and its initial step
//! log.

use super::claims::Claim;
use super::mark::SessionPermit;
use super::table::entry;
use crate::serving_thread::submit_appends;
use crate::topic::TopicHandle;
use crate::topic::kept_memory::KEY_BYTES;
use crate::topic::message::{BatchFault, PublishBatch};
use crate::topic::producers::{ANONYMOUS, ANONYMOUS_NAME};
use crate::topic::publish::append_fault;
use crate::topic::reliable::check_saved_bytes;
use bytes::{BufMut, Bytes};
use danube_broker_access::shares::{Holder, Resource};
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::task_log::{FirstLog, LogKind, LogRewrite, Predecessor};
use danube_core::session::{NAMES_MAX, NameEntry};
use danube_core::task::KeyHash;
use danube_core::{Fault, Offset, ProducerId, SubscriptionId};
use danube_store::{
    Appended, PendingAppends, PlacedProgress, RecordBatchBuilder, TopicLog, WritePurpose,
};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::encode_trusted;
use danube_wire::record::header::TASK_NAME;
use danube_wire::session::{chain_key, first_task, name_key, replaced_key, retry_key};
use danube_wire::task_log::StoredStep;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long a request to start a named task waits for another request's lock on that name.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

/// On whose behalf a task is published.
#[derive(Clone, Copy)]
pub enum Starter<'a> {
    /// A client starts the task, and all publish limits apply.
    Client(&'a Holder, &'a SessionPermit),
    /// A finished task starts the task that continues it. The new task cannot be refused, because
    /// it was admitted when the finished task's step log recorded it.
    Handover(Predecessor),
}

/// A request to publish a task that has a name, or that continues an earlier task. The message's
/// attributes say which.
pub struct Start<'a> {
    pub by: Starter<'a>,
    /// The task's message, which the topic's message rules must have admitted. Its reserved
    /// attributes are stored.
    pub message: StreamMessage,
    /// The finished task whose name the new task takes over, and which must still hold that name.
    /// The caller has [awaited its handover](TopicHandle::await_handover) or is carrying it out.
    pub replaces: Option<Offset>,
    /// The failed task that the new task retries, if it does.
    pub retry_of: Option<Offset>,
    /// The hashed id of the client request that started this task or its first predecessor, as in
    /// [`NameEntry`].
    pub request: Option<u64>,
    /// The entries with which its step log begins.
    pub log: Vec<StoredStep>,
}

/// Returns the records to journal with a new task. `later` is the task from which it takes its name
/// back, if it does.
fn placed(
    keys: Vec<KeyHash>,
    request: Option<u64>,
    first: Option<FirstLog>,
    later: Option<Offset>,
) -> PlacedProgress {
    Box::new(move |task| {
        let entry = Some(NameEntry { task, request, ended_at: None });
        let first = first.iter().map(|first| ProgressRecord {
            subscription: SubscriptionId::NAMES,
            step: TaskStep::Beginning(task, Some(Box::new(first.clone()))).into(),
        });
        let replaced = later.map(|later| {
            let entry = NameEntry { task: later, request: None, ended_at: None };
            NameEntry::record(replaced_key(task), Some(entry))
        });
        keys.iter().map(|key| NameEntry::record(*key, entry)).chain(replaced).chain(first).collect()
    })
}

impl TopicHandle {
    /// Publishes a task, and returns its offset. Returns `None`, and publishes nothing, if its name
    /// has passed to another task meanwhile, or if its predecessor's next task is already
    /// published.
    ///
    /// # Errors
    /// Those of a publish, or `Exhausted` if the table or the saved task state is full.
    pub fn start_task<'a>(
        &'a self,
        start: Start<'a>,
    ) -> BoxFuture<'a, Result<Option<Offset>, Fault>> {
        Box::pin(async move {
            let Start { by, message, replaces, retry_of, request, log: entries } = start;
            let topic = &self.0.topic;
            let log = self.session_log()?;
            let name = message.attributes.get(TASK_NAME).map(|name| name_key(name));
            let chain = first_task(&message.attributes).map(chain_key);
            // The entry of its chain leads from a failed successor to its retry. Any other failed
            // task needs an entry of its own for that.
            let lineage = chain.or(retry_of.map(retry_key));
            let keys: Vec<_> = name.into_iter().chain(lineage).collect();
            // Always create the steps topic, because the background sweep that frees the names of
            // finished tasks visits only queues that have one.
            let steps = self.0.deps.open_log_topic(topic.id, LogKind::Steps).await?;
            let claim = topic.sessions().claim(&keys, steps.0.log.as_ref().map(TopicLog::end));
            let claim = timeout(CLAIM_TIMEOUT, claim).await.map_err(|_| {
                Fault::retry("an earlier task of this name is still being stored; try again")
            })?;
            if name.is_some_and(|key| entry(log, key).map(|entry| entry.task) != replaces) {
                return Ok(None);
            }
            let mut rewrite = LogRewrite::new(log.end(), None);
            rewrite.track_signals();
            let predecessor = match by {
                Starter::Client(..) => {
                    self.check_room(log, &keys, !entries.is_empty())?;
                    None
                }
                Starter::Handover(predecessor) => {
                    if self.handover_of(predecessor).is_none_or(|pending| pending.next.is_some()) {
                        return Ok(None);
                    }
                    Some(predecessor)
                }
            };
            let has_log = steps.write_steps(&mut rewrite, entries).await?.is_some();
            let first = (has_log || predecessor.is_some()).then(|| rewrite.into_first(predecessor));
            let record = encode_trusted(ProducerId::derive(topic.id, ""), &message);
            let later = replaces.filter(|holder| retry_of.is_some_and(|failed| failed < *holder));
            let progress = placed(keys, request, first, later);
            self.append_claimed(by, record, progress, claim).await.map(Some)
        })
    }

    fn session_log(&self) -> Result<&TopicLog, Fault> {
        self.0.log.as_ref().ok_or_else(|| {
            Fault::precondition(format!(
                "topic `{}` stores no messages, because it is NonReliable; use a task_queue",
                self.0.topic.name
            ))
        })
    }

    fn check_room(&self, log: &TopicLog, keys: &[KeyHash], has_log: bool) -> Result<(), Fault> {
        let topic = &self.0.topic;
        // Check the disk's watermark now: the initial step log is written before its task is
        // admitted, and that write ignores the watermark.
        self.0.deps.storage.space().admit_publish(0)?;
        let new_keys = keys.iter().filter(|key| entry(log, **key).is_none()).count();
        let len = log.read_entries(SubscriptionId::NAMES, |all| all.len());
        if new_keys > 0 && len + new_keys > NAMES_MAX {
            return Err(Fault::exhausted(format!(
                "topic `{}` has reached the limit of {NAMES_MAX} task names; finish tasks, lower \
                 its keep_finished, or use a queue with more partitions",
                topic.name
            )));
        }
        let mut added_bytes = new_keys * KEY_BYTES;
        if has_log {
            let mut bytes = FirstLog::SMALLEST_BYTES;
            log.visit_subscriptions(|_, progress| bytes += progress.tasks().limited_bytes());
            check_saved_bytes(&topic.name, bytes)?;
            added_bytes += FirstLog::SMALLEST_BYTES;
        }
        // Fail if the topic is stopping: memory that is reserved after its deletion would never be
        // released.
        let _write = self.write_token()?;
        self.0.deps.reserve_state(topic, added_bytes)
    }

    async fn append_claimed(
        &self,
        by: Starter<'_>,
        record: Bytes,
        progress: PlacedProgress,
        claim: Claim,
    ) -> Result<Offset, Fault> {
        let deps = &self.0.deps;
        let log = self.session_log()?;
        let len = record.len();
        if self.must_pace(len) {
            Box::pin(self.pace_unary(len)).await?;
        }
        let mut batch = RecordBatchBuilder::with_capacity(1, len);
        batch.push(|out| out.put_slice(&record));
        let batch = batch.build().ok_or_else(|| Fault::internal("nothing to publish"))?;
        let arrived = deps.clock.elapsed();
        let (reply, response) = oneshot::channel();
        let handle = self.clone();
        let respond = move |result: Result<Appended, Fault>| {
            drop(claim);
            // The actor must take over the task's initial step log, but an append does not wake it
            // if the topic has no subscription.
            handle.0.signals.wake();
            drop(reply.send(result.map(|appended| appended.first)));
        };
        let mut appends = PendingAppends::default();
        if let Starter::Client(holder, session_permit) = by {
            let shares = deps.access.shares();
            let permit = shares.try_take(Resource::PublishBytes, holder, len as u64)?;
            let session_permit = session_permit.clone();
            let done = move |result: Result<_, BatchFault>| {
                drop(session_permit);
                respond(result.map_err(Fault::from));
            };
            let batch = PublishBatch { producer: ANONYMOUS, batch, arrived, permit, done };
            self.append(log, &ANONYMOUS_NAME, batch, Some(progress), &mut appends)
                .map_err(|_| Fault::retry("the queue is being unloaded; try again"))?;
        } else {
            deps.storage.check(self.0.topic.persistence())?;
            deps.storage.space().admit_copy(len as u64)?;
            let token = self.write_token()?;
            let handle = self.clone();
            let sync = self.0.topic.wal_sync_mode();
            let log = log.clone().writing_for(WritePurpose::Draining);
            log.append_placed(batch, progress, sync, &mut appends, move |result| {
                let stored = result.clone().map_err(|error| append_fault(&handle.0.topic, &error));
                respond(handle.on_copies_appended(result, 1, len, arrived).and(stored));
                drop(token);
            });
        }
        submit_appends(appends);
        self.await_response(async { Ok(()) }, response).await
    }
}
