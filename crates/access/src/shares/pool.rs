//! Tracks how much of one resource each *holder* (a principal, namespace or network) uses, and lets
//! callers wait until their share has capacity.

use super::followers::FollowerLimits;
use super::reads::ReadTurns;
use super::rule::{HolderClass, Usage};
use super::{Holder, Resource, Unit};
use danube_core::{Fault, Reason};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The least time between two log lines about the refusals of one pool.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// One broker-wide limit. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Pool(Arc<PoolState>);

/// The resource that a pool limits, for its error messages.
#[derive(Debug, Clone, Copy)]
enum Limited {
    Resource(Resource),
    /// Connections, whose maximum number follows from the limit of open files.
    Connections,
    /// Memory for calls between brokers, whose limit is derived from that of `RequestBytes`.
    PeerBytes,
}

#[derive(Debug)]
struct PoolState {
    limited: Limited,
    ledger: Mutex<Ledger>,
    /// The account of each caller. An entry lives as long as an [`Account`] or a [`Permit`] of that
    /// caller.
    accounts: Mutex<HashMap<Holder, Weak<AccountState>>>,
    released: Notify,
    refusals: AtomicU64,
    refusal_logged_at: Mutex<Option<Instant>>,
}

impl PoolState {
    /// Logs a refusal unless one was logged recently. The metrics do not name the caller.
    fn log_refusal(&self, fault: &Fault) {
        let now = Instant::now();
        let is_due = {
            let mut logged_at = self.refusal_logged_at.lock();
            let is_due = logged_at.is_none_or(|at| now >= at + REFUSAL_LOG_INTERVAL);
            if is_due {
                *logged_at = Some(now);
            }
            is_due
        };
        if is_due {
            tracing::warn!("refused a request at a shared limit: {}", fault.message);
        }
    }
}

#[derive(Debug)]
struct Ledger {
    usage: Usage,
    /// Whether a caller has begun to wait for capacity since some was last returned to the pool.
    has_waiters: bool,
}

/// The statistics of a pool, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolStatus {
    pub capacity: u64,
    pub used: u64,
    /// The number of refusals since the broker started.
    pub refusals: u64,
}

/// How much of a resource is used by what the catalog stores. No permit covers these amounts.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stored {
    pub total: u64,
    /// The part of `total` that belongs to the requesting caller.
    pub own: u64,
}

impl Pool {
    pub fn new(resource: Resource, capacity: u64) -> Pool {
        let pool = Pool::of(Limited::Resource(resource), capacity);
        if resource == Resource::ResponseBytes {
            // Streams overdraw this pool, which must not stop the metrics or an administrator.
            pool.0.ledger.lock().usage.guarantee_reserve();
        }
        pool
    }

    pub(crate) fn of_connections(capacity: u64) -> Pool {
        Pool::of(Limited::Connections, capacity)
    }

    pub(crate) fn of_peer_bytes(capacity: u64) -> Pool {
        Pool::of(Limited::PeerBytes, capacity)
    }

    /// Lets a tenant that is alone in the pool use seven eighths of it instead of three quarters.
    pub(crate) fn with_larger_lone_share(self) -> Pool {
        self.0.ledger.lock().usage.kept_free /= 2;
        self
    }

    /// Lets operators' calls exceed the pool's capacity, up to a total use of `amount`.
    pub(crate) fn with_room_for_operators(self, amount: u64) -> Pool {
        let mut ledger = self.0.ledger.lock();
        ledger.usage.operator_capacity = ledger.usage.capacity.max(amount);
        drop(ledger);
        self
    }

    fn of(limited: Limited, capacity: u64) -> Pool {
        Pool(Arc::new(PoolState {
            limited,
            ledger: Mutex::new(Ledger { usage: Usage::empty(capacity), has_waiters: false }),
            accounts: Mutex::default(),
            released: Notify::new(),
            refusals: AtomicU64::new(0),
            refusal_logged_at: Mutex::default(),
        }))
    }

    /// Returns the account of `holder`, which all its calls and connections share.
    pub fn account(&self, holder: &Holder) -> Account {
        let mut accounts = self.0.accounts.lock();
        if let Some(account) = accounts.get(holder).and_then(Weak::upgrade) {
            return Account(account);
        }
        let account = Arc::new(AccountState {
            pool: Arc::clone(&self.0),
            holder: holder.clone(),
            class: holder.class(),
            held: AtomicU64::new(0),
            queue: tokio::sync::Mutex::new(()),
            read_turns: ReadTurns::default(),
            follower_limits: OnceLock::new(),
        });
        accounts.insert(holder.clone(), Arc::downgrade(&account));
        Account(account)
    }

