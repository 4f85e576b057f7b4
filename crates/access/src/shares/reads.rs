//! Reserves memory for the messages that a call reads from disk, before it reads them.
//!
//! Reads normally leave part of a client's memory share free, the *headroom*, for their responses
//! and for the client's pulls. One read at a time may use the headroom too. Without that exception,
//! unread responses would block the client's small requests, and an event stream would wait for
//! memory that it holds itself.

use super::{Account, Holder, Permit, Pool, Resource, Shares};
use danube_core::Fault;
use danube_wire::limit::DELIVERED_LEN_MAX;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

/// Maximum number of concurrent disk reads for one client, not counting the one that may use up its
/// memory share. The log has few reader threads, so more would not be faster.
const READS_MAX: usize = 16;
/// How long a read waits for memory. It is below the request timeout, so that the client gets an
/// error that names the memory limit instead of a plain timeout.
pub const MEMORY_TIMEOUT: Duration = Duration::from_secs(18);
/// How long a read with a large response waits before it may use the part of its caller's share
/// that reads normally leave free.
const HEADROOM_WAIT: Duration = Duration::from_secs(15);
/// The memory reserved for one read: the largest message, which is returned even beyond the read's
/// byte limit, plus 1 MiB for the results of the call's earlier reads. A read thus never waits for
/// more memory while it holds some.
const READ_LEN: u64 = DELIVERED_LEN_MAX as u64 + (1 << 20);

/// The semaphores that limit one caller's concurrent reads.
#[derive(Debug)]
pub(super) struct ReadTurns {
    within_headroom: Semaphore,
    beyond_headroom: Semaphore,
}

impl Default for ReadTurns {
    fn default() -> ReadTurns {
        ReadTurns { within_headroom: Semaphore::new(READS_MAX), beyond_headroom: Semaphore::new(1) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    WithinHeadroom,
    BeyondHeadroom,
}

impl Turn {
    fn semaphore(self, account: &Account) -> &Semaphore {
        let turns = account.read_turns();
        match self {
            Turn::WithinHeadroom => &turns.within_headroom,
            Turn::BeyondHeadroom => &turns.beyond_headroom,
        }
    }

    async fn wait(self, account: &Account) -> SemaphorePermit<'_> {
        self.semaphore(account).acquire().await.expect("the semaphore is never closed")
    }
}

/// The memory of a read in progress. Dropping it lets the caller's next read begin.
#[derive(Debug)]
#[must_use]
pub struct ReadPermit {
    memory: Permit,
    turn: Turn,
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        self.turn.semaphore(self.memory.account()).add_permits(1);
    }
}

/// One call's access to memory for reads. It takes no lock until the call asks for the memory.
#[derive(Debug)]
pub struct ReadBudget {
    pool: Pool,
    holder: Holder,
    len: u64,
    headroom_wait: Duration,
    held: OnceCell<ReadPermit>,
}

impl Shares {
    /// Returns the budget of one call of `holder` that may read the log.
    pub fn read_budget(&self, holder: Holder) -> ReadBudget {
        ReadBudget {
            pool: self.pool(Resource::ResponseBytes).clone(),
            holder,
            len: READ_LEN,
            headroom_wait: Duration::ZERO,
            held: OnceCell::new(),
        }
    }
}

impl ReadBudget {
    /// Enlarges the reservation by `len` bytes, for data that the request keeps from its reads.
    pub fn keeping(self, len: usize) -> ReadBudget {
        ReadBudget { len: self.len + len as u64, ..self }
    }

    /// Makes reads wait while the client's unread responses take up much of its memory share. Use
    /// it for a request with a large response, which would otherwise be dropped for lack of memory.
    pub fn for_large_response(self) -> ReadBudget {
        ReadBudget { headroom_wait: HEADROOM_WAIT, ..self }
    }

