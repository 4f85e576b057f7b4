//! Background maintenance of the log: seals full journal files, applies retention, compacts the
//! remaining messages, writes checkpoints and deletes files that are no longer needed.
//!
//! Invariant: a file is deleted only after a checkpoint that does not list it is durable.

use crate::error::TendError;
use crate::format::header::file_number;
use crate::journal::room::{keep_reserve, reserve_bytes};
use crate::options::clock::SteadyWall;
use crate::read::Files;
use crate::shared::{Command, Shared};
use danube_core::{Tick, WallMs};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) mod base;
pub(crate) mod checkpoint;
mod decide;
mod inherit;
mod kept;
mod pace;
mod release;
mod rewrite;
mod seal;
mod spares;
mod trim;

use decide::{FileUse, Rules, decide};
use kept::{Kept, finished_in};
use pace::Pace;
pub(crate) use pace::flush;

/// Maximum interval between two retention checks.
const PATIENCE: Duration = Duration::from_secs(30);
/// Maximum number of journal files that one maintenance round processes. Short rounds free disk
/// space sooner.
const ROUND_FILES_MAX: usize = 2;
/// Maximum number of maintenance rounds to skip as backoff after running out of disk space.
const PAUSE_MAX: u32 = 32;

/// The sealed segment files that recovery found; the initial state of the [`Compactor`].
#[derive(Debug, Default)]
pub(crate) struct Sealed {
    /// Maps each segment that is in use to the message bytes it held when it was sealed.
    pub files: BTreeMap<u64, u64>,
    /// Journal files below this sequence number are sealed.
    pub below: u64,
    /// Highest counter value used in the number of any compacted file.
    pub count: u64,
    /// Id of the newest checkpoint, even if only one of the two copies has it.
    pub checkpoint: u64,
    /// Log sequence number from which the journal is replayed.
    pub lsn: u64,
}

/// Runs log maintenance (sealing, retention, compaction, checkpoints) and holds its state.
pub(crate) struct Compactor {
    shared: Arc<Shared>,
    files: Files,
    pace: Pace,
    wall: SteadyWall,
    /// Maps each sealed segment to the message bytes it held when it was sealed.
    sealed: BTreeMap<u64, u64>,
    /// Journal files below this sequence number are sealed.
    sealed_below: u64,
    /// Sealed journal files that await compaction or are still too recent to compact.
    waiting: BTreeSet<u64>,
    /// Highest starting log sequence number of any journal file.
    lsn: u64,
    /// Counter from which the numbers of compacted files are made.
    count: u64,
    /// Id of the most recently attempted checkpoint.
    checkpoint: u64,
    /// Whether the set of segments or topics has changed since the last checkpoint.
    dirty: bool,
    /// Whether the last maintenance round left work for the next one.
    has_more: bool,
    /// The journal's frame count at the last retention check, and the time of that check.
    looked: (u64, Tick),
    /// Size of the newest checkpoint in bytes.
    checkpoint_bytes: u64,
    /// Whether the last maintenance pass ran out of disk space.
    no_room: bool,
    /// Remaining maintenance rounds to skip after running out of disk space.
    pause: u32,
    /// Length of the current backoff in rounds; doubles while the disk stays full.
    next_pause: u32,
    /// The journal's byte count when it was last sampled, and the time at which it last grew.
    seen: (u64, Tick),
    /// Whether zero-filling spare journal files has been attempted. It is done at most once.
    has_zeros: bool,
}

impl Compactor {
    /// Creates the compactor from the sealed segments that recovery found.
    pub(crate) fn new(shared: Arc<Shared>, found: Sealed) -> Compactor {
        let files = Files::new(Arc::clone(&shared), Arc::clone(&shared.disk));
        let pace = Pace::new(Arc::clone(&shared));
        let mut compactor = Compactor {
            checkpoint: shared.counters.checkpoint.load(Relaxed).max(found.checkpoint),
            shared,
            files,
            pace,
            wall: SteadyWall::default(),
            sealed: found.files,
            sealed_below: found.below,
            waiting: BTreeSet::new(),
            lsn: found.lsn,
            count: found.count,
            dirty: false,
            has_more: true,
            looked: (0, Tick(0)),
            checkpoint_bytes: 0,
            no_room: false,
            pause: 0,
            next_pause: 1,
            seen: (0, Tick(0)),
            has_zeros: false,
        };
        let uses = compactor.look(None);
        compactor.waiting = decide(&uses, &compactor.rules()).1;
        compactor.tell();
        compactor
    }

