//! Reads the journal as WAL chunks for upload to the object store or the write buffer.
//!
//! A chunk is a self-contained journal file with the frames since the previous chunk, under their
//! original log sequence numbers. A checkpoint plus all later chunks can be opened as a log. The
//! caller decides where and when to upload.
//!
//! Invariant: each frame is read once, in order, and does not change afterwards. Frames for the
//! object store are synced locally first, and their journal files are held until the upload is
//! confirmed.

use crate::compact::flush;
use crate::error::{AppendError, TendError};
use crate::format::frame::{FrameKind, Tip};
use crate::format::header::{FILE_HEADER_LEN, FORMAT_VERSION, FileHeader};
use crate::read::Files;
use crate::segment::scan::{Scan, Seen};
use crate::shared::Shared;
use crate::shared::waiting::Waiting;
use danube_core::TopicId;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};

pub(crate) mod rebuild;

/// A run of journal frames, encoded as a self-contained journal file for upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    pub bytes: Vec<u8>,
    /// Log sequence number of the first frame.
    pub begin: u64,
    /// Log sequence number one past the last frame.
    pub end: u64,
    /// The size of the chunk's frames, by topic.
    pub shares: Vec<Share>,
}

/// One topic's part of a WAL chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    pub topic: TopicId,
    /// Total size of the topic's frames in the chunk, in bytes.
    pub bytes: u64,
    /// Whether the topic's producers are waiting for the chunk to reach the object store.
    pub waits: bool,
}

impl Cut {
    /// Returns the id that was passed to [`WalReader::next_chunk`], given the first bytes of a
    /// chunk. Returns `None` if they are not a valid header.
    pub fn id(begin: &[u8]) -> Option<u128> {
        let header = FileHeader::decode(begin.first_chunk()?)?;
        Some(u128::from_le_bytes(header.boot))
    }
}

/// Reads the journal of an open log as consecutive [`WalChunk`]s, and completes the writes that
/// wait for their upload.
pub struct Cutter {
    shared: Arc<Shared>,
    files: Files,
    /// The journal position after the last frame read.
    tip: Tip,
    /// Where to look for the next frame: journal file and byte offset.
    at: (u64, u64),
    /// The destination of the chunks. `generation` tells whether this is its newest reader.
    whom: Whom,
    turn: u64,
}

/// The remote destination that a [`WalReader`] reads for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Whom {
    /// The object store. Journal files are held until it has their frames.
    Store,
    /// The write buffer. It receives frames as soon as they are written, without waiting for a
    /// local sync.
    Buffer,
}

impl Drop for Cutter {
    /// Releases the held journal files and fails the writes that wait for an upload, unless a newer
    /// reader has taken over.
    fn drop(&mut self) {
        // Hold the lock that a new reader takes, so that this cannot release that reader's files.
        let files = self.shared.files.lock();
        if self.shared.cutters[self.whom as usize].load(Acquire) != self.turn {
            return;
        }
        if self.whom == Whom::Store {
            self.shared.shipped_below.store(u64::MAX, Release);
        }
        drop(files);
        self.waiting().tell(None);
        self.waiting().give_up();
        self.shared.wake.set();
    }
}

impl Cutter {
    /// Creates a reader for the object store that starts at the oldest unsealed frame.
    pub(crate) fn new(shared: Arc<Shared>) -> Cutter {
        let files = Files::new(Arc::clone(&shared), Arc::clone(&shared.disk));
        // Hold this file from now on, unless it is already being sealed.
        let known = shared.files.lock();
        let (first, lsn) = known.first_key_value().map_or((0, 0), |(file, lsn)| (*file, *lsn));
        shared.shipped_below.store(first, Release);
        let (whom, at) = (Whom::Store, (first, FILE_HEADER_LEN as u64));
        let turn = shared.cutters[whom as usize].fetch_add(1, AcqRel) + 1;
        drop(known);
        let tip = Tip { lsn, ..Tip::default() };
        Cutter { shared, files, tip, at, whom, turn }
    }

