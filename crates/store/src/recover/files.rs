//! Replays one journal file from its first frame to its end. Everything after a torn write is
//! discarded. For other unreadable ranges, the header of the next valid frame tells which topic
//! lost data.

use super::{JournalPosition, Recovery, TornWrite};
use crate::error::OpenError;
use crate::format::frame::FrameKind;
use crate::format::header::FILE_HEADER_LEN;
use crate::recover::listing::ListedJournalFile;
use crate::recover::torn::FramesAfterHole;
use crate::segment::scan::{FrameScanner, ScanResult};

impl Recovery<'_> {
    /// Replays the journal file at index `at` of `files`.
    pub(super) fn replay_file(
        &mut self,
        files: &[ListedJournalFile],
        at: usize,
    ) -> Result<(), OpenError> {
        let ListedJournalFile { sequence, path, header, .. } = &files[at];
        let fail = |error| OpenError::io("read", path, &error);
        let file = self.disk.open(path).map_err(fail)?;
        let mut scan = FrameScanner::new(file, *sequence).map_err(fail)?;
        // Frames at or after the first log sequence number of a later file are invalid.
        let later = files[at + 1..].iter().filter_map(|file| file.header);
        let end_lsn = later.map(|header| header.start_lsn).min();
        let last = at + 1 == files.len();
        self.begin_file(files, at);

        let mut position = FILE_HEADER_LEN as u64;
        self.end = position;
        loop {
            self.end = position;
            let from = self.expected.filter(|_| self.has_valid_header).unwrap_or(0);
            scan.accept(from..end_lsn.unwrap_or(u64::MAX));
            if let (Some(expected), Some(end)) = (self.expected, end_lsn)
                && expected >= end
            {
                scan.accept(expected..expected.saturating_add(1));
                let mark = scan.header(position).map_err(fail)?;
                if let Some(mark) = mark.filter(|header| header.kind == FrameKind::Mark) {
                    self.replay_frame(JournalPosition { file: *sequence, position }, &mark, &[]);
                }
                break;
            }
            let location = JournalPosition { file: *sequence, position };
            match scan.read_frame(position).map_err(fail)? {
                ScanResult::Frame(header, payload) => {
                    self.replay_frame(location, &header, payload);
                    position += header.frame_len();
                }
                ScanResult::BadPayload(header) => {
                    if self.is_torn(files, at, location)? {
                        return self.report(scan.len());
                    }
                    self.check_continuity(location, &header);
                    self.lose_progress(location, header.extras);
                    self.handle_corrupt_payload(location, &header);
                    position += header.frame_len();
                }
                ScanResult::Unreadable => {
                    let is_blank = scan.is_blank(position).map_err(fail)?;
                    match scan.next_frame(position).map_err(fail)? {
                        None if last && is_blank => break,
                        // The check after the loop detects missing frames.
                        None if !last => break,
                        _ if self.is_torn(files, at, location)? => {
                            return self.report(scan.len());
                        }
                        None => break,
                        Some(next) => {
                            self.hole.get_or_insert(location);
                            position = next;
                        }
                    }
                }
                ScanResult::End => break,
            }
        }
        let lacks_frames = match self.expected {
            Some(expected) => end_lsn > Some(expected),
            None => !self.has_valid_header && end_lsn > Some(0),
        };
        if !last && lacks_frames {
            self.hole.get_or_insert(JournalPosition { file: *sequence, position });
        }
        if last && header.is_none() && position == FILE_HEADER_LEN as u64 {
            // A journal file is named only after its header is durable, so this is damage, not a
            // torn write.
            self.suspect_all_topics(JournalPosition { file: *sequence, position: 0 });
        }
        self.report(scan.len())
    }

    /// Returns whether the unreadable data at `location` is a torn write at the end of the journal.
    /// If so, records it and makes sure that offsets acknowledged after it are not reused.
    fn is_torn(
        &mut self,
        files: &[ListedJournalFile],
        at: usize,
        location: JournalPosition,
    ) -> Result<bool, OpenError> {
        let ListedJournalFile { sequence, path, header, len } = &files[at];
        let Some(lsn) = self.expected.filter(|_| self.hole.is_none()) else { return Ok(false) };
        let (Some(header), true) = (header, at + 1 == files.len()) else { return Ok(false) };
        let following = self.disk.open(path).and_then(|file| {
            let mut scan = FrameScanner::new(file, *sequence)?;
            scan.accept(lsn.saturating_add(1)..u64::MAX);
            FramesAfterHole::scan(&mut scan, location.position + 1)
        });
        let following = following.map_err(|error| OpenError::io("read", path, &error))?;
        if !following.is_torn(lsn, self.boot == Some(header.boot)) {
            return Ok(false);
        }
        let path = path.display();
        let position = location.position;
        let frames = following.frames;
        let bytes = len - position;
        tracing::warn!(
            %path,
            position,
            bytes,
            frames,
            "discarded a torn write at the end of the journal; it was never guaranteed durable"
        );
        self.found.torn = Some(TornWrite { path: files[at].path.clone(), position, bytes });
        for (topic, end) in &following.acked_ends {
            let state = self.found.topics.entry(*topic).or_default();
            state.offset_min = state.offset_min.max(*end);
        }
        self.found.torn_ends = following.acked_ends;
        Ok(true)
    }
}
