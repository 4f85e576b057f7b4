//! Finds the response streams of a connection whose unread chunks use up their caller's share of
//! memory.
//!
//! An unread stream counts as stalled only while its caller's share is used up. Otherwise it may be
//! a consumer that has paused, and ending it would use up delivery attempts and drop the messages
//! of a `NonReliable` topic.

use crate::shares::Account;
use parking_lot::Mutex;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// The response streams of one connection that have had a chunk charged to their caller.
#[derive(Default)]
pub(crate) struct ResponseStreams(Mutex<Vec<Weak<StreamProgress>>>);

/// How far the client of one stream has read. Unwritten chunks keep this value alive after the
/// stream has ended.
pub(crate) struct StreamProgress {
    /// The account to which the memory of the stream's chunks is charged.
    account: Account,
    unwritten_chunks: AtomicU32,
    /// The number of consecutive watchdog checks that have found the stream stalled.
    stalls: AtomicU32,
}

/// A response chunk that the connection has not written yet. Dropping it records that the stream
/// has made progress.
pub(crate) struct UnwrittenChunk(Arc<StreamProgress>);

impl ResponseStreams {
    /// Watches a stream whose chunks count against `account`.
    pub(crate) fn watch(&self, account: Account) -> Arc<StreamProgress> {
        let stream = Arc::new(StreamProgress {
            account,
            unwritten_chunks: AtomicU32::new(0),
            stalls: AtomicU32::new(0),
        });
        let mut streams = self.0.lock();
        if streams.len() == streams.capacity() {
            streams.retain(|stream| stream.strong_count() > 0);
            // Leave capacity for twice the number of live streams, so that the list is rarely
            // scanned for ended ones.
            let live = streams.len();
            streams.reserve(live);
        }
        streams.push(Arc::downgrade(&stream));
        stream
    }

    /// Records a watchdog check. Returns how many checks in a row, including this one, have found
    /// the same stream stalled.
    pub(crate) fn count_stall(&self) -> u32 {
        let streams: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).collect();
        streams.iter().map(|stream| stream.count_stall()).max().unwrap_or(0)
    }
}

impl StreamProgress {
    pub(crate) fn add_chunk(self: &Arc<Self>) -> UnwrittenChunk {
        self.unwritten_chunks.fetch_add(1, Relaxed);
        UnwrittenChunk(Arc::clone(self))
    }

    fn count_stall(&self) -> u32 {
        if self.unwritten_chunks.load(Relaxed) > 0 && self.account.has_its_share() {
            return self.stalls.fetch_add(1, Relaxed) + 1;
        }
        self.stalls.store(0, Relaxed);
        0
    }
}

impl Drop for UnwrittenChunk {
    fn drop(&mut self) {
        self.0.unwritten_chunks.fetch_sub(1, Relaxed);
        self.0.stalls.store(0, Relaxed);
    }
}
