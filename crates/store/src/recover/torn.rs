//! Distinguishes a torn write at the end of the journal from corruption of durable data.
//!
//! Only the last file can be torn, because a file gets its final name only after the earlier ones
//! are durable. Without a reboot the kernel keeps every completed write, so only the very end can
//! be torn. After a power loss any unsynced page may be missing while later ones survive. Each
//! frame records what was durable when it was written: an unreadable range (a hole) below that
//! point is corruption, and one above it is the end of the journal.

use crate::format::frame::FrameKind;
use crate::segment::scan::FrameScanner;
use danube_core::TopicId;
use std::collections::BTreeMap;
use std::io;

/// Summary of the valid frames that follow an unreadable range of the journal.
#[derive(Debug, Default)]
pub(crate) struct FramesAfterHole {
    /// Log sequence number below which the journal was already durable, according to the headers of
    /// the frames after the unreadable range.
    pub durable_lsn: u64,
    /// Number of valid frames after the unreadable range, not counting the marker of a clean close.
    pub frames: u64,
    /// For each topic, one past the highest offset in the frames after the unreadable range that
    /// may have been acknowledged to a client. Frames that required an fsync are excluded: the
    /// unreadable range shows that the fsync never completed.
    pub acked_ends: BTreeMap<TopicId, u64>,
}

impl FramesAfterHole {
    /// Summarizes the valid frames that `scan` finds from byte offset `position` to the end of the
    /// file.
    pub(crate) fn scan(scan: &mut FrameScanner, mut position: u64) -> io::Result<FramesAfterHole> {
        let mut following = FramesAfterHole::default();
        while let Some(next) = scan.next_frame(position)? {
            let Some(header) = scan.header(next)? else { break };
            following.frames += u64::from(header.kind != FrameKind::Mark);
            following.durable_lsn = following.durable_lsn.max(header.durable_below());
            if header.kind == FrameKind::Messages && !header.synced_mode {
                let end = following.acked_ends.entry(TopicId(header.topic)).or_default();
                *end = (*end).max(header.first.saturating_add(u64::from(header.count)));
            }
            position = next + header.frame_len();
        }
        Ok(following)
    }

    /// Returns whether an unreadable range that starts at log sequence number `lsn` is a torn write
    /// rather than corruption. `same_boot` says that the machine has not rebooted since the file
    /// was written.
    pub(crate) fn is_torn(&self, lsn: u64, same_boot: bool) -> bool {
        self.frames == 0 || (!same_boot && self.durable_lsn <= lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hole_is_torn_only_if_no_later_frame_proves_it_was_durable() {
        let following = |frames, durable_lsn| FramesAfterHole {
            frames,
            durable_lsn,
            ..FramesAfterHole::default()
        };
        // Columns: frames after the hole, torn without a reboot, torn after a reboot.
        let table = [
            (following(0, 0), true, true),
            (following(0, 6), true, true),
            (following(1, 5), false, true),
            (following(1, 6), false, false),
        ];
        for (following, torn_same_boot, torn_after_reboot) in table {
            assert_eq!(
                (following.is_torn(5, true), following.is_torn(5, false)),
                (torn_same_boot, torn_after_reboot),
                "{following:?}"
            );
        }
    }
}