    pub fn status(&self) -> PoolStatus {
        let Usage { capacity, used, .. } = self.0.ledger.lock().usage;
        PoolStatus { capacity, used, refusals: self.0.refusals.load(Relaxed) }
    }
}

/// One caller's handle for taking capacity from one pool. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Account(Arc<AccountState>);

#[derive(Debug)]
struct AccountState {
    pool: Arc<PoolState>,
    holder: Holder,
    class: HolderClass,
    /// The amount that this account holds. Changed only under the lock of the pool's ledger.
    held: AtomicU64,
    /// Queues this account's waiting calls, so that freed capacity wakes only one call per account.
    queue: tokio::sync::Mutex<()>,
    read_turns: ReadTurns,
    follower_limits: OnceLock<Box<FollowerLimits>>,
}

impl Drop for AccountState {
    fn drop(&mut self) {
        let mut accounts = self.pool.accounts.lock();
        // Remove only a dead entry, because the same caller may already have a new account.
        if accounts.get(&self.holder).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.holder);
        }
    }
}

impl AccountState {
    fn charge(&self, ledger: &mut Ledger, amount: u64) -> bool {
        let held = self.held.load(Relaxed);
        if amount > 0 && !ledger.usage.allows(self.class, held, amount) {
            return false;
        }
        ledger.usage.add(self.class, amount);
        self.held.store(held + amount, Relaxed);
        true
    }

    fn try_charge(&self, amount: u64) -> bool {
        self.charge(&mut self.pool.ledger.lock(), amount)
    }

    fn charge_or_register_waiter(&self, amount: u64) -> bool {
        let mut ledger = self.pool.ledger.lock();
        let is_charged = self.charge(&mut ledger, amount);
        ledger.has_waiters |= !is_charged;
        is_charged
    }

    fn has_headroom_after(&self, ledger: &Ledger, amount: u64) -> bool {
        let held = self.held.load(Relaxed);
        ledger.usage.allows(self.class, held, amount + (held + amount) / 2)
    }

    fn charge_headroom_or_register_waiter(&self, amount: u64) -> bool {
        let mut ledger = self.pool.ledger.lock();
        let may_take = self.held.load(Relaxed) == 0 || self.has_headroom_after(&ledger, amount);
        let is_charged = may_take && self.charge(&mut ledger, amount);
        ledger.has_waiters |= !is_charged;
        is_charged
    }

    fn release(&self, amount: u64) {
        if amount == 0 {
            return;
        }
        let has_waiters = {
            let mut ledger = self.pool.ledger.lock();
            ledger.usage.remove(self.class, amount);
            self.held.store(self.held.load(Relaxed) - amount, Relaxed);
            std::mem::take(&mut ledger.has_waiters)
        };
        if has_waiters {
            self.pool.released.notify_waiters();
        }
    }

    /// Counts a refusal, and returns its error.
    fn refuse(&self) -> Fault {
        match self.pool.limited {
            // These are stored objects, which no call gives back by ending.
            Limited::Resource(
                Resource::Topics
                | Resource::SubscriptionBytes
                | Resource::SchemaSubjects
                | Resource::SchemaBytes,
            ) => self.refuse_with("delete some").because(Reason::LimitReached),
            _ => self.refuse_with("try again later"),
        }
    }

    /// Like [`refuse`](Self::refuse), for a request that needs `amount` in all.
    fn refuse_amount(&self, amount: u64) -> Fault {
        let largest_share = self.pool.ledger.lock().usage.largest_share(self.class);
        if amount > largest_share {
            self.refuse_with("this request alone exceeds the share, so make it smaller")
                .because(Reason::LimitReached)
        } else {
            self.refuse()
        }
    }

