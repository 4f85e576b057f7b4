//! Tells a torn write at the end of the journal from damage to durable data.
//!
//! Only the last file can be torn, because a file is named only after the earlier ones are durable.
//! Without a reboot the kernel keeps every completed write, so only the very end can be torn. After
//! a power loss any unsynced page may be missing while later ones survive. Each frame records what
//! was durable when it was written: a hole below that point is damage, and a hole above it is the
//! end of the journal.

use crate::format::frame::FrameKind;
use crate::segment::scan::FrameScanner;
use danube_core::TopicId;
use std::collections::BTreeMap;
use std::io;

/// Summary of the valid frames that follow an unreadable range of the journal.
#[derive(Debug, Default)]
pub(crate) struct FramesAfterHole {
    /// The highest log sequence number below which, according to these frames, everything was
    /// durable.
    pub durable_lsn: u64,
    /// Number of frames, not counting the marker of a clean close.
    pub frames: u64,
    /// Per topic, one past the highest offset that these frames may have acknowledged. Frames that
    /// waited for an fsync are excluded: had it completed, there would be no hole before them.
    pub acked_ends: BTreeMap<TopicId, u64>,
}

impl FramesAfterHole {
    /// Scans the frames that `scan` accepts from byte offset `position` on.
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

    /// Returns whether a hole at frame `lsn` is a torn write rather than damage. `same_boot` says
    /// that the machine has not rebooted since the file was written.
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
        for (following, on, lost) in table {
            assert_eq!(
                (following.is_torn(5, true), following.is_torn(5, false)),
                (on, lost),
                "{following:?}"
            );
        }
    }
}
