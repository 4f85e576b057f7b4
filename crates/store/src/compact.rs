//! The work behind the scenes: full journal files are sealed, what retention does not keep goes, what
//! stays is compacted, a checkpoint says so, and files that it makes needless are given back.
//!
//! Law: a file goes only once a durable checkpoint does without it.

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

/// Longest time between two looks at what has become old.
const PATIENCE: Duration = Duration::from_secs(30);
/// Journal files that one round of the background takes at most, so that what is done is given back
/// soon.
const ROUND_FILES_MAX: usize = 2;
/// Most rounds that are left out where there was no room.
const PAUSE_MAX: u32 = 32;

/// Sealed files, as recovery finds them.
#[derive(Debug, Default)]
pub(crate) struct Sealed {
    /// Those that are needed, each with the bytes of messages that it had when it was sealed.
    pub files: BTreeMap<u64, u64>,
    /// Journal files below this are sealed.
    pub below: u64,
    /// The highest count in the number of any compacted file.
    pub count: u64,
    /// Number of the newest checkpoint, even if one copy lacks it.
    pub checkpoint: u64,
    /// Log sequence number from which on the journal counts.
    pub lsn: u64,
}

/// State of the background work.
pub(crate) struct Compactor {
    shared: Arc<Shared>,
    files: Files,
    pace: Pace,
    wall: SteadyWall,
    /// Sealed files, each with the bytes of messages that it had then.
    sealed: BTreeMap<u64, u64>,
    /// Journal files below this are sealed.
    sealed_below: u64,
    /// Sealed journal files that are to be compacted, or are too new for that.
    waiting: BTreeSet<u64>,
    /// The highest log sequence number that any journal file began with.
    lsn: u64,
    /// Compacted files so far, in the count that their numbers have.
    count: u64,
    /// Number of the latest attempt at a checkpoint.
    checkpoint: u64,
    /// Whether something changed that no checkpoint has.
    dirty: bool,
    /// Whether the last round left something for the next one.
    has_more: bool,
    /// Frames that there were when topics were last looked at, and when that was.
    looked: (u64, Tick),
    /// Bytes of the newest checkpoint.
    checkpoint_bytes: u64,
    /// Whether the last pass failed for want of room.
    no_room: bool,
    /// Rounds in which nothing is tried because of that.
    pause: u32,
    /// How long the next such pause will be.
    next_pause: u32,
    /// Bytes that the journal had got when that was looked at, and when there were more last.
    seen: (u64, Tick),
    /// Whether new files have been filled with zeros, or cannot be.
    has_zeros: bool,
}

impl Compactor {
    /// Goes on after recovery, which found these sealed files.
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

    /// How long the background thread waits when nothing rings.
    pub(crate) fn patience(shared: &Shared) -> Duration {
        match shared.tuned.sync_interval_ms() {
            0 => PATIENCE,
            ms => PATIENCE.min(Duration::from_millis(ms)),
        }
    }

    /// Does what is due, as often as something rings or patience ends. Where there was no room, it
    /// is tried less and less often.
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

    /// Whether nothing can be due: nobody has written since the last look, which was a moment ago.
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

    /// Seals all full journal files, and does nothing else.
    pub(crate) fn seal_all(&mut self) -> Result<(), TendError> {
        self.seal(usize::MAX, self.shared.options.clock.wall())
    }

    /// Does all that is due.
    pub(crate) fn pass(&mut self) -> Result<(), TendError> {
        self.pass_over(usize::MAX)
    }

    /// Does what is due, with so many journal files at most.
    fn pass_over(&mut self, files_max: usize) -> Result<(), TendError> {
        self.no_room = false;
        let done = self.work(files_max);
        if done.is_err() {
            self.shared.counters.tend_failures.fetch_add(1, Relaxed);
        }
        if self.no_room || self.shared.disk_full.load(Relaxed) {
            // What waits to be used again is better used for what has to be written now.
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
        // Until it is known that there is none.
        self.has_more = true;
        self.seal(files_max, now)?;
        self.dirty |= self.shared.has_deleted.swap(false, Relaxed);
        let uses = self.look(Some(now));
        let (groups, waiting) = decide(&uses, &self.rules());
        self.waiting = waiting;
        if self.dirty && !groups.is_empty() {
            // What is given back first may be what compaction needs.
            self.checkpoint()?;
        }
        let has_more = groups.len() > files_max || !self.full_files().is_empty();
        if has_more {
            self.shared.wake.set();
        }
        let mut rewritten = Ok(());
        for group in groups.iter().take(files_max) {
            let outcome = self.rewrite(group, now);
            // Another one may need less room.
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
        // A full disk cannot wait for more to be finished.
        let keep = if is_full { 0 } else { options.journal_files_keep as u64 };
        Rules {
            keep_from: self.sealed_below.saturating_sub(keep),
            large_frame: options.large_frame_bytes_min,
            group_max: options.compacted_bytes_max,
            is_full,
        }
    }

    /// How much of each sealed file is of use, once what topics do not keep at time `now` has gone.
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

    /// On a full disk, sees to it that the newest file can go too, if most of it is finished.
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

    /// Says how many files there are.
    fn tell(&self) {
        let counters = &self.shared.counters;
        let waiting = self.waiting.iter().filter(|file| self.sealed.contains_key(file)).count();
        counters.waiting.store(waiting as u64, Relaxed);
        counters.segments.store((self.sealed.len() - waiting) as u64, Relaxed);
    }
}

/// Removes files; what cannot be removed is tried again.
fn remove(shared: &Shared, paths: Vec<PathBuf>) {
    for path in paths {
        match shared.disk.remove(&path) {
            Ok(()) => drop(shared.counters.files_removed.fetch_add(1, Relaxed)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot remove a file nobody needs");
                shared.obsolete.lock().push(path);
            }
        }
    }
}