    fn refuse_with(&self, remedy: &str) -> Fault {
        let PoolState { limited, ledger, refusals, .. } = &*self.pool;
        refusals.fetch_add(1, Relaxed);
        let capacity = ledger.lock().usage.capacity;
        let fault = Fault::exhausted(match limited {
            Limited::Connections => {
                return Fault::exhausted(format!(
                    "{} has reached its share of this broker's limit on connections; close some, \
                     or raise the limit of open files (`ulimit -n`, LimitNOFILE), which allows \
                     {capacity}",
                    self.holder
                ));
            }
            Limited::PeerBytes => format!(
                "{} has reached its share of this broker's {} for calls between brokers; \
                 {remedy}, or raise the setting {}, from which that amount follows",
                self.holder,
                Unit::Bytes.format(capacity),
                Resource::RequestBytes.setting(),
            ),
            Limited::Resource(resource) => format!(
                "{} has reached its share of this broker's limit on {}; {remedy}, or raise \
                 the setting {}, which is {}",
                self.holder,
                resource.description(),
                resource.setting(),
                resource.unit().format(capacity),
            ),
        });
        self.pool.log_refusal(&fault);
        fault
    }
}

impl PartialEq for Account {
    fn eq(&self, other: &Account) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Account {
    /// Returns whether this account could take `amount` and still have *headroom*: free capacity
    /// for half of its new total. A buffer that can do with less should grow only so far, which
    /// leaves the rest for essential uses.
    pub fn has_headroom_after(&self, amount: u64) -> bool {
        self.0.has_headroom_after(&self.0.pool.ledger.lock(), amount)
    }

    /// Returns the most that this account can take, even while the pool is otherwise unused.
    pub fn largest_share(&self) -> u64 {
        self.0.pool.ledger.lock().usage.largest_share(self.0.class)
    }

    /// Returns whether this account has used up its share: it holds something, and can take no
    /// more.
    pub(crate) fn has_its_share(&self) -> bool {
        let held = self.0.held.load(Relaxed);
        held > 0 && !self.0.pool.ledger.lock().usage.allows(self.0.class, held, 1)
    }

    /// Charges this account for `amount` that is already in use, even if that exceeds its share.
    /// The caller must use no more while the [share is used up](Self::has_its_share).
    pub(crate) fn overdraw(&self, amount: u64) -> Permit {
        let mut ledger = self.0.pool.ledger.lock();
        ledger.usage.add(self.0.class, amount);
        self.0.held.fetch_add(amount, Relaxed);
        Permit { account: self.clone(), amount }
    }

    /// Like [`overdraw`](Self::overdraw), but fails once the pool is overdrawn too far. For a
    /// caller that cannot pause when its share is used up.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take), if the holder is well beyond its share already.
    pub(crate) fn try_overdraw(&self, amount: u64) -> Result<Permit, Fault> {
        let account = &*self.0;
        let usage = account.pool.ledger.lock().usage;
        if usage.is_overdrawn(account.class, account.held.load(Relaxed)) {
            return Err(account.refuse());
        }
        Ok(self.overdraw(amount))
    }

    /// Like [`take`](Self::take), with a timeout.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take), after the timeout.
    pub async fn take_within(&self, amount: u64, timeout: Duration) -> Result<Permit, Fault> {
        tokio::time::timeout(timeout, self.take(amount)).await.map_err(|_| self.0.refuse())
    }

    /// Takes `amount` without waiting.
    ///
    /// # Errors
    /// `Exhausted`, with the names of the limit and its setting, if the holder has its share.
    pub fn try_take(&self, amount: u64) -> Result<Permit, Fault> {
        self.take_if_free(amount).ok_or_else(|| self.0.refuse_amount(amount))
    }

    /// Takes `amount` if it is available. Unlike [`try_take`](Self::try_take), a failure is not
    /// counted or logged as a refusal.
    pub fn take_if_free(&self, amount: u64) -> Option<Permit> {
        self.0.try_charge(amount).then(|| Permit { account: self.clone(), amount })
    }

    /// Like [`try_take`](Self::try_take), with `stored` counted as in use.
    pub(super) fn try_take_beside(&self, stored: Stored, amount: u64) -> Result<Permit, Fault> {
        let mut permit = self.empty_permit();
        if !permit.grow_beside(stored, amount) {
            return Err(self.0.refuse_with("delete what it no longer needs"));
        }
        Ok(permit)
    }

    /// Waits until this account may take `amount`, or its whole share if that is less. One
    /// account's calls are served in order. The wait has no timeout, and cancelling it takes
    /// nothing.
    pub async fn take(&self, amount: u64) -> Permit {
        let account = &*self.0;
        if let Ok(_first_in_queue) = account.queue.try_lock()
            && let Some(permit) = self.take_if_free(amount)
        {
            return permit;
        }
        let amount = amount.min(account.pool.ledger.lock().usage.largest_share(account.class));
        let _first_in_queue = account.queue.lock().await;
        loop {
            let released = account.pool.released.notified();
            if account.charge_or_register_waiter(amount) {
                return Permit { account: self.clone(), amount };
            }
            released.await;
        }
    }

    /// Like [`take`](Self::take), but also waits for [headroom](Self::has_headroom_after), unless
    /// the account holds nothing. It does not block the account's other waits.
    pub(super) async fn take_from_headroom(&self, amount: u64) -> Permit {
        let account = &*self.0;
        let amount = amount.min(account.pool.ledger.lock().usage.largest_share(account.class));
        loop {
            let released = account.pool.released.notified();
            if account.charge_headroom_or_register_waiter(amount) {
                return Permit { account: self.clone(), amount };
            }
            released.await;
        }
    }

    pub(super) fn follower_limits(&self) -> &FollowerLimits {
        self.0.follower_limits.get_or_init(|| Box::new(FollowerLimits::new(self.largest_share())))
    }

    pub(super) fn read_turns(&self) -> &ReadTurns {
        &self.0.read_turns
    }

    /// Counts a refusal, and returns its error.
    pub(super) fn refusal(&self) -> Fault {
        self.0.refuse()
    }

    /// Counts a refusal, and returns an error that suggests `remedy` to the caller.
    pub(super) fn refusal_with(&self, remedy: &str) -> Fault {
        self.0.refuse_with(remedy)
    }

    /// Checks that this account's share would let its current use grow by an eighth.
    ///
    /// # Errors
    /// As [`try_take`](Self::try_take).
    pub(crate) fn check_headroom(&self) -> Result<(), Fault> {
        let account = &*self.0;
        let held = account.held.load(Relaxed);
        if held == 0 || account.pool.ledger.lock().usage.allows(account.class, held, held / 8) {
            return Ok(());
        }
        Err(account.refuse())
    }

    /// Returns a permit for an amount of zero, which can [grow](Permit::try_grow).
    pub fn empty_permit(&self) -> Permit {
        Permit { account: self.clone(), amount: 0 }
    }
}

/// An amount that a caller has taken from a pool. Dropping it gives the amount back.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    account: Account,
    amount: u64,
}

