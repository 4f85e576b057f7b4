//! Moves a topic between logs by exporting and importing its frames.
//!
//! The source can be exported while it is still written to. Before the final state is exported, all
//! other writes to both copies must have stopped.

use super::TopicLog;
use crate::error::{AppendError, ReadError};
use crate::shared::completion::WriteCallback;
use crate::shared::{
    ImportPosition, ReadKind, ReadRequest, SharedLog, WritePayload, WriteRequest, WriterCommand,
};
use crate::store::Store;
use crate::topic::export::{self, ExportedFrames, ImportedFrame};
use crate::topic::read_batch::ReadLimit;
use bytes::Bytes;
use danube_core::{Offset, WalSyncMode};
use std::sync::{Arc, mpsc};

/// An error from importing a topic's data from another broker's log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImportError {
    /// The data is corrupt or belongs to another topic.
    #[error(
        "the topic data received from another broker's log is damaged or from another version of \
         Danube; copy it again"
    )]
    Damaged,
    /// The imported messages overlap the topic's log: they begin at offset `first`, but the log
    /// already ends at `end`.
    #[error(
        "the messages received from another broker's log begin at offset {first}, but this copy \
         already ends at {end}; copy the topic again"
    )]
    Overlap { first: Offset, end: Offset },
    /// The write failed, for example because of a disk error or because the topic was fenced.
    #[error(transparent)]
    Refused(#[from] AppendError),
}

impl TopicLog {
    /// Reads messages from offset `from` on, up to about `bytes_max`, as frames for import into
    /// another log.
    ///
    /// `done` is called in the same way as for [`read`](Self::read).
    pub fn export_messages(
        &self,
        from: Offset,
        bytes_max: usize,
        done: impl FnOnce(Result<ExportedFrames, ReadError>) + Send + 'static,
    ) {
        let limit = ReadLimit { records_max: usize::MAX, bytes_max };
        let kind = ReadKind::Copy { from: from.0, limit, done: Box::new(done) };
        self.submit_read(ReadRequest { topic: Arc::clone(&self.topic), kind });
    }

    /// Returns how many bytes of the topic are in sealed segments, which another broker's log can
    /// [take over](crate::Store::adopt_segments) as whole files instead of importing the messages.
    pub fn adoptable_bytes(&self) -> u64 {
        self.topic.state.lock().adoptable_bytes()
    }

    /// Returns the bytes of messages from offset `from` on that are not yet in a sealed segment.
    pub fn unsealed_bytes(&self, from: Offset) -> u64 {
        let state = self.topic.state.lock();
        let batches = state.index.iter().filter(|batch| batch.end() > from.0);
        batches.map(|batch| u64::from(batch.payload_len)).sum()
    }

    /// Encodes the topic's subscription progress and producer state as frames for another log.
    /// Call it after writes have stopped, and import them last. The topic's `sync` mode decides
    /// whether the other log skips offsets that a power loss may have taken here.
    /// Blocks on the disk if the topic [has large progress](Self::has_large_progress).
    pub fn export_state(&self, sync: WalSyncMode) -> Vec<u8> {
        export::encode_state(self.topic.id, self.exported_state(sync))
    }

    /// Imports frames that [`export_messages`](Self::export_messages) and then
    /// [`export_state`](Self::export_state) produced in another log. Blocks until they are synced
    /// and have reached the topic's persistence level.
    ///
    /// # Errors
    /// Returns [`ImportError`]. The topic may then be partly imported; the caller must delete it
    /// and start over.
    pub fn import_frames(&self, frames: &Bytes) -> Result<(), ImportError> {
        import_all(&self.shared, &[(self.clone(), frames.clone())]).remove(0)
    }

