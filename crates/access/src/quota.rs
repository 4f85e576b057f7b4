//! What one principal may use of this broker, over all its connections together.
//!
//! Topics and namespaces have limits of their own, which count whoever comes. These count by who it is, so that
//! one program that runs wild, or one person, takes nothing from the others.
//!
//! Law: more connections get nobody more of anything, and nor does coming back.

use crate::options::Quota;
use danube_catalog::security::Principal;
use danube_core::rate::RateLimit;
use danube_core::{Fault, Tick};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Principals that are remembered after they have gone.
const GONE_MAX: usize = 10_000;

/// What all principals use.
#[derive(Debug, Default)]
pub struct Quotas {
    quota: Quota,
    used: Mutex<HashMap<Principal, Used>>,
}

/// What one of them uses.
#[derive(Debug)]
struct Used {
    connections: u32,
    publishes: RateLimit,
}

impl Quotas {
    pub(crate) fn new(quota: Quota) -> Quotas {
        Quotas { quota, used: Mutex::default() }
    }

    fn with<T>(&self, who: &Principal, look: impl FnOnce(&mut Used) -> T) -> T {
        let mut used = self.used.lock();
        if let Some(known) = used.get_mut(who) {
            return look(known);
        }
        if used.len() >= GONE_MAX {
            used.retain(|_, used| used.connections > 0);
        }
        let publishes = RateLimit::new(self.quota.max_publish_rate);
        look(used.entry(who.clone()).or_insert(Used { connections: 0, publishes }))
    }

    /// Counts a connection for `who`, until the answer is dropped.
    ///
    /// # Errors
    /// `Exhausted` if there are as many as there may be.
    pub(crate) fn connect(self: &Arc<Quotas>, who: &Principal) -> Result<Connected, Fault> {
        let max = self.quota.max_connections;
        self.with(who, |used| {
            if max > 0 && used.connections >= max {
                return Err(Fault::exhausted(format!(
                    "`{who}` has {max} connections to this broker, as many as its auth.max_connections \
                     allows; close some, or share one"
                )));
            }
            used.connections += 1;
            Ok(())
        })?;
        Ok(Connected { quotas: Arc::clone(self), who: who.clone(), name: who.to_string() })
    }

    /// Lets `who` publish `count` messages at `now`.
    ///
    /// # Errors
    /// `Exhausted` if there were too many just now.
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
                "`{who}` is at this broker's auth.max_publish_rate of {max} messages per second; retry \
                 after {ms} ms"
            ))),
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

/// A connection that counts.
#[derive(Debug)]
pub(crate) struct Connected {
    quotas: Arc<Quotas>,
    who: Principal,
    name: String,
}

impl Connected {
    /// Whose it is.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

impl Drop for Connected {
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
        let (ann, bob) = (who("user:ann"), who("user:bob"));
        let mut open: Vec<_> = (0..2).map(|_| quotas.connect(&ann).expect("two")).collect();
        let refused = quotas.connect(&ann).expect_err("three");
        assert_eq!(refused.kind, FaultKind::Exhausted);
        assert!(refused.message.contains("auth.max_connections"), "{refused}");
        quotas.connect(&bob).expect("another has his own");

        assert_eq!(quotas.publish(&ann, Tick(0), 10), Ok(()));
        open.clear();
        open.push(quotas.connect(&ann).expect("the others are closed"));
        let refused = quotas.publish(&ann, Tick(0), 1).expect_err("coming back changes nothing");
        assert!(refused.message.contains("auth.max_publish_rate"), "{refused}");
        assert_eq!(quotas.publish(&bob, Tick(0), 1), Ok(()));
        assert_eq!(quotas.publish(&ann, Tick(1_000), 1), Ok(()));
    }
}
