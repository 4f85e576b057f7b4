//! Decides whether a caller (a *holder*) may take more of a pool. It does no I/O and keeps no
//! state.
//!
//! Capacity is never taken back from a caller, so the rule keeps part of the pool free instead. Any
//! caller may fill up to three quarters. Beyond that, a caller may have at most half as much as
//! stays free, which leaves some for the next one however many came before.

/// The part of a pool that only operators can use is its capacity divided by this.
const RESERVE_DIVISOR: u64 = 16;
/// Callers may overdraw their shares until the pool's total use exceeds the largest share of one
/// tenant by a margin. That margin is the pool's capacity divided by this.
const OVERDRAFT_DIVISOR: u64 = 16;
/// One unauthenticated network may hold the capacity divided by this.
const NETWORK_DIVISOR: u64 = 8;
/// All unauthenticated networks together may hold the capacity divided by this.
const UNAUTHENTICATED_DIVISOR: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HolderClass {
    Tenant,
    Unauthenticated,
    Operator,
}

/// The size of a pool and the amounts in use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub capacity: u64,
    pub used: u64,
    /// The part of `used` that unauthenticated callers hold.
    pub unauthenticated: u64,
    /// The amount that a tenant must leave free even if it is alone in the pool.
    pub kept_free: u64,
    /// The total use up to which operators may take more. It is at least `capacity`.
    pub operator_capacity: u64,
    /// The amount that operators may hold even if overdrafts have filled the pool.
    pub operator_minimum: u64,
}

impl Usage {
    pub(crate) fn empty(capacity: u64) -> Usage {
        let kept_free = capacity / 4;
        Usage {
            capacity,
            used: 0,
            unauthenticated: 0,
            kept_free,
            operator_capacity: capacity,
            operator_minimum: 0,
        }
    }

    /// Keeps the operators' reserve available while other callers overdraw the pool.
    pub(super) fn guarantee_reserve(&mut self) {
        self.operator_minimum = self.capacity / RESERVE_DIVISOR;
    }

    /// Returns the most that a caller of this class can get while the pool is otherwise unused.
    pub(super) fn largest_share(&self, class: HolderClass) -> u64 {
        match class {
            HolderClass::Tenant => self.capacity - self.kept_free,
            HolderClass::Unauthenticated => (self.capacity / NETWORK_DIVISOR).max(1),
            HolderClass::Operator => self.operator_capacity,
        }
    }

    /// Returns whether a caller that holds `held` may take `amount` more.
    pub(crate) fn allows(&self, class: HolderClass, held: u64, amount: u64) -> bool {
        let used = self.used.saturating_add(amount);
        let wanted = held.saturating_add(amount);
        match class {
            HolderClass::Operator => {
                used <= self.operator_capacity || wanted <= self.operator_minimum
            }
            _ if wanted > self.largest_share(class) => false,
            HolderClass::Tenant => self.leaves_enough(used, held, wanted),
            HolderClass::Unauthenticated => {
                self.leaves_enough(used, held, wanted)
                    && self.leaves_enough_unauthenticated(held, amount)
            }
        }
    }

    /// Returns whether a caller that holds `held` can take no more, and overdrafts have begun to
    /// use up the capacity that is kept free for other callers.
    pub(super) fn is_overdrawn(&self, class: HolderClass, held: u64) -> bool {
        let tolerated = self.largest_share(HolderClass::Tenant) + self.capacity / OVERDRAFT_DIVISOR;
        held > 0 && self.used > tolerated && !self.allows(class, held, 1)
    }

    fn leaves_enough(&self, used: u64, held: u64, wanted: u64) -> bool {
        let unreserved = self.capacity - self.capacity / RESERVE_DIVISOR;
        used <= self.largest_share(HolderClass::Tenant)
            || is_modest(unreserved.checked_sub(used), held, wanted)
    }

