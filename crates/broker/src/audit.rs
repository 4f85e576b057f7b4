//! The audit log: who changed what, and who was denied.
//!
//! Calls hand in what happened and are answered once that is on the disk. One task writes it to a topic like
//! any other, which people read, subscribe to and keep as long as they like; nobody else can write there. How a
//! line looks, and that none can be changed unseen, is up to [`danube_keys::Chain`].
//!
//! Law: no administrative change is made while the log cannot be written. Denials never fill the disk: above
//! so many in a second they are counted.

use crate::context::Context;
use crate::scan;
use danube_catalog::audit_topic;
use danube_catalog::change::CreateTopic;
use danube_core::name::ProducerName;
use danube_core::text::message;
use danube_core::{Delivery, Fault, FaultKind, Intent, Offset, ProducerId, TopicName, WallMs};
use danube_keys::{AuditEntry, Chain};
use danube_store::ReadLimit;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{self, Record};
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use tokio::sync::{mpsc, oneshot};

/// As whom the broker writes.
const PRODUCER: &str = "danube-audit";
/// Entries that may wait for the log.
const WAITING_MAX: usize = 1_024;
/// Entries that are written at once.
const GROUP_MAX: usize = 256;
/// Places at the end of the log where its last line is looked for.
const LAST_MAX: usize = 2 * GROUP_MAX;
/// Denials in one second that get a line.
const DENIALS_MAX: u32 = 20;

/// What is written, and who waits for it.
type Wanted = (AuditEntry, oneshot::Sender<Result<(), Fault>>);

/// Where calls hand in what happened.
pub(crate) struct Audit {
    entries: mpsc::Sender<Wanted>,
    /// Until somebody begins to write.
    queue: Mutex<Option<mpsc::Receiver<Wanted>>>,
    denials: Mutex<Denials>,
    /// The last line was not written.
    is_failing: AtomicBool,
}

/// How many denials there were.
#[derive(Default)]
struct Denials {
    second: u64,
    written: u32,
    missed: u64,
}

impl Denials {
    /// Whether one at `now` gets a line; then how many before it got none.
    fn take(&mut self, now: WallMs) -> Option<u64> {
        if self.second != now.0 / 1_000 {
            (self.second, self.written) = (now.0 / 1_000, 0);
        }
        if self.written == DENIALS_MAX {
            self.missed += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.missed))
    }
}

impl Default for Audit {
    fn default() -> Audit {
        let (entries, queue) = mpsc::channel(WAITING_MAX);
        let (queue, denials) = (Mutex::new(Some(queue)), Mutex::default());
        Audit { entries, queue, denials, is_failing: AtomicBool::new(false) }
    }
}

impl Audit {
    /// Writes who was denied what, unless there were too many just now.
    pub(crate) async fn denied(&self, entry: AuditEntry) {
        let missed = self.denials.lock().take(entry.at);
        if let Some(missed) = missed
            && let Err(fault) = self.write(AuditEntry { missed, ..entry }).await
        {
            tracing::error!(%fault, "a denial is not in the audit log");
        }
    }

    /// The same, without waiting for the log.
    pub(crate) fn denied_meanwhile(&self, entry: AuditEntry) {
        let mut denials = self.denials.lock();
        let Some(missed) = denials.take(entry.at) else { return };
        let (written, _) = oneshot::channel();
        if self.entries.try_send((AuditEntry { missed, ..entry }, written)).is_err() {
            denials.missed += missed + 1;
        }
    }

    /// Writes an entry; when this returns, it is as safe as the log's topic promises.
    ///
    /// # Errors
    /// Why it is not written.
    pub(crate) async fn write(&self, entry: AuditEntry) -> Result<(), Fault> {
        let (written, answer) = oneshot::channel();
        let stopping = || Fault::retry("the broker is stopping; try again");
        self.entries.send((entry, written)).await.map_err(|_| stopping())?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Whether the last line could not be written.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }
}