    /// Creates a reader for the write buffer that starts at log sequence number `from`.
    pub(crate) fn buffering(shared: Arc<Shared>, from: u64) -> Cutter {
        let files = Files::new(Arc::clone(&shared), Arc::clone(&shared.disk));
        let (whom, at) = (Whom::Buffer, (u64::MAX, 0));
        let turn = shared.cutters[whom as usize].fetch_add(1, AcqRel) + 1;
        shared.waits.buffer.resume();
        Cutter { shared, files, tip: Tip { lsn: from, ..Tip::default() }, at, whom, turn }
    }

    fn waiting(&self) -> &Waiting {
        match self.whom {
            Whom::Store => &self.shared.waits.store,
            Whom::Buffer => &self.shared.waits.buffer,
        }
    }

    /// Stops reading and completes all pending and future writes that wait for this destination:
    /// with success if `succeed` is set, otherwise with an error. A new write buffer reader makes
    /// them wait again.
    pub fn leave(self, is_fine: bool) {
        let outcome = if is_fine { Ok(()) } else { Err(AppendError::Unshipped) };
        self.waiting().leave(&outcome);
    }

    /// Stops reading and leaves the waiting writes to the next reader, which completes them, or
    /// fails them when it is dropped.
    pub fn hand_over(mut self) {
        // Generations start at 1, so `drop` treats this reader as superseded.
        self.turn = 0;
    }

    /// Records that all frames below log sequence number `end` are uploaded, so that their journal
    /// files may be sealed.
    pub fn shipped(&self, end: u64) {
        let files = self.shared.files.lock();
        let holds = files.iter().rev().find(|(_, first)| **first <= end);
        let below = holds.map_or(0, |(file, _)| *file);
        self.shared.shipped_below.store(below, Release);
    }

