//! Writes one progress file before a checkpoint, with the changes to all subscription progress that
//! is too large for the checkpoint itself. Topics are locked only to take copies that share their
//! memory.
//!
//! Invariant: a subscription's blocks of progress records (its chain) stay in memory until the file
//! that has them is durable under its final name. After a failure, the checkpoint itself holds
//! them.

mod plan;

use super::Compactor;
use crate::disk::is_full;
use crate::format::block::base_blocks;
use crate::format::chain::{ChainPart, ChainStatus, ProgressChain, RecordedProgress};
use crate::format::directory::TopicDirectory;
use crate::format::header::progress_number;
use crate::options::space_limits::Reclaim;
use crate::segment::SegmentWriter;
use crate::segment::parts::PartWriter;
use crate::shared::SharedLog;
use crate::topic::Topic;
use danube_core::SubscriptionId;
use danube_core::delivery::Progress;
use plan::{ChainAction, ChainRules, files_to_merge};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// What the compactor remembers of the last progress file.
#[derive(Default)]
pub(super) struct ProgressFiles {
    /// The estimated size of all subscription progress that is stored in progress files.
    pub chained_bytes: u64,
    /// Whether the next progress file must replace all earlier ones, with a base for each chain.
    pub rebases_all: bool,
    lacked_space: bool,
}

/// One subscription's share of a progress file.
struct ChainWrite {
    topic: Arc<Topic>,
    id: SubscriptionId,
    action: ChainAction,
    /// A snapshot of the subscription's progress, taken together with `chain`, its stored form.
    /// Writing the progress file updates `chain`, but leaves its blocks unchanged.
    progress: Progress,
    chain: ProgressChain,
}

impl Compactor {
    /// Writes the changes to the large subscription progress of `topics` to a progress file. A
    /// failure only makes the next checkpoint larger.
    pub(super) fn store_progress(&mut self, topics: &[Arc<Topic>]) {
        let number = progress_number(self.count + 1);
        let (rules, large) = self.survey_progress(topics);
        let mut writes: Vec<_> =
            large.into_iter().flat_map(|topic| begin_writes(topic, &rules, number)).collect();
        self.progress.lacked_space = false;
        if writes.is_empty() {
            return;
        }
        self.count += 1;
        if let Err(error) = self.write_progress_file(number, &mut writes, &rules.merged) {
            self.progress.lacked_space = is_full(&error);
            self.shared.counters.maintenance_failures.fetch_add(1, Relaxed);
            tracing::warn!(
                path = %self.shared.path(number).display(),
                %error,
                "failed to write a progress file; the checkpoint holds its content instead"
            );
            return;
        }
        let parts = writes.iter().flat_map(|write| &write.chain.parts);
        let written = parts.filter(|part| part.file == number).map(ChainPart::file_bytes).sum();
        self.sealed.insert(number, written);
        self.dirty = true;
        writes.into_iter().for_each(ChainWrite::commit);
    }