    /// Builds the writer commands that import `frames`. Each command calls `report` with its
    /// result.
    fn import_writes(
        &self,
        frames: Option<Vec<ImportedFrame>>,
        report: impl Fn(Result<(), AppendError>) + Clone + Send + 'static,
    ) -> Result<Vec<WriterCommand>, ImportError> {
        let decoded = frames.ok_or(ImportError::Damaged)?;
        check_no_overlap(&decoded, self.topic.state.lock().written_end)?;
        let mut writes = Vec::with_capacity(decoded.len());
        for frame in decoded {
            let report = report.clone();
            let work = match frame {
                ImportedFrame::Messages { first, time, batch } => {
                    let done = move |outcome: Result<_, _>| report(outcome.map(drop));
                    let imported = Some(ImportPosition { first, time });
                    let done = Some(WriteCallback::new(None, done));
                    WritePayload::Append { batch, imported, attached: Vec::new(), done }
                }
                ImportedFrame::Progress(records, payload) => {
                    let done = WriteCallback::new(None, report);
                    WritePayload::Record { records, payload, done: Some(done) }
                }
                ImportedFrame::State(point, payload) => {
                    let done = WriteCallback::new(None, report);
                    WritePayload::State { point, payload, done: Some(done) }
                }
            };
            let sync = WalSyncMode::FsyncBatch;
            let topic = Arc::clone(&self.topic);
            let write = WriterCommand::Write(WriteRequest {
                topic,
                epoch: self.epoch,
                sync,
                is_staged: false,
                purpose: self.purpose,
                work,
            });
            writes.push(write);
        }
        Ok(writes)
    }
}

impl Store {
    /// Like [`TopicLog::import_frames`] for distinct topics of this log, which share the sync.
    /// Returns a result for each.
    pub fn import_all(&self, parts: &[(TopicLog, Bytes)]) -> Vec<Result<(), ImportError>> {
        import_all(&self.shared, parts)
    }
}

fn import_all(shared: &SharedLog, parts: &[(TopicLog, Bytes)]) -> Vec<Result<(), ImportError>> {
    let decoded = parts.iter().map(|(log, frames)| (log, export::decode_frames(log.id(), frames)));
    import_decoded(shared, decoded.collect())
}

/// Imports each topic's decoded frames into its log. `None` stands for frames that were damaged.
pub(super) fn import_decoded(
    shared: &SharedLog,
    parts: Vec<(&TopicLog, Option<Vec<ImportedFrame>>)>,
) -> Vec<Result<(), ImportError>> {
    // One slot per frame, so that the callbacks never block.
    let slots = parts.iter().map(|(_, frames)| frames.as_ref().map_or(0, Vec::len)).sum();
    let (tx, rx) = mpsc::sync_channel(slots);
    let mut writes = Vec::with_capacity(slots);
    // For each topic, the number of its writes that have not completed.
    let mut pending = Vec::with_capacity(parts.len());
    for (index, (log, frames)) in parts.into_iter().enumerate() {
        let tx = tx.clone();
        let more = log.import_writes(frames, move |outcome| drop(tx.send((index, outcome))));
        pending.push(more.as_ref().map(Vec::len).map_err(Clone::clone));
        writes.extend(more.unwrap_or_default());
    }
    // Bypass the queue limit: few imports are in flight, and a rejected frame would leave a gap. A
    // closed log drops the writes.
    drop(shared.commands.push_all_always(writes));
    drop(tx);
    for (index, outcome) in rx {
        if let Ok(count) = pending[index] {
            pending[index] = outcome.map(|()| count - 1).map_err(ImportError::from);
        }
    }
    let completed = |count| if count == 0 { Ok(()) } else { Err(AppendError::Closed.into()) };
    pending.into_iter().map(|count| count.and_then(completed)).collect()
}

/// Checks that the messages of `frames` can keep their offsets in a topic that ends at `end`.
fn check_no_overlap(frames: &[ImportedFrame], mut end: u64) -> Result<(), ImportError> {
    for frame in frames {
        let ImportedFrame::Messages { first, batch, .. } = frame else { continue };
        if *first < end {
            return Err(ImportError::Overlap { first: Offset(*first), end: Offset(end) });
        }
        end = first.saturating_add(batch.len() as u64);
    }
    Ok(())
}