    /// Waits for the memory of one read. The call must not already hold a `ReadPermit`, nor keep
    /// one during a long poll.
    ///
    /// # Errors
    /// `Exhausted`, with the name of the setting, if the wait takes too long.
    pub async fn reserve(&self) -> Result<ReadPermit, Fault> {
        let account = self.pool.account(&self.holder);
        let first_turn = async {
            tokio::select! {
                biased;
                permit = self.within_headroom(&account) => permit,
                permit = self.beyond_headroom(&account) => permit,
            }
        };
        // Boxed, to keep these timers out of the futures of calls that never wait for memory.
        let reserved = Box::pin(timeout(MEMORY_TIMEOUT, first_turn)).await;
        reserved.map_err(|_| account.refusal())
    }

    /// Like [`reserve`](Self::reserve), but keeps the memory until this budget is dropped. Further
    /// calls return at once.
    ///
    /// # Errors
    /// As [`reserve`](Self::reserve).
    pub async fn hold(&self) -> Result<(), Fault> {
        Box::pin(self.held.get_or_try_init(|| self.reserve())).await?;
        Ok(())
    }

    /// Waits for this call's turn to handle `len` bytes that it has read, so that many readers do
    /// not delay the broker's other work.
    pub async fn pace(&self, len: usize) {
        Box::pin(self.pool.account(&self.holder).pace(len)).await;
    }

    async fn within_headroom(&self, account: &Account) -> ReadPermit {
        let turn = Turn::WithinHeadroom.wait(account).await;
        let memory = account.take_from_headroom(self.len).await;
        turn.forget();
        ReadPermit { memory, turn: Turn::WithinHeadroom }
    }

    async fn beyond_headroom(&self, account: &Account) -> ReadPermit {
        sleep(self.headroom_wait).await;
        Turn::BeyondHeadroom.wait(account).await.forget();
        ReadPermit { memory: account.overdraw(self.len), turn: Turn::BeyondHeadroom }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::SharedLimits;
    use futures::FutureExt;
    use std::pin::pin;

    fn shares(response_bytes: u64) -> Shares {
        let mut limits = SharedLimits::default();
        limits.set(Resource::ResponseBytes, response_bytes);
        Shares::new(&limits)
    }

    fn tenant(number: u8) -> Holder {
        Holder::Network([10, 0, 0, number].into())
    }

    #[tokio::test(start_paused = true)]
    async fn reads_leave_room_for_their_responses_and_for_other_callers() {
        let shares = shares(8 * READ_LEN);
        let budget = shares.read_budget(tenant(1)).for_large_response();
        let permits: Vec<_> = (0..20).filter_map(|_| budget.reserve().now_or_never()).collect();
        assert_eq!(permits.len(), 4);
        assert!(shares.try_take(Resource::ResponseBytes, &tenant(1), 2 * READ_LEN).is_ok());
        assert!(shares.read_budget(tenant(2)).reserve().now_or_never().unwrap().is_ok());
        let mut next = pin!(budget.reserve());
        assert!(next.as_mut().now_or_never().is_none());
        drop(permits);
        assert_eq!(next.await.unwrap().turn, Turn::WithinHeadroom);
        assert_eq!(shares.pool(Resource::ResponseBytes).status().used, 0);
    }

    #[tokio::test]
    async fn a_reservation_covers_the_largest_message_beside_what_the_call_keeps() {
        let budget = shares(64 << 20).read_budget(tenant(1)).keeping(8 << 20);
        let reserved = budget.reserve().await.unwrap().memory.amount();
        assert!(reserved >= (DELIVERED_LEN_MAX + (8 << 20)) as u64);
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_with_a_full_share_reads_one_at_a_time() {
        let shares = shares(16 << 20);
        let _unread = shares.try_take(Resource::ResponseBytes, &tenant(1), 12 << 20).unwrap();
        let first = shares.read_budget(tenant(1));
        first.hold().await.unwrap();
        first.hold().await.unwrap();
        let second = shares.read_budget(tenant(1));
        let mut next = pin!(second.reserve());
        assert!(timeout(Duration::from_millis(10), next.as_mut()).await.is_err());
        assert_eq!(shares.pool(Resource::ResponseBytes).status().used, (12 << 20) + READ_LEN);
        drop(first);
        assert_eq!(next.await.unwrap().turn, Turn::BeyondHeadroom);
    }
}
