//! The queue of the audit log, which records administrative changes and denied calls.
//!
//! A call submits an entry and waits until it is stored. One task appends the entries to the audit
//! topic, which clients may read but not write. [`danube_keys::AuditChain`] defines the
//! tamper-evident format.
//!
//! Invariant: no administrative change starts while the audit log is known to be unwritable.
//! Denials above a rate limit are only counted, so they cannot fill the disk. Each caller has a
//! share of that rate, so that it cannot hide the denials of another.

use crate::shares::Holder;
use crate::shares::rule::{HolderClass, Usage};
use danube_core::{Fault, WallMs};
use danube_keys::AuditEntry;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::{mpsc, oneshot};

/// Capacity of the queue of audit entries that wait to be written.
const QUEUED_ENTRIES_MAX: usize = 1_024;
/// Maximum number of denials of one caller per second that get their own audit entry.
const DENIALS_MAX: u64 = 20;
/// Maximum number of denials per second that get their own audit entry, for all principals
/// together. The callers without a valid token share a second limit of this size.
const ALL_DENIALS_MAX: u64 = 160;

/// An audit entry and the sender for the result of its write.
type AuditWrite = (AuditEntry, oneshot::Sender<Result<(), Fault>>);

/// The handle through which calls submit entries to the audit log.
pub struct Audit {
    entries: mpsc::Sender<AuditWrite>,

    denials: Mutex<Denials>,
    /// Whether the most recent write to the audit log failed.
    is_failing: Arc<AtomicBool>,
}

/// The writer's end of an [`Audit`].
pub struct AuditQueue {
    /// Entries to write, each with the sender for the result of its write.
    pub entries: mpsc::Receiver<AuditWrite>,
    /// To be set by the writer while its last write has failed.
    pub is_failing: Arc<AtomicBool>,
}

/// The caller of a denied call.
enum Denied {
    Principal(String),
    /// The network of a caller without a valid token, if its address is known.
    Network(Option<Holder>),
}

impl Denied {
    fn of(entry: &AuditEntry) -> Denied {
        if let Some(principal) = &entry.who {
            return Denied::Principal(principal.clone());
        }
        let address = entry.from.as_deref().and_then(|address| address.parse().ok());
        Denied::Network(address.map(|address| Holder::unidentified(address, true)))
    }
}

/// Rate limiter for the audit entries of denied calls.
#[derive(Default)]
struct Denials {
    second: u64,
    /// The number of audit entries written for each caller in the current second.
    of_principals: HashMap<String, u64>,
    of_networks: HashMap<Option<Holder>, u64>,
    missed: u64,
}

impl Denials {
    /// Returns the number of denials skipped since the last logged one, or `None` if the denial at
    /// `now` exceeds the caller's share of the rate limit.
    fn take(&mut self, caller: Denied, now: WallMs) -> Option<u64> {
        if self.second != now.0 / 1_000 {
            *self = Denials { second: now.0 / 1_000, missed: self.missed, ..Denials::default() };
        }
        let is_written = match caller {
            Denied::Principal(name) => count_if_allowed(&mut self.of_principals, name),
            Denied::Network(network) => count_if_allowed(&mut self.of_networks, network),
        };
        if !is_written {
            self.missed += 1;
            return None;
        }
        Some(std::mem::take(&mut self.missed))
    }
}

fn count_if_allowed<K: Eq + Hash>(written: &mut HashMap<K, u64>, caller: K) -> bool {
    let own = written.get(&caller).copied().unwrap_or(0);
    let usage = Usage { used: written.values().sum(), ..Usage::empty(ALL_DENIALS_MAX) };
    let is_allowed = own < DENIALS_MAX && usage.allows(HolderClass::Tenant, own, 1);
    if is_allowed {
        written.insert(caller, own + 1);
    }
    is_allowed
}

impl Audit {
    /// Returns the end for callers and the end for the task that writes the audit topic.
    pub fn new() -> (Audit, AuditQueue) {
        let (tx, rx) = mpsc::channel(QUEUED_ENTRIES_MAX);
        let is_failing = Arc::new(AtomicBool::new(false));
        let queue = AuditQueue { entries: rx, is_failing: Arc::clone(&is_failing) };
        (Audit { entries: tx, denials: Mutex::default(), is_failing }, queue)
    }

    /// Writes a denial to the audit log and waits for the write. Above the rate limit, only counts
    /// it.
    pub(crate) async fn denied(&self, entry: AuditEntry) {
        let missed = self.denials.lock().take(Denied::of(&entry), entry.at);
        if let Some(missed) = missed
            && let Err(fault) = self.write(AuditEntry { missed, ..entry }).await
        {
            tracing::error!(%fault, "cannot write a denied request to the audit log");
        }
    }

    /// Queues a denial for the audit log without waiting. Only counts it if the queue is full or
    /// the rate limit is exceeded.
    pub(crate) fn denied_without_waiting(&self, entry: AuditEntry) {
        let mut denials = self.denials.lock();
        let Some(missed) = denials.take(Denied::of(&entry), entry.at) else { return };
        let (result_tx, _) = oneshot::channel();
        if self.entries.try_send((AuditEntry { missed, ..entry }, result_tx)).is_err() {
            denials.missed += missed + 1;
        }
    }

    /// Writes an audit entry and waits until it is as durable as the audit topic is configured to
    /// be.
    ///
    /// # Errors
    /// The write error, or `Retry` if the broker is stopping.
    pub(crate) async fn write(&self, entry: AuditEntry) -> Result<(), Fault> {
        let (result_tx, result_rx) = oneshot::channel();
        let stopping = || Fault::retry("the broker is stopping; try again");
        self.entries.send((entry, result_tx)).await.map_err(|_| stopping())?;
        result_rx.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Returns whether the most recent write to the audit log failed.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ann() -> Denied {
        Denied::Principal("user:ann".to_owned())
    }

    #[test]
    fn a_flood_from_many_networks_is_bounded_and_hides_no_principal() {
        let mut denials = Denials::default();
        let mut written = 0;
        for host in (0..=255).cycle().take(10_000) {
            let network = Holder::unidentified([10, 0, 0, host].into(), true);
            written += u64::from(denials.take(Denied::Network(Some(network)), WallMs(0)).is_some());
        }
        assert!(written <= ALL_DENIALS_MAX);
        assert!(denials.take(ann(), WallMs(0)).is_some());
    }

    #[test]
    fn denials_over_the_rate_limit_are_counted_and_not_written() {
        let mut denials = Denials::default();
        let taken: Vec<_> = (0..50).map(|_| denials.take(ann(), WallMs(7_100))).collect();
        assert_eq!(taken.iter().filter(|line| **line == Some(0)).count(), DENIALS_MAX as usize);
        assert_eq!(denials.take(ann(), WallMs(8_000)), Some(30));
        assert_eq!(denials.take(ann(), WallMs(8_001)), Some(0));
    }
}