    /// Returns the rules for the next progress file, and the topics that may have progress to write
    /// to it.
    fn survey_progress<'a>(
        &mut self,
        topics: &'a [Arc<Topic>],
    ) -> (ChainRules, Vec<&'a Arc<Topic>>) {
        let SharedLog { options, tuned, space, .. } = &*self.shared;
        let mut rules = ChainRules {
            inline_bytes_max: options.progress_inline_bytes_max,
            may_begin_chains: tuned.allows_progress_files.load(Relaxed),
            is_short_of_space: self.progress.lacked_space
                || space.is_full()
                || self.reclaim() == Reclaim::Urgently,
            rebases_all: self.progress.rebases_all,
            merged: BTreeSet::new(),
        };
        let mut live = BTreeMap::new();
        let mut large = Vec::new();
        self.progress.chained_bytes = 0;
        for topic in topics {
            let state = topic.state.lock();
            let mut is_large = false;
            for (id, tracked) in state.progress.iter() {
                let bytes = tracked.progress.stored_bytes() as u64;
                if tracked.chain.is_some() || rules.action(*id, tracked).is_some() {
                    is_large = true;
                    self.progress.chained_bytes += bytes;
                }
                for part in tracked.parts() {
                    *live.entry(part.file).or_default() += part.file_bytes();
                }
            }
            // Skip a damaged topic, because a repair needs its stored progress unchanged.
            if is_large && state.damage.is_none() {
                large.push(topic);
            }
        }
        if !self.progress.lacked_space {
            rules.merged = files_to_merge(&live, &self.sealed);
        }
        (rules, large)
    }

    fn write_progress_file(
        &mut self,
        number: u64,
        writes: &mut [ChainWrite],
        merged: &BTreeSet<u64>,
    ) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let SharedLog { disk, options, space, .. } = &*shared;
        let mut writer =
            SegmentWriter::begin(&**disk, &options.dir, number, options.incarnation, 0)?;
        for write in writes.iter_mut() {
            if let Err(error) = self.write_chain(&mut writer, write, merged) {
                writer.discard(&**disk);
                return Err(error);
            }
        }
        let topics = self.stored_directory(directory_of(writes));
        writer.finish(&**disk, self.lsn(), topics)?;
        disk.sync_dir(&options.dir).inspect_err(|_| space.add_obsolete(shared.path(number)))
    }

    fn write_chain(
        &mut self,
        writer: &mut SegmentWriter,
        write: &mut ChainWrite,
        merged: &BTreeSet<u64>,
    ) -> io::Result<()> {
        let ChainWrite { id, action, progress, chain, .. } = write;
        if *action == ChainAction::Extend
            && let Some(parts) = self.extend_chain(writer, chain, merged)?
        {
            chain.parts = parts;
            chain.has_only_base = false;
            chain.written_bytes += chain.unwritten_bytes();
            chain.initial_bytes.get_or_insert(chain.written_bytes);
            return Ok(());
        }
        let mut parts = PartWriter::new(writer);
        chain.written_bytes = 0;
        for block in base_blocks(*id, progress) {
            parts.push(&block)?;
            chain.written_bytes += block.record_bytes;
            // Ignore a failed sync here. The checkpoint that follows syncs the journal too, and
            // reports a failure.
            let _ = self.throttle.sync_if_due();
        }
        chain.parts = parts.finish()?;
        chain.has_only_base = true;
        chain.initial_bytes = Some(chain.written_bytes);
        chain.underestimate = chain.written_bytes.saturating_sub(progress.stored_bytes());
        Ok(())
    }

    /// Writes the new blocks of `chain`, and copies those in the files `merged`. Returns the file
    /// ranges (parts) that then hold the whole chain, or `None` if one that must be copied is
    /// unreadable.
    fn extend_chain(
        &self,
        writer: &mut SegmentWriter,
        chain: &ProgressChain,
        merged: &BTreeSet<u64>,
    ) -> io::Result<Option<Vec<ChainPart>>> {
        let SharedLog { disk, options, .. } = &*self.shared;
        let mut parts = PartWriter::new(writer);
        for part in &chain.parts {
            if !merged.contains(&part.file) {
                parts.keep(*part)?;
            } else if let Ok(Some(content)) = part.read(&**disk, &options.dir) {
                content.blocks.iter().try_for_each(|block| parts.push(block))?;
            } else {
                tracing::warn!(
                    path = %self.shared.path(part.file).display(),
                    "a progress file is unreadable; writing its content again from memory"
                );
                return Ok(None);
            }
        }
        chain.blocks.iter().try_for_each(|block| parts.push(block))?;
        parts.finish().map(Some)
    }
}

/// Snapshots the subscription progress of `topic` that is to be written to progress file `number`.
/// Changes made during that write are buffered in memory.
fn begin_writes(topic: &Arc<Topic>, rules: &ChainRules, number: u64) -> Vec<ChainWrite> {
    let mut writes = Vec::new();
    for (id, tracked) in topic.state.lock().progress.iter_mut() {
        let Some(action) = rules.action(*id, tracked) else { continue };
        if action == ChainAction::Inline {
            tracked.chain = None;
            continue;
        }
        if action == ChainAction::Restart {
            tracked.chain = None;
        }
        let chain = tracked.chain.get_or_insert_with(ProgressChain::awaiting_base);
        chain.close_block(*id);
        chain.target = Some(number);
        writes.push(ChainWrite {
            topic: Arc::clone(topic),
            id: *id,
            action,
            progress: tracked.progress.clone(),
            chain: ProgressChain::clone(chain),
        });
    }
    writes
}

/// Builds the topic metadata of a progress file, with the new locations of the subscriptions'
/// progress. A repair needs it if there is no checkpoint.
fn directory_of(writes: &[ChainWrite]) -> TopicDirectory {
    let mut topics = TopicDirectory::new();
    for ChainWrite { topic, id, progress, chain, .. } in writes {
        let snapshot = match topics.entry(topic.id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => match topic.state.lock().snapshot() {
                Some(snapshot) => unknown.insert(snapshot),
                None => continue,
            },
        };
        if let Some((_, stored)) = snapshot.progress.iter_mut().find(|(other, _)| other == id) {
            let parts = chain.parts.clone();
            stored.progress = Progress::at(progress.cursor());
            stored.chain = Some(Box::new(ProgressChain { parts, ..ProgressChain::default() }));
        }
    }
    topics
}

impl ChainWrite {
    /// Replaces the progress records in memory with their locations in the written file, unless the
    /// subscription's stored progress was dropped or replaced during the write.
    fn commit(self) {
        let mut state = self.topic.state.lock();
        let Some(RecordedProgress { chain: Some(chain), .. }) = state.progress.get_mut(&self.id)
        else {
            return;
        };
        if chain.target == self.chain.target {
            **chain = ProgressChain {
                status: ChainStatus::Loaded,
                blocks: chain.blocks.split_off(self.chain.blocks.len()),
                open: std::mem::take(&mut chain.open),
                flaw: None,
                ..self.chain
            };
        }
    }
}