impl Permit {
    pub fn account(&self) -> &Account {
        &self.account
    }

    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Takes `amount` more without waiting.
    ///
    /// # Errors
    /// As [`Account::try_take`].
    pub fn try_grow(&mut self, amount: u64) -> Result<(), Fault> {
        if !self.account.0.try_charge(amount) {
            return Err(self.account.0.refuse_amount(self.amount.saturating_add(amount)));
        }
        self.amount += amount;
        Ok(())
    }

    /// Grows to `amount` without waiting. It takes no lock if the permit has that much already.
    ///
    /// # Errors
    /// As [`Account::try_take`].
    pub(crate) fn try_grow_to(&mut self, amount: u64) -> Result<(), Fault> {
        if amount <= self.amount {
            return Ok(());
        }
        self.try_grow(amount - self.amount)
    }

    /// Counts the amount against `account` instead, which may be of another pool.
    ///
    /// # Errors
    /// As [`Account::try_take`]. The permit is then unchanged.
    pub(crate) fn try_move(&mut self, account: &Account) -> Result<(), Fault> {
        let from = &self.account.0;
        if Arc::ptr_eq(from, &account.0) {
            return Ok(());
        }
        if !Arc::ptr_eq(&from.pool, &account.0.pool) {
            *self = account.try_take(self.amount)?;
            return Ok(());
        }
        let mut ledger = from.pool.ledger.lock();
        ledger.usage.remove(from.class, self.amount);
        if !account.0.charge(&mut ledger, self.amount) {
            ledger.usage.add(from.class, self.amount);
            drop(ledger);
            return Err(account.0.refuse());
        }
        from.held.store(from.held.load(Relaxed) - self.amount, Relaxed);
        drop(ledger);
        self.account = account.clone();
        Ok(())
    }

    /// Grows this permit by `amount`, but only if the account's share also has capacity for its
    /// current use a second time, plus `spare`. Work that can wait uses this, so that it leaves
    /// capacity for the caller's other work.
    pub fn grow_if_spare(&mut self, amount: u64, spare: u64) -> bool {
        let account = &*self.account.0;
        let mut ledger = account.pool.ledger.lock();
        let held = account.held.load(Relaxed);
        let has_room = ledger.usage.allows(account.class, held, amount + held + spare);
        let is_charged = has_room && account.charge(&mut ledger, amount);
        if is_charged {
            self.amount += amount;
        }
        is_charged
    }

