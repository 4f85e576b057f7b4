//! Sends requests to the store so that they form the same group commits in every run.
//!
//! The first append of a burst contains a marker. The disk blocks the write with that marker, and
//! the rest of the burst is sent while the writer is blocked. The writer therefore finds all of it
//! in its queue at once, regardless of thread timing.

use super::disk::SimDisk;
use super::planted_bugs::PlantedBug;
use bytes::Bytes;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::sequence::BatchOrigin;
use danube_core::{SubscriptionId, WalSyncMode};
use danube_store::{
    AppendError, PendingAppends, ReadError, ReadLimit, RecordBatchBuilder, TopicLog,
};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

/// Upper bound on any wait. It is reached only if the store hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A write request to the store.
#[derive(Debug, Clone)]
pub enum Request {
    /// A plain append.
    Append(Vec<Bytes>),
    /// An append with producer sequence numbers.
    ProducerAppend(Vec<Bytes>, BatchOrigin),
    /// An append, written atomically with a progress step of another topic.
    AtomicAppend(Vec<Bytes>, TopicLog, ProgressStep),
    /// A progress step of the subscription with this id.
    Record(u32, ProgressStep),
}

/// A request with its topic and sync mode.
#[derive(Clone)]
pub struct Work {
    /// Index of the topic in the history's list.
    pub topic: usize,
    /// The topic's log.
    pub log: TopicLog,
    /// The durability that the request needs before it is acknowledged.
    pub mode: WalSyncMode,
    /// The write to perform.
    pub request: Request,
}

/// The result of a request: the first offset of an append, or 0 for a progress step.
pub type Response = Result<u64, AppendError>;

/// Sends `work`, blocking the first append at its `mark` until the rest is queued, and returns all
/// responses (`None` for a timeout). Calls `while_held` while the writer is blocked.
pub fn burst(
    disk: &SimDisk,
    bug: Option<PlantedBug>,
    mark: &[u8],
    work: &[Work],
    while_held: impl FnOnce(),
) -> Vec<Option<Response>> {
    let Some((first, rest)) = work.split_first() else { return Vec::new() };
    disk.hold(mark);
    // Send from a separate thread, because the sender may perform the blocked write itself.
    let sent = first.clone();
    let gate = disk.clone();
    let sender = thread::spawn(move || send(&sent, bug, Some(gate)));
    let held = || sender.join().expect("sending does not panic");
    if disk.wait_for_held() {
        while_held();
        let pending: Vec<_> = rest.iter().map(|work| send(work, bug, None)).collect();
        disk.release();
        return [held()].iter().chain(&pending).map(wait).collect();
    }
    // The first append was rejected before its write, so send the rest one at a time.
    disk.release();
    let mut responses = vec![wait(&held())];
    responses.extend(rest.iter().map(|work| wait(&send(work, bug, None))));
    responses
}

/// Sends `work` and waits for its response. Returns `None` on a timeout.
pub fn send_and_wait(bug: Option<PlantedBug>, work: &Work) -> Option<Response> {
    wait(&send(work, bug, None))
}

fn wait(rx: &Receiver<Response>) -> Option<Response> {
    rx.recv_timeout(TIMEOUT).ok()
}

fn send(work: &Work, bug: Option<PlantedBug>, gate: Option<SimDisk>) -> Receiver<Response> {
    let (tx, rx) = mpsc::sync_channel(1);
    let respond = move |outcome: Response| {
        if let Some(disk) = &gate {
            disk.miss();
        }
        let _ = tx.send(outcome);
    };
    match &work.request {
        Request::Append(records) => {
            let mode = PlantedBug::mode(bug, work.mode, false);
            work.log.append(records.clone(), mode, move |outcome| {
                respond(outcome.map(|appended| appended.first.0));
            });
        }
        Request::ProducerAppend(records, origin) => {
            let mode = PlantedBug::mode(bug, work.mode, false);
            let mut batch = RecordBatchBuilder::with_origin(*origin, 0, 0);
            records.iter().for_each(|record| batch.push(|out| out.extend_from_slice(record)));
            let batch = batch.build().expect("a request has records");
            work.log.append_batch(batch, mode, &mut PendingAppends::default(), move |outcome| {
                respond(outcome.map(|appended| appended.first.0));
            });
        }
        Request::AtomicAppend(records, other, step) => {
            let mode = PlantedBug::mode(bug, work.mode, false);
            let step = ProgressRecord { subscription: SubscriptionId::REPLAY, step: step.clone() };
            let also = vec![(other.clone(), vec![step])];
            work.log.append_with(records.clone(), also, mode, move |outcome| {
                respond(outcome.map(|appended| appended.first.0));
            });
        }
        Request::Record(subscription, step) => {
            let subscription = SubscriptionId(*subscription);
            let records = vec![ProgressRecord { subscription, step: step.clone() }];
            let mode = PlantedBug::mode(bug, work.mode, true);
            work.log.record(records, mode, move |outcome| respond(outcome.map(|()| 0)));
        }
    }
    rx
}

/// Reads all messages of a topic, in batches of at most `limit`.
pub fn read_all(log: &TopicLog, limit: ReadLimit) -> Result<Vec<(u64, Bytes)>, String> {
    let mut messages = Vec::new();
    let mut from = log.bounds().start;
    loop {
        let (tx, rx) = mpsc::sync_channel(1);
        log.read(from, limit, move |outcome: Result<_, ReadError>| {
            let _ = tx.send(outcome);
        });
        let batch = rx.recv_timeout(TIMEOUT).map_err(|_| "a read timed out".to_owned())?;
        let batch = batch.map_err(|error| error.to_string())?;
        if batch.records.is_empty() {
            return Ok(messages);
        }
        messages.extend(batch.records.into_iter().map(|(offset, bytes)| (offset.0, bytes)));
        if batch.next <= from {
            return Err(format!(
                "a read of offset {from:?} does not advance: next is {:?}",
                batch.next
            ));
        }
        from = batch.next;
    }
}
