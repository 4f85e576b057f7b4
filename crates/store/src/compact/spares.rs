//! Journal files that wait to be used: those whose former life is over, and new ones full of zeros.
//!
//! A file system that has only reserved what is written next has to note that it is there now, by a
//! commit of its own journal at each sync (ext4's and XFS's unwritten extents): a sync of 150 KiB took
//! 0.28 ms, and 0.18 where something had been there before. Files that are used again have that
//! everywhere. Until there are any, new ones are filled with zeros, once: when the first publish has
//! waited for a sync.
//!
//! Law: what is in such a file is of no matter; it has its whole length, and is never waited for.

use super::{Compactor, remove};
use crate::disk::aligned::AlignedBuffer;
use crate::disk::{DIRECT_ALIGN, DiskFile};
use crate::format::header::spare_path;
use crate::shared::Shared;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// How long more files wait to be used again than without load, in milliseconds.
const SPARES_MS: u64 = 30_000;
/// Bytes of zeros that are written at once: few, as the syncs of others wait for them.
const PIECE: usize = 128 << 10;

impl Compactor {
    /// Removes files that wait to be used again, once nobody has written for a while.
    pub(super) fn trim_spares(&mut self) {
        let Shared { options, counters, spares, .. } = &*self.shared;
        let (now, written) = (options.clock.tick(), counters.bytes.load(Relaxed));
        if std::mem::replace(&mut self.seen.0, written) != written {
            self.seen.1 = now;
        } else if now >= self.seen.1.after_ms(SPARES_MS) {
            let mut spares = spares.lock();
            let keep = options.spare_files_max.min(spares.len());
            let needless = spares.split_off(keep);
            drop(spares);
            remove(&self.shared, needless);
        }
    }

    /// Keeps a journal file for another life, if there is room for it beside `others`: under load
    /// as many as the journal may have, because what the kernel has of them in memory is used
    /// again with them, and new memory is dear.
    pub(super) fn spare(&self, path: &Path, sequence: u64, others: usize) -> Option<PathBuf> {
        let Shared { disk, options, spares, files, lent, .. } = &*self.shared;
        let most = match options.spare_files_max {
            0 => 0,
            least => least.max(options.journal_files_max.saturating_sub(files.lock().len())),
        };
        // What somebody still reads is not written again.
        if spares.lock().len() + others >= most || lent.lock().contains(&sequence) {
            return None;
        }
        let len = disk.open(path).and_then(|file| file.len());
        let spare = spare_path(&options.dir, sequence);
        let whole = len.is_ok_and(|len| len >= self.shared.tuned.file_bytes_max());
        (whole && disk.rename(path, &spare).is_ok()).then_some(spare)
    }

    /// Fills as many new files with zeros as are kept anyhow, once somebody waits for syncs.
    pub(super) fn prepare_spares(&mut self) {
        let shared = Arc::clone(&self.shared);
        let Shared { disk, options, spares, waits_for_syncs, .. } = &*shared;
        if self.has_zeros || !waits_for_syncs.load(Relaxed) {
            return;
        }
        let ready = spares.lock().clone();
        let wanted = options.spare_files_max.saturating_sub(ready.len());
        // Those that were journal files before have low numbers.
        let names = (0..=u64::MAX).rev().map(|number| spare_path(&options.dir, number));
        for path in names.filter(|path| !ready.contains(path)).take(wanted) {
            let written = disk.create(&path).and_then(|file| self.write_zeros(&*file));
            if let Err(error) = written {
                tracing::debug!(path = %path.display(), %error, "cannot prepare a journal file");
                remove(&shared, vec![path]);
                break;
            }
            spares.lock().push(path);
        }
        // Where it failed, files that are used again will have to do.
        self.has_zeros = true;
    }

    /// Fills a new file with zeros, with rests while others write.
    fn write_zeros(&mut self, file: &dyn DiskFile) -> io::Result<()> {
        let len = self.shared.tuned.file_bytes_max();
        file.preallocate(len)?;
        let mut piece = AlignedBuffer::with_capacity(PIECE);
        piece.push(&[0; PIECE]);
        let zeros = piece.all();
        for at in (0..len).step_by(PIECE) {
            if self.shared.wake.is_closed() {
                return Err(io::Error::other("the store is closing"));
            }
            let left = usize::try_from(len - at).map_or(PIECE, |left| left.min(PIECE));
            let bytes = IoSlice::new(&zeros[..left]);
            if left % DIRECT_ALIGN == 0 {
                file.write_direct_at(at, bytes)?;
            } else {
                file.write_at(at, &mut [bytes])?;
            }
            self.pace.copied(left as u64);
        }
        file.sync_data()
    }
}
