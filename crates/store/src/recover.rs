//! Crash recovery: rebuilds the state of every topic from the last checkpoint and the journal after
//! it.
//!
//! A torn write at the end of the journal was never guaranteed durable and is discarded with a
//! warning (see [`torn`](crate::recover::torn)). Damage anywhere else stops the topics that it may
//! affect: they reject reads and writes until repaired. A corrupt frame's topic is known from its
//! header or, if exactly one frame is missing, from the next frame. If more are missing, every
//! topic is suspect until its next messages continue without a gap.
//!
//! Invariant: no input causes a panic, and a topic that is not stopped loses no readable message.

use crate::compact::SealedSegments;
use crate::compact::checkpoint::{self, Checkpoint, CheckpointCopies};
use crate::disk::Disk;
use crate::error::{Damage, OpenError};
use crate::format::frame::JournalTip;
use crate::format::frame::mark;
use crate::format::header::{
    FORMAT_VERSION, FileHeader, file_path, is_adopted, journal_new_path, level_and_count,
};
use crate::options::RecoveryProgress;
use crate::recover::listing::{ListedJournalFile, LogListing, list_log_files};
use crate::recover::secure::UnsyncedFile;
use crate::topic::TopicState;
use danube_core::TopicId;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::path::{Path, PathBuf};

pub(crate) mod listing;
pub(crate) mod lock;
mod replay;
mod secure;
mod torn;

mod chains;
mod files;
mod frames;

/// The state of the log as recovery found it.
#[derive(Debug, Default)]
pub(crate) struct RecoveredLog {
    /// Whether damage has cut the journal before the point at which a topic adopted another
    /// broker's segments. The checkpoint must then be replaced before the first write, or the next
    /// recovery would ignore the topic's new frames.
    pub needs_checkpoint: bool,
    /// The state of each topic that has data in the log.
    pub topics: HashMap<TopicId, TopicState>,
    /// Maps each unsealed journal file to its first log sequence number.
    pub files: BTreeMap<u64, u64>,
    /// Spare files that can be reused as journal files.
    pub spares: Vec<PathBuf>,
    /// Files that are no longer needed and can be deleted.
    pub obsolete: Vec<PathBuf>,
    /// The initial state for log maintenance.
    pub sealed: SealedSegments,
    /// Sequence number of the next journal file.
    pub next_sequence: u64,
    /// The end of the journal, at which the writer continues.
    pub tip: JournalTip,
    /// Id of the newest checkpoint that is stored in both checkpoint files; 0 if there is none.
    pub checkpoint: u64,
    /// The highest incarnation (process start counter) that wrote any part of the log.
    pub incarnation: u32,
    /// Whether a power loss may have erased unsynced frames at the end of the journal, possibly
    /// including all data of some topics.
    pub tail_lost: bool,
    /// The first corruption for which recovery cannot tell which topics lost frames.
    pub unattributed_damage: Option<Damage>,
    /// The first corruption that may have lost acks or cursor changes of topics that remain usable.
    pub lost_progress: Option<Damage>,
    /// The newest journal files, which may be partly in the page cache only and must be made
    /// durable before use.
    pub unsynced_files: Vec<UnsyncedFile>,
    /// The offset ranges that are missing from the journal, by topic.
    pub lost: Vec<(TopicId, Range<u64>)>,
    /// For each topic, the end of the acknowledged offsets that were discarded with a torn write.
    pub torn_ends: BTreeMap<TopicId, u64>,
    /// The torn write at the end of the journal, if any.
    pub torn: Option<TornWrite>,
}

/// An incomplete write at the end of the journal.
#[derive(Debug, Clone)]
pub(crate) struct TornWrite {
    pub path: PathBuf,
    /// The byte offset at which the write begins.
    pub position: u64,
    pub bytes: u64,
}