    /// Returns how long the maintenance thread sleeps if nothing wakes it.
    pub(crate) fn patience(shared: &Shared) -> Duration {
        match shared.tuned.sync_interval_ms() {
            0 => PATIENCE,
            ms => PATIENCE.min(Duration::from_millis(ms)),
        }
    }

    /// Runs one bounded round of maintenance, after a wake-up or timeout. Backs off exponentially
    /// while the disk is full.
    pub(crate) fn round(&mut self) -> Result<(), TendError> {
        if self.pause > 0 {
            self.pause -= 1;
            return self.pace.sync_if_due();
        }
        if self.is_quiet() {
            return self.pace.sync_if_due();
        }
        let done = self.pass_over(ROUND_FILES_MAX);
        self.next_pause = if self.no_room { (2 * self.next_pause).min(PAUSE_MAX) } else { 1 };
        self.pause = if self.no_room { self.next_pause } else { 0 };
        done
    }

    /// Returns whether a round can be skipped: no work is pending, nothing was written since the
    /// last retention check, and that check is recent.
    fn is_quiet(&mut self) -> bool {
        let Shared { options, counters, has_deleted, obsolete, .. } = &*self.shared;
        let (frames, now) = (counters.frames.load(Relaxed), options.clock.tick());
        let last = std::mem::replace(&mut self.looked, (frames, now));
        let patience = u64::try_from(PATIENCE.as_millis()).unwrap_or(u64::MAX);
        let is_quiet = last.0 == frames
            && now < last.1.after_ms(patience)
            && !(self.dirty || self.has_more || has_deleted.load(Relaxed))
            && obsolete.lock().is_empty()
            && self.full_files().is_empty();
        if is_quiet {
            self.looked = last;
        }
        is_quiet
    }

    /// Seals all full journal files, without any other maintenance.
    pub(crate) fn seal_all(&mut self) -> Result<(), TendError> {
        self.seal(usize::MAX, self.shared.options.clock.wall())
    }

    /// Runs all maintenance that is due.
    pub(crate) fn pass(&mut self) -> Result<(), TendError> {
        self.pass_over(usize::MAX)
    }

    /// Runs the maintenance that is due, on at most `files_max` journal files.
    fn pass_over(&mut self, files_max: usize) -> Result<(), TendError> {
        self.no_room = false;
        let done = self.work(files_max);
        if done.is_err() {
            self.shared.counters.tend_failures.fetch_add(1, Relaxed);
        }
        if self.no_room || self.shared.disk_full.load(Relaxed) {
            // Delete the spare files, because pending writes need their space.
            let spares = std::mem::take(&mut *self.shared.spares.lock());
            remove(&self.shared, spares);
        } else {
            keep_reserve(&self.shared);
            let Shared { disk, options, .. } = &*self.shared;
            checkpoint::keep_reserve(&**disk, &options.dir, self.checkpoint_bytes);
        }
        self.trim_spares();
        if done.is_ok() && !self.no_room {
            self.prepare_spares();
        }
        self.leave_newest();
        self.tell();
        done
    }

    fn work(&mut self, files_max: usize) -> Result<(), TendError> {
        self.pace.sync_if_due()?;
        let obsolete = std::mem::take(&mut *self.shared.obsolete.lock());
        remove(&self.shared, obsolete);
        let clock = &self.shared.options.clock;
        let now = self.wall.now(clock.wall(), clock.tick());
        // Stays set if this pass fails early.
        self.has_more = true;
        self.seal(files_max, now)?;
        self.dirty |= self.shared.has_deleted.swap(false, Relaxed);
        let uses = self.look(Some(now));
        let (groups, waiting) = decide(&uses, &self.rules());
        self.waiting = waiting;
        if self.dirty && !groups.is_empty() {
            // Checkpoint first: the files that it frees may provide the space that compaction
            // needs.
            self.checkpoint()?;
        }
        let has_more = groups.len() > files_max || !self.full_files().is_empty();
        if has_more {
            self.shared.wake.set();
        }
        let mut rewritten = Ok(());
        for group in groups.iter().take(files_max) {
            let outcome = self.rewrite(group, now);
            // If the disk is full, try the next group, which may need less space.
            if !self.no_room {
                outcome?;
            } else if outcome.is_err() {
                rewritten = outcome;
            }
        }
        if self.dirty {
            self.checkpoint()?;
        }
        self.has_more = has_more || rewritten.is_err();
        rewritten
    }