    /// Applies the sharing rule within the part of the pool that unauthenticated callers can use,
    /// so that a few networks cannot keep all others from presenting a token.
    fn leaves_enough_unauthenticated(&self, held: u64, amount: u64) -> bool {
        let capacity = (self.capacity / UNAUTHENTICATED_DIVISOR).max(1);
        let used = self.unauthenticated + amount;
        used <= self.largest_share(HolderClass::Unauthenticated)
            || is_modest(capacity.checked_sub(used), held, held + amount)
    }

    pub(super) fn add(&mut self, class: HolderClass, amount: u64) {
        self.used += amount;
        if class == HolderClass::Unauthenticated {
            self.unauthenticated += amount;
        }
    }

    pub(super) fn remove(&mut self, class: HolderClass, amount: u64) {
        self.used -= amount;
        if class == HolderClass::Unauthenticated {
            self.unauthenticated -= amount;
        }
    }
}

/// Returns whether a caller may hold `wanted` in a busy pool: at most half of what would remain
/// `free`. A caller's first allocation only has to fit, so that it can send a message of any size.
fn is_modest(free: Option<u64>, held: u64, wanted: u64) -> bool {
    free.is_some_and(|free| held == 0 || wanted <= free / 2)
}

#[cfg(test)]
mod tests {
    use super::HolderClass::{Operator, Tenant, Unauthenticated};
    use super::*;
    use proptest::prelude::*;

    /// Lets a new holder take `step` at a time until it is refused, and returns what it holds.
    fn take_all(usage: &mut Usage, class: HolderClass, step: u64) -> u64 {
        let mut held = 0;
        while usage.allows(class, held, step) {
            usage.add(class, step);
            held += step;
        }
        held
    }

    #[test]
    fn a_lone_tenant_gets_three_quarters_and_each_later_one_a_third_of_the_rest() {
        let mut usage = Usage::empty(16_000);
        let held = [(); 3].map(|()| take_all(&mut usage, Tenant, 1));
        assert_eq!(held, [12_000, 1_000, 666]);
    }

    #[test]
    fn fifteen_greedy_tenants_leave_some_for_the_next() {
        let mut usage = Usage::empty(16_000);
        for _ in 0..15 {
            take_all(&mut usage, Tenant, 1);
        }
        assert!(usage.allows(Tenant, 0, 1));
    }

    #[test]
    fn a_first_item_only_has_to_fit() {
        let mut usage = Usage::empty(160);
        take_all(&mut usage, Tenant, 1);
        assert!(usage.allows(Tenant, 0, 30));
        assert!(!usage.allows(Tenant, 0, 31));
        assert!(!usage.allows(Tenant, 1, 29));
    }

    #[test]
    fn unauthenticated_networks_share_a_quarter() {
        let mut usage = Usage::empty(1_600);
        assert_eq!(take_all(&mut usage, Unauthenticated, 1), 200);
        assert_eq!(take_all(&mut usage, Unauthenticated, 1), 66);
        while take_all(&mut usage, Unauthenticated, 1) > 0 {}
        assert_eq!(usage.used, 400);
        assert_eq!(take_all(&mut usage, Tenant, 1), 800);
    }

    proptest! {
        #[test]
        fn only_operators_reach_the_reserve(
            capacity in 16..5_000_u64,
            callers in prop::collection::vec((any::<bool>(), 1..300_u64), 0..60),
        ) {
            let mut usage = Usage::empty(capacity);
            for (has_token, step) in callers {
                let class = if has_token { Tenant } else { Unauthenticated };
                prop_assert!(take_all(&mut usage, class, step) <= usage.largest_share(class));
            }
            prop_assert!(usage.unauthenticated <= capacity / UNAUTHENTICATED_DIVISOR);
            prop_assert!(take_all(&mut usage, Operator, 1) >= capacity / RESERVE_DIVISOR);
            prop_assert_eq!(usage.used, capacity);
        }
    }
}
