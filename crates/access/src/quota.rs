//! Per-principal quotas on connections and publish rate, summed over all connections to this
//! broker.
//!
//! Unlike topic and namespace limits, they keep one misbehaving client from starving others.
//! Opening more connections or reconnecting does not raise a quota.

use crate::options::Quota;
use danube_catalog::security::Principal;
use danube_core::rate::RateLimit;
use danube_core::{Fault, Reason, Tick};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Number of tracked principals at which those without connections are evicted.
const TRACKED_PRINCIPALS_MAX: usize = 10_000;

/// The quota usage of all principals on this broker.
#[derive(Debug, Default)]
pub struct Quotas {
    quota: Quota,
    used: Mutex<HashMap<Principal, QuotaUsage>>,
}

/// The quota usage of one principal.
#[derive(Debug)]
struct QuotaUsage {
    connections: u32,
    publishes: RateLimit,
}

impl Quotas {
    pub(crate) fn new(quota: Quota) -> Quotas {
        Quotas { quota, used: Mutex::default() }
    }

    fn with<T>(&self, who: &Principal, update: impl FnOnce(&mut QuotaUsage) -> T) -> T {
        let mut used = self.used.lock();
        if let Some(usage) = used.get_mut(who) {
            return update(usage);
        }
        if used.len() >= TRACKED_PRINCIPALS_MAX {
            used.retain(|_, used| used.connections > 0);
        }
        let publishes = RateLimit::new(self.quota.max_publish_rate);
        update(used.entry(who.clone()).or_insert(QuotaUsage { connections: 0, publishes }))
    }

    /// Counts a connection against the quota of `who` until the returned guard is dropped.
    ///
    /// # Errors
    /// `Exhausted` if the principal is at its connection limit.
    pub(crate) fn connect(
        self: &Arc<Quotas>,
        who: &Principal,
    ) -> Result<ConnectionQuotaGuard, Fault> {
        let max = self.quota.max_connections;
        self.with(who, |used| {
            if max > 0 && used.connections >= max {
                return Err(Fault::exhausted(format!(
                    "`{who}` has {max} connections to this broker, the limit set by \
                     auth.max_connections; close some, or share one"
                )));
            }
            used.connections += 1;
            Ok(())
        })?;
        Ok(ConnectionQuotaGuard {
            quotas: Arc::clone(self),
            who: who.clone(),
            name: who.to_string(),
        })
    }

    /// Charges `count` messages to the publish quota of `who`.
    ///
    /// # Errors
    /// `Exhausted` if the principal is over its publish rate.
    pub fn publish(&self, who: &Principal, now: Tick, count: u64) -> Result<(), Fault> {
        let max = self.quota.max_publish_rate;
        if max == 0 {
            return Ok(());
        }
        self.with(who, |used| match used.publishes.wait_ms(now) {
            0 => {
                used.publishes.take(count);
                Ok(())
            }
            ms => Err(Fault::exhausted(format!(
                "`{who}` is at this broker's auth.max_publish_rate of {max} messages per second; \
                 retry after {ms} ms"
            ))
            .because(Reason::RateLimited)),
        })
    }

    /// Returns how many messages a principal may publish in one second; `None` without a limit.
    pub fn publish_rate(&self) -> Option<u32> {
        Some(self.quota.max_publish_rate).filter(|max| *max > 0)
    }

    /// Returns how many milliseconds after `now` the next message of `who` is within its quota.
    pub fn publish_wait_ms(&self, who: &Principal, now: Tick) -> u64 {
        self.with(who, |used| used.publishes.wait_ms(now))
    }
}

/// Guard that counts one connection against a principal's quota until it is dropped.
#[derive(Debug)]
pub(crate) struct ConnectionQuotaGuard {
    quotas: Arc<Quotas>,
    who: Principal,
    name: String,
}

impl ConnectionQuotaGuard {
    /// Returns the name of the connection's principal.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for ConnectionQuotaGuard {
    fn drop(&mut self) {
        self.quotas.with(&self.who, |used| used.connections = used.connections.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::FaultKind;

    fn who(name: &str) -> Principal {
        Principal::parse(name).expect("well formed")
    }

    #[test]
    fn attack_37_many_connections_are_one_quota() {
        let quotas = Arc::new(Quotas::new(Quota { max_connections: 2, max_publish_rate: 10 }));
        let ann = who("user:ann");
        let bob = who("user:bob");
        let mut open: Vec<_> =
            (0..2).map(|_| quotas.connect(&ann).expect("within the quota")).collect();
        let refused = quotas.connect(&ann).expect_err("over the quota");
        assert_eq!(refused.kind, FaultKind::Exhausted);
        assert!(refused.message.contains("auth.max_connections"), "{refused}");
        quotas.connect(&bob).expect("each principal has its own quota");

        assert_eq!(quotas.publish(&ann, Tick(0), 10), Ok(()));
        open.clear();
        open.push(quotas.connect(&ann).expect("the others are closed"));
        let refused =
            quotas.publish(&ann, Tick(0), 1).expect_err("reconnecting does not reset the quota");
        assert!(refused.message.contains("auth.max_publish_rate"), "{refused}");
        assert_eq!(quotas.publish(&bob, Tick(0), 1), Ok(()));
        assert_eq!(quotas.publish(&ann, Tick(1_000), 1), Ok(()));
    }
}