/// Recovers the log in `dir` from its checkpoint and journal.
pub(crate) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<RecoveredLog, OpenError> {
    let copies = checkpoint::load(disk, dir)?;
    let from = copies.newest.as_ref().map_or(0, |checkpoint| checkpoint.journal_from);
    let listing = list_log_files(disk, dir, from, FORMAT_VERSION)?;
    listing.check(dir, &copies)?;
    replay_journal(disk, dir, copies, listing, progress)
}

/// Replays the listed journal files on top of the newest checkpoint.
pub(crate) fn replay_journal(
    disk: &dyn Disk,
    dir: &Path,
    copies: CheckpointCopies,
    listing: LogListing,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<RecoveredLog, OpenError> {
    let from = copies.newest.as_ref().map_or(0, |checkpoint| checkpoint.journal_from);
    let checkpoint = copies.newest;
    let safe_id = copies.safe_id;
    let LogListing { journal: files, others, spares } = listing;
    let mut topics = restore(dir, checkpoint.as_ref(), &others);
    let needed = checkpoint.as_ref().map(Checkpoint::referenced_files).unwrap_or_default();
    let mut obsolete: Vec<PathBuf> =
        others.difference(&needed).map(|number| file_path(dir, *number)).collect();
    let newest = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.id);
    let sealed = SealedSegments {
        files: checkpoint.as_ref().map(|checkpoint| checkpoint.files.clone()).unwrap_or_default(),
        below: from,
        count: others.iter().filter_map(|number| counter_of(*number)).max().unwrap_or(0),
        checkpoint: newest,
        lsn: checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.journal_lsn),
    };
    let written = files.iter().filter_map(|file| file.header.map(|header| header.incarnation));
    let incarnation =
        written.chain(checkpoint.as_ref().map(|checkpoint| checkpoint.incarnation)).max();
    let mut copies_match = true;
    if let Some(checkpoint) = &checkpoint
        && safe_id < checkpoint.id
        && let Err(error) = checkpoint::store(disk, dir, checkpoint)
    {
        // Delete nothing: the older copy may still need files that the newer one does not.
        tracing::warn!(
            %error,
            "failed to write the second copy of the checkpoint; keeping obsolete files for now"
        );
        obsolete.clear();
        copies_match = false;
    }
    let start_lsn = checkpoint.as_ref().map(|checkpoint| checkpoint.journal_lsn);
    let bytes_total = files.iter().map(|file| file.len).sum();
    let mut recovery = Recovery {
        disk,
        dir,
        boot: disk.boot_id(),
        expected: start_lsn,
        has_valid_header: true,
        hole: None,
        read_error: None,
        at_close_marker: false,
        end: 0,
        ends: Vec::new(),
        unattributed_hole: None,
        suspects: BTreeMap::new(),
        adopted: topics
            .extract_if(|_, state| state.adopted_at() > sealed.lsn)
            .map(|(id, state)| ((state.adopted_at(), id), state))
            .collect(),
        found: RecoveredLog {
            topics,
            spares,
            obsolete,
            sealed,
            next_sequence: from,
            checkpoint: if copies_match { newest } else { safe_id },
            incarnation: incarnation.unwrap_or(0),
            ..RecoveredLog::default()
        },
        replayed: RecoveryProgress {
            files: 0,
            files_total: files.len() as u64,
            bytes: 0,
            bytes_total,
        },
        progress,
    };
    if let Some(first) = files.first()
        && first.sequence != from
    {
        recovery.mark_file_missing(from);
    }
    for at in 0..files.len() {
        recovery.replay_file(&files, at)?;
    }
    if let Some(error) = recovery.read_error.take() {
        return Err(error);
    }
    recovery.apply_adoptions_until(u64::MAX);
    chains::load_chains(disk, dir, &mut recovery.found.topics)?;
    Ok(recovery.finish(files))
}

/// Returns the value of the compactor's counter that is part of a file's number, if any. The
/// counter must resume above all of them: readers cache open files by number, also after their
/// deletion.
fn counter_of(number: u64) -> Option<u64> {
    let (level, count) = level_and_count(number);
    // At compaction level 0, only adopted segments are numbered by the compactor. The other files
    // have a journal sequence number.
    (level > 0 || is_adopted(number)).then_some(count)
}

