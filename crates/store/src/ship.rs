//! What the journal takes in, cut into files from which another machine can go on.
//!
//! A cut is a journal file of its own: the frames since the last one, under a number of its own and with the log
//! sequence numbers that they have. A directory that has all cuts since a checkpoint opens like one whose journal was
//! written there. What this leaves to others: where cuts go, and when.
//!
//! Law: a frame is cut once, in order, and never changes after that: it is durable here, but for a write buffer. It stays
//! in the journal until somebody says that a store has its cut.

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

/// A journal file that is nowhere yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Log sequence number of its first frame.
    pub begin: u64,
    /// Log sequence number of the first frame that comes after it.
    pub end: u64,
    /// What is in it, by topic.
    pub shares: Vec<Share>,
}

/// What a cut has of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// Which.
    pub topic: TopicId,
    /// Bytes of its frames.
    pub bytes: u64,
    /// Whether those who write to it wait until the cut is safe.
    pub waits: bool,
}

impl Cut {
    /// Who made the cut that begins with these bytes: what was given to [`Cutter::next`]. `None` if it is none.
    pub fn id(begin: &[u8]) -> Option<u128> {
        let header = FileHeader::decode(begin.first_chunk()?)?;
        Some(u128::from_le_bytes(header.boot))
    }
}

/// Cuts the journal of an open store.
pub struct Cutter {
    shared: Arc<Shared>,
    files: Files,
    /// The frame before the next one.
    tip: Tip,
    /// Where the next one is looked for: a journal file, and a byte of it.
    at: (u64, u64),
    /// For whom, and which of the cutters for them.
    whom: Whom,
    turn: u64,
}

/// For whom the journal is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Whom {
    /// A shared store: journal files stay until it has them.
    Store,
    /// A write buffer: it gets frames as soon as they are written, as the store will have them.
    Buffer,
}

impl Drop for Cutter {
    /// Nobody ships any more, so nothing has to stay for that, and nobody has to wait.
    fn drop(&mut self) {
        // Under the lock under which the next one begins, or this would undo what that one holds.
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
    /// Begins with the oldest frame that is not in a sealed file.
    pub(crate) fn new(shared: Arc<Shared>) -> Cutter {
        let files = Files::new(Arc::clone(&shared), Arc::clone(&shared.disk));
        // From now on this one stays, unless it is being sealed already.
        let known = shared.files.lock();
        let (first, lsn) = known.first_key_value().map_or((0, 0), |(file, lsn)| (*file, *lsn));
        shared.shipped_below.store(first, Release);
        let (whom, at) = (Whom::Store, (first, FILE_HEADER_LEN as u64));
        let turn = shared.cutters[whom as usize].fetch_add(1, AcqRel) + 1;
        drop(known);
        let tip = Tip { lsn, ..Tip::default() };
        Cutter { shared, files, tip, at, whom, turn }
    }

    /// Begins with frame `from`, for a write buffer.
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

    /// Says what whoever waits is told, and everybody who comes, until somebody cuts again: that it is fine, or that it
    /// is not.
    pub fn leave(self, is_fine: bool) {
        let outcome = if is_fine { Ok(()) } else { Err(AppendError::Unshipped) };
        self.waiting().leave(&outcome);
    }

    /// Ends, and leaves whoever waits to the next cutter: that one answers them, or refuses them when it is dropped.
    pub fn hand_over(mut self) {
        // Turns count from 1, so this is no longer the cutter whose end means anything.
        self.turn = 0;
    }

    /// Says that all cuts up to this log sequence number are safe elsewhere: what has only such frames may go.
    pub fn shipped(&self, end: u64) {
        let files = self.shared.files.lock();
        let holds = files.iter().rev().find(|(_, first)| **first <= end);
        let below = holds.map_or(0, |(file, _)| *file);
        self.shared.shipped_below.store(below, Release);
    }

    /// How many journal files were sealed so far; with each a base begins later.
    pub fn files_sealed(&self) -> u64 {
        self.shared.counters.files_sealed.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// As [`Store::bytes_journaled`](crate::Store::bytes_journaled).
    pub fn bytes_journaled(&self) -> u64 {
        self.shared.counters.bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Bytes at which a journal file is full.
    pub fn file_bytes_max(&self) -> u64 {
        self.shared.tuned.file_bytes_max()
    }

    /// Says that everything up to this log sequence number can be restored from elsewhere: who has waited for that
    /// is answered.
    pub fn safe(&self, end: u64) {
        self.waiting().safe(end);
        if self.whom == Whom::Store {
            self.shared.waits.buffer.safe(end);
        }
    }

    /// Has `ring` called when somebody waits for that. It must be cheap.
    pub fn when_wanted(&self, ring: impl Fn() + Send + Sync + 'static) {
        self.waiting().tell(Some(Box::new(ring)));
    }

    /// The next cut, as journal file `number`: what is durable by now, up to about `bytes_max`. `None` if nothing new
    /// came. `id` tells it from any other under that name; it stands where a journal file has the running of the machine
    /// that wrote it, and like one that is over.
    ///
    /// # Errors
    /// [`TendError`]: the journal cannot be made durable, or not be read. The next try begins in the same place.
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
            // What was sealed before this began is not in the journal any more.
            self.tip.lsn = self.tip.lsn.max(self.oldest().unwrap_or(end));
            if self.tip.lsn >= end {
                return Ok(None);
            }
            let begun = (self.tip, self.at);
            let error = match self.cut((number, id), bytes_max, end) {
                Ok(cut) => return Ok(Some(cut)),
                Err(error) => {
                    TendError::io("ship what is in", &self.shared.path(self.at.0), &error)
                }
            };
            (self.tip, self.at) = begun;
            // A file that could not wait for the store may also go while it is read.
            if self.oldest().is_some_and(|oldest| oldest <= self.tip.lsn) {
                return Err(error);
            }
        }
    }

    /// Log sequence number of the first frame that the journal still has.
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

    /// The journal file that has the next frame, and the first log sequence number that it has not.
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

    /// Takes over the next frame of a file.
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
            // Void frames, or those of an earlier cut: the file was opened anew.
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
