//! Keeps the many readers that follow a topic from crowding out the broker's other work, and their
//! own caller's other requests.
//!
//! One publish wakes all readers of its topic, and each copies and encodes the messages. They
//! therefore take turns with everything else that is ready to run. Pages that event streams have
//! not sent yet use at most half of the caller's share of memory.

use super::Account;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many KiB of messages one caller's readers handle before other tasks get to run.
const ROUND_KIB: u32 = 512;
/// What a read counts as at least, in KiB.
const READ_KIB_MIN: u32 = 8;

/// The limits on the readers of one caller.
#[derive(Debug)]
pub(super) struct FollowerLimits {
    round: Semaphore,
    /// One permit for each KiB of unsent pages.
    pages: Arc<Semaphore>,
    pages_kib: u32,
}

impl FollowerLimits {
    pub(super) fn new(share: u64) -> FollowerLimits {
        let pages_kib = kib(share / 2).max(1);
        FollowerLimits {
            round: Semaphore::new(ROUND_KIB as usize),
            pages: Arc::new(Semaphore::new(pages_kib as usize)),
            pages_kib,
        }
    }
}

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

/// A part of the memory that a caller's event streams may use. Dropping it gives that back.
#[derive(Debug)]
pub(crate) struct PageRoom(OwnedSemaphorePermit);

impl PageRoom {
    pub(crate) fn shrink_to(&mut self, len: usize) {
        let surplus = self.0.num_permits().saturating_sub(kib(len as u64) as usize);
        drop(self.0.split(surplus));
    }
}

impl Account {
    /// Waits for the turn of a reader that is about to handle `len` bytes of messages. Between two
    /// rounds of readers, the runtime polls its sockets and runs all other tasks that are ready.
    pub(crate) async fn pace(&self, len: usize) {
        let cost = kib(len as u64).clamp(READ_KIB_MIN, ROUND_KIB);
        let _turn = self.follower_limits().round.acquire_many(cost).await;
        tokio::task::yield_now().await;
    }

    /// Waits until a page of `len` bytes fits among the unsent pages of this caller's streams. A
    /// larger page than they may have together takes all of that room.
    pub(crate) async fn wait_for_page_room(&self, len: usize) -> PageRoom {
        let limits = self.follower_limits();
        let cost = kib(len as u64).min(limits.pages_kib);
        let permit = Arc::clone(&limits.pages).acquire_many_owned(cost).await;
        PageRoom(permit.expect("the semaphore is never closed"))
    }

    /// Like [`wait_for_page_room`](Self::wait_for_page_room), without waiting.
    pub(crate) fn take_page_room(&self, len: usize) -> Option<PageRoom> {
        let limits = self.follower_limits();
        let cost = kib(len as u64).min(limits.pages_kib);
        Arc::clone(&limits.pages).try_acquire_many_owned(cost).ok().map(PageRoom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::{Holder, Pool, Resource};
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    const MIB: usize = 1 << 20;

    fn account() -> Account {
        Pool::new(Resource::ResponseBytes, 16 * MIB as u64).account(&Holder::Operator)
    }

    #[tokio::test]
    async fn another_task_runs_between_the_rounds_of_many_readers() {
        let account = account();
        let done = Arc::new(AtomicUsize::new(0));
        for _ in 0..500 {
            let account = account.clone();
            let done = Arc::clone(&done);
            tokio::spawn(async move {
                account.pace(100_000).await;
                done.fetch_add(1, Relaxed);
            });
        }
        let mut seen = 0;
        while seen < 500 {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut seen, done.load(Relaxed));
            assert!(seen - before <= 10, "{} readers ran in a row", seen - before);
        }
    }

    #[test]
    fn unsent_pages_get_half_of_the_share() {
        let account = account();
        let mut pages: Vec<_> = std::iter::from_fn(|| account.take_page_room(MIB)).collect();
        assert_eq!(pages.len(), 8);
        pages[0].shrink_to(0);
        assert!(account.take_page_room(MIB).is_some());
        assert!(account.take_page_room(100 * MIB).is_none());
        pages.clear();
        assert!(account.take_page_room(100 * MIB).is_some());
    }
}