/// Builds the topics' state from the checkpoint, before journal replay. A topic is marked as
/// damaged if one of its segment files is not in `present`.
fn restore(
    dir: &Path,
    checkpoint: Option<&Checkpoint>,
    present: &BTreeSet<u64>,
) -> HashMap<TopicId, TopicState> {
    let restored =
        checkpoint.iter().flat_map(|checkpoint| &checkpoint.topics).map(|(id, snapshot)| {
            let stopped = snapshot.damage.as_ref().map(|damage| Damage {
                topic: *id,
                file: dir.join(&damage.file),
                position: damage.position,
                what: damage.what.clone(),
            });
            let mut files = snapshot.extents.iter().map(|extent| extent.file);
            let missing = files.find(|file| !present.contains(file)).map(|file| Damage {
                topic: *id,
                file: file_path(dir, file),
                position: 0,
                what: "the file is missing".to_owned(),
            });
            let damage = stopped.or(missing);
            (*id, TopicState { damage, ..TopicState::restore(snapshot.clone()) })
        });
    restored.collect()
}

struct Recovery<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    /// The current boot id of the machine.
    boot: Option<[u8; 16]>,
    /// Expected log sequence number of the next frame; `None` before the first valid header.
    expected: Option<u64>,
    /// Whether the journal file being replayed has a valid header, which gives a lower bound for
    /// the log sequence numbers of its frames.
    has_valid_header: bool,
    /// Start of an unreadable range of the journal for which recovery has not yet determined the
    /// affected topic.
    hole: Option<JournalPosition>,
    /// The first failed read of a progress file during the replay, which fails the recovery.
    read_error: Option<OpenError>,
    /// Whether the last frame read is the marker of a clean close.
    at_close_marker: bool,
    /// Byte offset at which the valid data of the current file ends.
    end: u64,
    /// For each replayed file, the end of its valid data and whether it ends in an unreadable
    /// range.
    ends: Vec<(u64, bool)>,
    /// Start of the first unreadable range of the journal for which recovery cannot tell which
    /// topics lost frames.
    unattributed_hole: Option<JournalPosition>,
    /// Topics that may have lost frames in an unreadable range of the journal, each with the
    /// position of that range.
    suspects: BTreeMap<TopicId, JournalPosition>,
    /// Checkpointed state of topics that took over segments from another broker, held back until
    /// replay reaches the log sequence number of the takeover. Keyed by that number and the topic
    /// id.
    adopted: BTreeMap<(u64, TopicId), TopicState>,
    found: RecoveredLog,
    replayed: RecoveryProgress,
    progress: &'a mut dyn FnMut(RecoveryProgress),
}

/// A byte position in the journal.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalPosition {
    /// Sequence number of the journal file.
    pub file: u64,
    /// Byte offset in the file.
    pub position: u64,
}