    /// Grows this permit by `amount` if the account's share allows it. `stored`, the amount that
    /// objects in the catalog use, counts against the share too.
    pub(super) fn grow_beside(&mut self, stored: Stored, amount: u64) -> bool {
        let account = &*self.account.0;
        let mut ledger = account.pool.ledger.lock();
        let usage = Usage { used: ledger.usage.used + stored.total, ..ledger.usage };
        let is_charged =
            usage.allows(account.class, account.held.load(Relaxed) + stored.own, amount)
                && account.charge(&mut ledger, amount);
        if is_charged {
            self.amount += amount;
        }
        is_charged
    }

    /// Gives back all but `amount`.
    pub fn shrink_to(&mut self, amount: u64) {
        let surplus = self.amount.saturating_sub(amount);
        self.amount -= surplus;
        self.account.0.release(surplus);
    }

    /// Moves up to `amount` from this permit into a new one.
    pub fn split_off(&mut self, amount: u64) -> Permit {
        let amount = amount.min(self.amount);
        self.amount -= amount;
        Permit { account: self.account.clone(), amount }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.account.0.release(self.amount);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::security::Principal;
    use futures::FutureExt;
    use std::pin::pin;

    fn account(pool: &Pool, name: &str) -> Account {
        pool.account(&Holder::Principal(Principal::parse(name).unwrap()))
    }

    #[test]
    fn a_refusal_names_the_holder_the_limit_and_the_setting() {
        let pool = Pool::new(Resource::WaitingCalls, 100);
        let _all = account(&pool, "user:ann").try_take(75).unwrap();
        assert_eq!(
            account(&pool, "user:ann").try_take(1).unwrap_err().message,
            "`user:ann` has reached its share of this broker's limit on waiting pulls and reads; \
             try again later, or raise the setting limits.waiting_calls, which is 100"
        );
        assert!(account(&pool, "user:bob").try_take(1).is_ok());
        assert_eq!(pool.status(), PoolStatus { capacity: 100, used: 75, refusals: 1 });
    }

    #[test]
    fn operators_keep_their_reserve_while_a_tenant_overdraws_the_memory_for_responses() {
        let pool = Pool::new(Resource::ResponseBytes, 160);
        let _unread = account(&pool, "user:ann").overdraw(200);
        let operator = pool.account(&Holder::Operator);
        let _reserve = operator.try_take(10).unwrap();
        assert!(operator.try_take(1).is_err());
        assert!(account(&pool, "user:bob").try_take(1).is_err());
    }

    #[test]
    fn dropped_permits_leave_nothing_behind() {
        let pool = Pool::new(Resource::RequestBytes, 100);
        let mut permit = account(&pool, "user:ann").empty_permit();
        permit.try_grow(40).unwrap();
        assert!(permit.try_grow(36).is_err());
        let part = permit.split_off(10);
        permit.shrink_to(5);
        assert_eq!(pool.status().used, 15);
        drop((permit, part));
        assert_eq!(pool.status().used, 0);
        assert!(pool.0.accounts.lock().is_empty());
    }

    #[test]
    fn changes_in_progress_count_with_what_is_stored() {
        let ann = account(&Pool::new(Resource::Topics, 100), "user:ann");
        let stored = Stored { total: 70, own: 70 };
        let in_progress = ann.try_take_beside(stored, 5).unwrap();
        assert!(ann.try_take_beside(stored, 1).is_err());
        drop(in_progress);
        assert!(ann.try_take_beside(stored, 1).is_ok());
    }

    #[tokio::test]
    async fn a_waiting_holder_does_not_hold_up_another() {
        let pool = Pool::new(Resource::PublishBytes, 100);
        let ann = account(&pool, "user:ann");
        let all = ann.take(1_000).await;
        assert_eq!(all.amount(), 75);
        let mut large = pin!(ann.take(70));
        let mut small = pin!(ann.take(10));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(small.as_mut().now_or_never().is_none());
        assert!(account(&pool, "user:bob").take(10).now_or_never().is_some());
        drop(all);
        assert!(small.as_mut().now_or_never().is_none(), "the earlier call goes first");
        drop(large.await);
        assert_eq!(small.await.amount(), 10);
    }
}