    fn rules(&self) -> Rules {
        let Shared { options, disk_full, .. } = &*self.shared;
        let is_full = disk_full.load(Relaxed) || self.next_pause > 1;
        // On a full disk, compact recent files too instead of waiting for more acks.
        let keep = if is_full { 0 } else { options.journal_files_keep as u64 };
        Rules {
            keep_from: self.sealed_below.saturating_sub(keep),
            large_frame: options.large_frame_bytes_min,
            group_max: options.compacted_bytes_max,
            is_full,
        }
    }

    /// Returns the usage of each sealed segment. If `now` is given, first drops the extents that
    /// retention no longer keeps at that time.
    fn look(&mut self, now: Option<WallMs>) -> Vec<FileUse> {
        let known = self.sealed.iter();
        let known = known.map(|(file, written)| {
            (*file, FileUse { file: *file, written: *written, ..FileUse::default() })
        });
        let mut uses: BTreeMap<u64, FileUse> = known.collect();
        for topic in self.shared.each_topic() {
            let mut state = topic.state.lock();
            let is_damaged = state.damage.is_some();
            let damaged = state.damage.as_ref().and_then(|damage| file_number(&damage.file));
            if let Some(file) = damaged.and_then(|file| uses.get_mut(&file)) {
                file.stays = true;
            }
            if state.extents.is_empty() {
                continue;
            }
            let kept = now.map(|now| Kept::of(&state, now));
            if let Some(kept) = &kept {
                let before = state.extents.len();
                state.extents.retain(|extent| !kept.lets_go(extent));
                self.dirty |= state.extents.len() < before;
            }
            for extent in &state.extents {
                let Some(file) = uses.get_mut(&extent.file) else { continue };
                let is_sparse = kept.as_ref().is_some_and(|kept| kept.is_sparse(extent));
                file.live += if is_sparse { 0 } else { extent.bytes };
                file.frames += u64::from(extent.frames);
                file.extents += 1;
                file.is_bare |= extent.entries == 0;
                file.stays |= is_damaged;
            }
        }
        uses.into_values().collect()
    }

    /// On a full disk, rolls the journal if most messages in the active file are acknowledged, so
    /// that the file can be reclaimed.
    fn leave_newest(&self) {
        let newest = self.shared.files.lock().last_key_value().map(|(sequence, _)| *sequence);
        let Some(newest) = newest.filter(|_| self.shared.disk_full.load(Relaxed)) else { return };
        let each = self.shared.each_topic();
        let sums = each.iter().map(|topic| finished_in(topic, newest));
        let (all, gone) = sums.fold((0, 0), |(all, gone), it| (all + it.0, gone + it.1));
        if gone > reserve_bytes(&self.shared.options) && gone >= all / 2 {
            let _ = self.shared.commands.push_always(Command::Roll);
        }
    }

    /// Publishes the segment counts to the statistics counters.
    fn tell(&self) {
        let counters = &self.shared.counters;
        let waiting = self.waiting.iter().filter(|file| self.sealed.contains_key(file)).count();
        counters.waiting.store(waiting as u64, Relaxed);
        counters.segments.store((self.sealed.len() - waiting) as u64, Relaxed);
    }
}

/// Deletes files. A file that cannot be deleted is queued for a retry.
fn remove(shared: &Shared, paths: Vec<PathBuf>) {
    for path in paths {
        match shared.disk.remove(&path) {
            Ok(()) => drop(shared.counters.files_removed.fetch_add(1, Relaxed)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "failed to delete an obsolete log file; will retry");
                shared.obsolete.lock().push(path);
            }
        }
    }
}
