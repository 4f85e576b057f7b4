//! Divides each broker-wide limit among the callers, so that none of them can lock out the others.
//!
//! Each [`Resource`] has one [`Pool`]. A caller's [`Account`] takes from it, and gets a [`Permit`]
//! that gives the amount back when it is dropped. The `rule` module decides who may take how much.

mod followers;
mod holder;
mod pool;
mod reads;
mod resource;
pub(crate) mod rule;
mod stored;
mod topic_memory;
mod turns;

pub(crate) use followers::PageRoom;
pub use holder::Holder;
pub(crate) use holder::network;
pub use pool::{Account, Permit, Pool, PoolStatus};
pub use reads::{MEMORY_TIMEOUT, ReadBudget, ReadPermit};
pub use resource::{Resource, SharedLimits, Unit};
pub use topic_memory::TopicMemory;
pub use turns::{Turn, Turns};

use danube_core::Fault;

/// One broker's resource pools, each of which divides a broker-wide limit among the callers.
#[derive(Debug, Clone)]
pub struct Shares([Pool; Resource::ALL.len()]);

impl Shares {
    pub fn new(limits: &SharedLimits) -> Shares {
        Shares(Resource::ALL.map(|resource| Pool::new(resource, limits.get(resource))))
    }

    pub fn pool(&self, resource: Resource) -> &Pool {
        &self.0[resource as usize]
    }

    /// Takes `amount` of `resource` for `holder` without waiting. A caller that takes often should
    /// keep an [`Account`] instead.
    ///
    /// # Errors
    /// As [`Account::try_take`].
    pub fn try_take(
        &self,
        resource: Resource,
        holder: &Holder,
        amount: u64,
    ) -> Result<Permit, Fault> {
        self.pool(resource).account(holder).try_take(amount)
    }
}