impl Recovery<'_> {
    /// Records that journal file `sequence` is missing, as the start of an unreadable range of the
    /// journal.
    fn mark_file_missing(&mut self, sequence: u64) {
        self.hole.get_or_insert(JournalPosition { file: sequence, position: 0 });
    }

    /// Starts replaying the file at index `at`, and checks that it continues the previous one.
    fn begin_file(&mut self, files: &[ListedJournalFile], at: usize) {
        let ListedJournalFile { sequence, path, header, .. } = &files[at];
        let before = at.checked_sub(1).map(|at| &files[at]);
        self.has_valid_header = header.is_some();
        let start_lsn = header.map_or(0, |header| header.start_lsn);
        self.found.files.insert(*sequence, start_lsn);
        self.apply_adoptions_until(start_lsn);
        let lowest_start =
            files[at..].iter().filter_map(|file| file.header).map(|header| header.start_lsn).min();
        if let Some(before) = before {
            self.detect_power_loss(
                before.header,
                header.map(|header| (header.incarnation, header.boot)),
            );
            if before.sequence.saturating_add(1) != *sequence {
                self.mark_file_missing(before.sequence.saturating_add(1));
            }
        }
        // A newer journal file means that the previous file's marker of a clean shutdown is
        // outdated. That holds even if the newer file is empty, because a power loss may have
        // erased its frames.
        self.at_close_marker = false;
        if header.is_none() {
            tracing::warn!(path = %path.display(), "a journal file's header is damaged");
        } else if self.expected.is_none() && self.hole.is_none() {
            self.expected = Some(start_lsn);
        } else if let (Some(header), Some(expected)) = (header, self.expected)
            && lowest_start == Some(start_lsn)
            && expected < start_lsn
        {
            // All earlier frames were durable when this file was created, so the gap is damage.
            let hole = self.hole.take().unwrap_or(JournalPosition { file: *sequence, position: 0 });
            self.handle_missing_frames(
                start_lsn - expected,
                header.previous,
                header.previous_extras,
                hole,
            );
            self.expected = Some(start_lsn);
        }
    }

    /// Records a possible power loss if the broker that wrote the journal file with header `from`
    /// did not shut down cleanly and the machine may have rebooted since. `to` is the incarnation
    /// and boot id of the next journal file, or of the current process.
    fn detect_power_loss(&mut self, from: Option<FileHeader>, to: Option<(u32, [u8; 16])>) {
        let (Some(from), Some((incarnation, boot))) = (from, to) else { return };
        let same_boot = from.boot == boot && boot != [0; 16];
        if from.incarnation != incarnation && !same_boot && !self.at_close_marker {
            self.mark_tail_lost();
        }
    }

    fn mark_tail_lost(&mut self) {
        self.found.tail_lost = true;
        self.found.topics.values_mut().for_each(|state| state.tail_lost = true);
    }

    fn report(&mut self, bytes: u64) -> Result<(), OpenError> {
        self.ends.push((self.end, self.hole.is_some()));
        self.replayed.files += 1;
        self.replayed.bytes += bytes;
        (self.progress)(self.replayed);
        Ok(())
    }

    fn finish(mut self, mut files: Vec<ListedJournalFile>) -> RecoveredLog {
        for (topic, position) in std::mem::take(&mut self.suspects) {
            self.stop_topic(topic, position, "frames are missing that may have been its last");
        }
        if let Some(last) = files.pop() {
            let boot = self.boot.unwrap_or_default();
            self.detect_power_loss(last.header, Some((u32::MAX, boot)));
            self.found.next_sequence = last.sequence.saturating_add(1);
            let is_intact = last.header.is_some() && self.hole.is_none();
            let tip =
                self.expected.filter(|_| is_intact).map(|lsn| JournalTip { lsn, ..self.found.tip });
            let mark = tip.map(|tip| mark(tip, self.found.tail_lost));
            let unnamed = last.path == journal_new_path(self.dir);
            let before = files.pop().filter(|_| unnamed).zip(self.ends.iter().nth_back(1));
            if let Some((file, (end, damaged))) = before {
                let end = *end;
                let sync_in_place = *damaged;
                self.found.unsynced_files.push(UnsyncedFile {
                    file,
                    end,
                    sync_in_place,
                    mark: None,
                });
            }
            let sync_in_place = mark.is_none() || (self.at_close_marker && !unnamed);
            self.found.unsynced_files.push(UnsyncedFile {
                file: last,
                end: self.end,
                sync_in_place,
                mark,
            });
        }
        self.found.tip.lsn = self.expected.unwrap_or(0);
        for state in self.found.topics.values_mut() {
            state.written_end = state.committed_end;
            state.raise_offset_min();
            if state.committed_end < state.lineage.end() {
                // Damage has destroyed messages that this branch shares with its source. Do not
                // reuse their offsets, because readers would skip the branch's own frames there.
                state.offset_min = state.offset_min.max(state.lineage.end());
            }
            if state.adopted_at() > self.found.tip.lsn {
                state.mark_adopted(self.found.tip.lsn);
                self.found.needs_checkpoint = true;
            }
        }
        self.found
    }
}