/// Begins to write what calls hand in, for as long as there is a broker.
pub(crate) fn start(context: &Arc<Context>) {
    if let Some(queue) = context.audit.queue.lock().take() {
        tokio::spawn(run(Arc::downgrade(context), queue));
    }
}

async fn run(context: Weak<Context>, mut queue: mpsc::Receiver<Wanted>) {
    let (mut chain, mut group) = (None, Vec::new());
    while queue.recv_many(&mut group, GROUP_MAX).await > 0 {
        let Some(context) = context.upgrade() else { return };
        let (entries, waiting): (Vec<_>, Vec<_>) = group.drain(..).unzip();
        let written = write(&context, &mut chain, entries).await;
        if let Err(fault) = &written {
            // What is on the disk may be less or more than what was to be there.
            chain = None;
            tracing::error!(%fault, "the audit log cannot be written; administration waits for it");
        }
        context.audit.is_failing.store(written.is_err(), Relaxed);
        for answer in waiting {
            // A caller that went away does not want it.
            let _ = answer.send(written.clone());
        }
    }
}

async fn write(
    context: &Arc<Context>,
    chain: &mut Option<Chain>,
    entries: Vec<AuditEntry>,
) -> Result<(), Fault> {
    let topic = TopicName::parse(&audit_topic(context.meta.node()))?;
    let handle = match context.topics.get(&topic).await {
        Err(fault) if fault.kind == FaultKind::NotFound => {
            context.change(create(topic.clone())).await?;
            context.topics.get(&topic).await?
        }
        found => found?,
    };
    let mut next = match chain.take() {
        Some(chain) => chain,
        None => last(context, &topic).await?,
    };
    let producer = ProducerId::derive(handle.identity().id, PRODUCER);
    let records = entries.into_iter().map(|entry| {
        let publish_time = entry.at.0;
        let payload = next.add(bounded(entry)).into();
        record::encode(producer, &StreamMessage { payload, publish_time, ..Default::default() })
    });
    let records: Vec<_> = records.collect();
    handle.publish(context, producer, ProducerName::parse(PRODUCER)?, &records).await?;
    *chain = Some(next);
    Ok(())
}

/// Escapes, truncates and redacts the fields that may quote a request.
fn bounded(entry: AuditEntry) -> AuditEntry {
    AuditEntry {
        call: message(&entry.call),
        on: message(&entry.on),
        why: entry.why.as_deref().map(message),
        ..entry
    }
}

fn create(name: TopicName) -> CreateTopic {
    CreateTopic {
        name,
        partitions: None,
        intent: Some(Intent::AuditLog),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    }
}

/// The chain that the log ends with.
async fn last(context: &Context, name: &TopicName) -> Result<Chain, Fault> {
    let view = context.meta.view();
    let topic = view.topic(name).ok_or_else(|| Fault::retry("the audit log was removed"))?;
    let log = scan::log_of(context, name, topic)?;
    let bounds = log.bounds();
    if bounds.start == bounds.next {
        return Ok(Chain::default());
    }
    // Its last offsets may be missing: they were promised and lost with the power.
    let from = Offset(bounds.next.0.saturating_sub(LAST_MAX as u64)).max(bounds.start);
    let limit = ReadLimit { records_max: LAST_MAX, bytes_max: usize::MAX };
    let batch = scan::read(&log, from, limit).await?;
    let damaged = |why: String| Fault::internal(format!("topic `{name}`: its last line: {why}"));
    let (_, stored) = batch.records.last().ok_or_else(|| damaged("it is gone".into()))?;
    let record = Record::parse(stored.clone()).map_err(|error| damaged(error.to_string()))?;
    Chain::after(&record.payload()).map_err(|error| damaged(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_denials_is_counted_and_not_written() {
        let mut denials = Denials::default();
        let taken: Vec<_> = (0..50).map(|_| denials.take(WallMs(7_100))).collect();
        assert_eq!(taken.iter().filter(|line| **line == Some(0)).count(), DENIALS_MAX as usize);
        assert_eq!(denials.take(WallMs(8_000)), Some(30));
        assert_eq!(denials.take(WallMs(8_001)), Some(0));
    }
}