    /// Returns the number of journal files sealed so far. Each one advances the journal position of
    /// the next snapshot.
    pub fn files_sealed(&self) -> u64 {
        self.shared.counters.files_sealed.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the bytes written to the journal since the log was opened.
    pub fn bytes_journaled(&self) -> u64 {
        self.shared.counters.bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the size in bytes at which a journal file is full.
    pub fn file_bytes_max(&self) -> u64 {
        self.shared.tuned.file_bytes_max()
    }

    /// Records that all frames below log sequence number `end` can be restored from remote storage,
    /// and acknowledges the writes that waited for that.
    pub fn safe(&self, end: u64) {
        self.waiting().safe(end);
        if self.whom == Whom::Store {
            self.shared.waits.buffer.safe(end);
        }
    }

    /// Registers `notify` to be called whenever a write starts waiting for an upload. It must be
    /// cheap.
    pub fn when_wanted(&self, ring: impl Fn() + Send + Sync + 'static) {
        self.waiting().tell(Some(Box::new(ring)));
    }

    /// Returns the next chunk, of about `bytes_max` at most, encoded as journal file `number`.
    /// Returns `None` if there are no new frames. For the object store, syncs the journal first.
    ///
    /// `id` distinguishes the chunk from any other with the same number. It is stored in the
    /// header's boot id field, so recovery treats the chunk as written before a reboot.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if the journal cannot be synced or read. A retry starts at the
    /// same position.
    pub fn next(
        &mut self,
        number: u64,
        id: u128,
        bytes_max: usize,
    ) -> Result<Option<Cut>, TendError> {
        let end = match self.whom {
            Whom::Store => flush(&self.shared)?,
            Whom::Buffer => self.shared.settled.load(Acquire),
        };
        loop {
            // Skip frames whose files have been sealed and have left the journal.
            self.tip.lsn = self.tip.lsn.max(self.oldest().unwrap_or(end));
            if self.tip.lsn >= end {
                return Ok(None);
            }
            let begun = (self.tip, self.at);
            let error = match self.cut((number, id), bytes_max, end) {
                Ok(cut) => return Ok(Some(cut)),
                Err(error) => {
                    TendError::io("read a WAL chunk from", &self.shared.path(self.at.0), &error)
                }
            };
            (self.tip, self.at) = begun;
            // Retry only if the file was sealed during the read because it could not be held any
            // longer.
            if self.oldest().is_some_and(|oldest| oldest <= self.tip.lsn) {
                return Err(error);
            }
        }
    }

    /// Returns the first log sequence number that is still in the journal.
    fn oldest(&self) -> Option<u64> {
        self.shared.files.lock().first_key_value().map(|(_, lsn)| *lsn)
    }

    fn cut(&mut self, (number, id): (u64, u128), bytes_max: usize, end: u64) -> io::Result<Cut> {
        let header = FileHeader {
            version: FORMAT_VERSION,
            sequence: number,
            incarnation: self.shared.options.incarnation.0,
            start_lsn: self.tip.lsn,
            checkpoint: 0,
            previous: self.tip.topic,
            previous_extras: self.tip.extras,
            boot: id.to_le_bytes(),
        };
        let mut bytes = header.encode().to_vec();
        let mut by_topic = HashMap::new();
        while self.tip.lsn < end && bytes.len() < bytes_max {
            let (file, until) = self.file(end);
            let mut scan = Scan::new(self.files.get(file)?, file)?;
            scan.accept(self.tip.lsn..until);
            if self.at.0 != file {
                self.at = (file, FILE_HEADER_LEN as u64);
            }
            while self.tip.lsn < until && bytes.len() < bytes_max {
                let begin = bytes.len();
                self.frame(&mut scan, number, &mut bytes)?;
                *by_topic.entry(TopicId(self.tip.topic)).or_default() +=
                    (bytes.len() - begin) as u64;
            }
        }
        let shares = self.shares(by_topic);
        Ok(Cut { bytes, begin: header.start_lsn, end: self.tip.lsn, shares })
    }

    fn shares(&self, by_topic: HashMap<TopicId, u64>) -> Vec<Share> {
        let known = self.shared.topics.read();
        let waits = |topic: &TopicId| known.get(topic).is_some_and(|it| it.waits());
        let shares = by_topic.into_iter().filter(|(_, bytes)| *bytes > 0);
        shares.map(|(topic, bytes)| Share { topic, bytes, waits: waits(&topic) }).collect()
    }

    /// Returns the journal file that holds the next frame, and the log sequence number at which to
    /// stop reading it.
    fn file(&self, end: u64) -> (u64, u64) {
        let files = self.shared.files.lock();
        let mut until = end;
        for (file, first) in files.iter().rev() {
            if *first <= self.tip.lsn {
                return (*file, until);
            }
            until = until.min(*first);
        }
        (self.at.0, until)
    }

    /// Copies the next frame from `scan` to `bytes`, re-encoding its header for file `number`.
    fn frame(&mut self, scan: &mut Scan, number: u64, bytes: &mut Vec<u8>) -> io::Result<()> {
        let missing = |what: &str, lsn: u64| io::Error::other(format!("frame {lsn} {what}"));
        let wanted = self.tip.lsn;
        match scan.see(self.at.1)? {
            Seen::Frame(mut header, payload) => {
                self.at.1 += header.frame_len();
                if header.kind == FrameKind::Mark {
                    return Ok(());
                }
                if header.lsn != wanted {
                    return Err(missing("is missing", wanted));
                }
                header.unsynced = 0;
                bytes.extend(header.encode(number));
                bytes.extend(payload);
                self.tip = Tip { lsn: wanted + 1, topic: header.topic, extras: header.extras };
                Ok(())
            }
            Seen::BadPayload(header) => Err(missing("is damaged", header.lsn)),
            // Skip invalid frames, and frames of earlier chunks if the file is read from its start.
            Seen::Unreadable | Seen::End => match scan.next_frame(self.at.1 + 1)? {
                Some(at) => {
                    self.at.1 = at;
                    Ok(())
                }
                None => Err(missing("is missing", wanted)),
            },
        }
    }
}
