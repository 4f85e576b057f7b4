//! Reads the logs of many topics as journal frames, and divides those into imports: writes of
//! bounded size to the receiving log.

use crate::background::blocking;
use bytes::Bytes;
use danube_broker_topics::topic::stored_state_bytes;
use danube_core::{Fault, Offset, WalSyncMode};
use danube_protocol::batch::LogSize;
use danube_store::{ExportedFrames, ReadError, TopicLog, take_frames};
use futures::future::join_all;
use tokio::sync::oneshot;

/// The size of one write of transferred frames, which the writes of other topics wait for. A single
/// frame can be larger.
const IMPORT_BYTES: usize = 4 << 20;
/// The number of topics of a batch that are read at once.
const CONCURRENT_READS: usize = 32;

/// Returns the sizes of a topic's adoptable segments, its other messages from the offset `from` on,
/// and its state.
pub(crate) fn measure(log: &TopicLog, from: Offset) -> LogSize {
    let adoptable = log.adoptable_bytes();
    let unsealed =
        if adoptable > 0 { log.unsealed_bytes(from) } else { log.bytes_in(from..log.end()) };
    LogSize { adoptable, unsealed, state: stored_state_bytes(log) }
}

/// Reads about `bytes` of encoded frames from a topic's log, for appending to another log.
pub(crate) async fn read_frames(
    log: &TopicLog,
    from: Offset,
    bytes: usize,
) -> Result<ExportedFrames, Fault> {
    let (tx, rx) = oneshot::channel();
    log.export_messages(from, bytes, move |copied: Result<_, ReadError>| drop(tx.send(copied)));
    let copied = rx.await.map_err(|_| Fault::retry("the log is closing"))?;
    Ok(copied?)
}

/// Reads from the `logs` in order, until about `bytes` have been read in total. Returns one result
/// for each log that was read.
pub(crate) async fn read_part(
    logs: &[(&TopicLog, Offset)],
    mut bytes: usize,
) -> Vec<Result<ExportedFrames, Fault>> {
    let mut results = Vec::new();
    for together in logs.chunks(CONCURRENT_READS) {
        let share = bytes.div_ceil(together.len());
        let reads = together.iter().map(|(log, from)| read_frames(log, *from, share));
        let read = join_all(reads).await;
        bytes = bytes.saturating_sub(read.iter().flatten().map(|part| part.frames.len()).sum());
        results.extend(read);
        if bytes == 0 {
            break;
        }
    }
    results
}

/// Encodes a topic's state for another log, off the serving threads, which a large state would
/// block.
pub(crate) async fn read_state(log: &TopicLog, sync: WalSyncMode) -> Result<Vec<u8>, Fault> {
    let log = log.clone();
    blocking(move || log.export_state(sync)).await
}

/// Encodes the states of many topics, as [`read_state`] does for one.
pub(crate) async fn read_states(logs: Vec<(TopicLog, WalSyncMode)>) -> Result<Vec<Bytes>, Fault> {
    blocking(move || logs.iter().map(|(log, sync)| log.export_state(*sync).into()).collect()).await
}

/// Divides the frames of distinct topics into batches, which must be imported in order. Each batch
/// names a topic at most once.
pub(crate) fn into_imports<T: Clone>(parts: Vec<(T, Bytes)>) -> Vec<Vec<(T, Bytes)>> {
    let mut imports: Vec<Vec<(T, Bytes)>> = Vec::new();
    let mut capacity = 0;
    for (topic, mut frames) in parts {
        while !frames.is_empty() {
            let piece = take_frames(&mut frames, IMPORT_BYTES);
            if piece.len() > capacity {
                imports.push(Vec::new());
                capacity = IMPORT_BYTES;
            }
            capacity = if frames.is_empty() { capacity.saturating_sub(piece.len()) } else { 0 };
            imports.last_mut().expect("the first piece adds one").push((topic.clone(), piece));
        }
    }
    imports
}
