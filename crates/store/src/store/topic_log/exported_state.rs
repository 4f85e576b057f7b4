//! Collects a topic's state for export to another log. Large subscription progress is exported as
//! the compressed blocks in which it is stored.

use super::TopicLog;
use super::copy::{ImportError, import_decoded};
use crate::format::block::{ProgressBlock, base_blocks};
use crate::format::chain::ProgressChain;
use crate::format::directory::TopicSnapshot;
use crate::shared::SharedLog;
use crate::topic::export::shared_state;
use danube_core::WalSyncMode;
use std::sync::atomic::Ordering::Relaxed;

/// How many frames of an imported topic state are in the writer's queue at once, ahead of other
/// topics' writes.
const FRAMES_AT_ONCE: usize = 512;

impl TopicLog {
    /// Returns whether the topic has subscription progress that is stored in progress files instead
    /// of checkpoints.
    pub fn has_large_progress(&self) -> bool {
        self.topic.state.lock().progress.values().any(|tracked| tracked.chain.is_some())
    }

    /// Has the effect of importing the [`export_state`](Self::export_state) of `from`, a topic of
    /// another log in this process. Large progress is neither decoded again nor copied in memory.
    ///
    /// # Errors
    /// As [`import_frames`](Self::import_frames).
    pub fn import_state_of(&self, from: &TopicLog, sync: WalSyncMode) -> Result<(), ImportError> {
        let frames = shared_state(self.topic.id, from.exported_state(sync));
        let mut frames = frames.ok_or(ImportError::Damaged)?.peekable();
        while frames.peek().is_some() {
            let part = frames.by_ref().take(FRAMES_AT_ONCE).collect();
            import_decoded(&self.shared, vec![(self, Some(part))]).remove(0)?;
        }
        Ok(())
    }

    /// Returns the topic's state for export, with the content of its progress files read into
    /// memory. Blocks on the disk if it has any.
    pub(crate) fn exported_state(&self, sync: WalSyncMode) -> TopicSnapshot {
        let SharedLog { options, tuned, .. } = &*self.shared;
        let mut snapshot = self.topic.state.lock().export_snapshot(sync == WalSyncMode::FsyncBatch);
        for (id, tracked) in &mut snapshot.progress {
            let is_large = tuned.allows_progress_files.load(Relaxed)
                && tracked.needs_chain(*id, options.progress_inline_bytes_max);
            match &mut tracked.chain {
                Some(chain) => chain.close_block(*id),
                None if is_large => {}
                None => continue,
            }
            let stored = tracked.complete_chain().and_then(|chain| self.read_blocks(chain));
            let blocks = stored.unwrap_or_else(|| base_blocks(*id, &tracked.progress).collect());
            tracked.chain = Some(Box::new(ProgressChain { blocks, ..ProgressChain::default() }));
        }
        snapshot
    }

    /// Reads all blocks of a subscription's large progress. Returns `None` if a progress file is
    /// unreadable, or a checkpoint has just replaced it.
    fn read_blocks(&self, chain: &ProgressChain) -> Option<Vec<ProgressBlock>> {
        let SharedLog { disk, options, .. } = &*self.shared;
        let mut blocks = Vec::new();
        for part in &chain.parts {
            blocks.extend(part.read(&**disk, &options.dir).ok()??.blocks);
        }
        blocks.extend_from_slice(&chain.blocks);
        Some(blocks)
    }
}
