//! Counts memory that this broker's topics keep outside the catalog against their namespaces.
//!
//! A topic reserves memory before work that it can refuse, and reports its actual use soon
//! afterwards. That use can exceed the namespace's share, because stored data is always loaded. The
//! excess is not taken from the pool, so it causes refusals only for its own namespace.

use super::pool::Stored;
use super::stored::amount;
use super::{Holder, Permit, Pool, Resource, Shares};
use danube_catalog::Catalog;
use danube_core::delivery::StateLimit;
use danube_core::{Fault, NamespaceName, TopicId, TopicName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// `report` acquires memory quota in steps of at most this size, because the pool would let a
/// namespace's first request take all free memory.
const STEP_BYTES: u64 = 1 << 20;

/// Tracks each topic's use of one memory quota. A topic that uses none of it has no entry.
pub struct TopicMemory {
    resource: Resource,
    pool: Pool,
    /// The advice in the error for a namespace that has used up its share.
    remedy: &'static str,
    counts: Mutex<Counts>,
    /// The number of namespaces that use more memory than they were granted.
    exceeding: AtomicUsize,
}

#[derive(Default)]
struct Counts {
    topics: HashMap<TopicId, TopicCount>,
    namespaces: HashMap<NamespaceName, NamespaceCount>,
}

struct TopicCount {
    namespace: NamespaceName,
    bytes: u64,
}

struct NamespaceCount {
    bytes: u64,
    /// The quota reserved for `bytes`. It is smaller than `bytes` if the namespace exceeds its
    /// share.
    permit: Permit,
}

impl NamespaceCount {
    fn excess(&self) -> u64 {
        self.bytes.saturating_sub(self.permit.amount())
    }

    fn cover(&mut self, stored: Stored) {
        self.permit.shrink_to(self.bytes);
        let mut step = self.excess().min(STEP_BYTES);
        while step > 0 {
            let is_taken = self.permit.grow_beside(stored, step);
            step = if is_taken { step.min(self.excess()) } else { step / 2 };
        }
    }
}

impl TopicMemory {
    pub fn new(shares: &Shares, resource: Resource, remedy: &'static str) -> TopicMemory {
        TopicMemory {
            resource,
            pool: shares.pool(resource).clone(),
            remedy,
            counts: Mutex::default(),
            exceeding: AtomicUsize::new(0),
        }
    }

    /// Sets a topic's memory use to `bytes`, which replaces what it has reserved since its last
    /// report.
    pub fn report(&self, view: &Catalog, id: TopicId, name: &TopicName, bytes: u64) {
        if bytes == 0 {
            return self.forget(id);
        }
        let namespace = name.namespace();
        let stored = self.stored(view, &namespace);
        let mut counts = self.counts.lock();
        let topic = TopicCount { namespace: namespace.clone(), bytes };
        let before = counts.topics.insert(id, topic).map_or(0, |topic| topic.bytes);
        self.update(&mut counts, &namespace, |count| {
            count.bytes = count.bytes - before + bytes;
            count.cover(stored);
        });
    }

    /// Reserves `bytes` more memory for a topic, until it next reports its actual use.
    ///
    /// # Errors
    /// `Exhausted`, with the names of the limit and its setting, if the namespace has its share.
    pub fn reserve(
        &self,
        view: &Catalog,
        id: TopicId,
        name: &TopicName,
        bytes: u64,
    ) -> Result<(), Fault> {
        let namespace = name.namespace();
        let stored = self.stored(view, &namespace);
        let mut counts = self.counts.lock();
        self.update(&mut counts, &namespace, |count| {
            let missing = count.excess() + bytes;
            if missing > 0 && !count.permit.grow_beside(stored, missing) {
                return Err(count.permit.account().refusal_with(self.remedy));
            }
            count.bytes += bytes;
            Ok(())
        })?;
        if bytes > 0 {
            counts.topics.entry(id).or_insert(TopicCount { namespace, bytes: 0 }).bytes += bytes;
        }
        Ok(())
    }

    /// Returns whether any namespace keeps more than its share. It takes no lock.
    pub fn is_exceeded(&self) -> bool {
        self.exceeding.load(Relaxed) > 0
    }

    /// Returns whether the namespace of `topic` keeps more than its share.
    pub fn is_exceeded_by(&self, topic: &TopicName) -> bool {
        self.limit_of(topic) != StateLimit::None
    }

    /// Returns how far the namespace of `topic` is past its share. It takes no lock unless some
    /// namespace is.
    pub fn limit_of(&self, topic: &TopicName) -> StateLimit {
        if !self.is_exceeded() {
            return StateLimit::None;
        }
        let counts = self.counts.lock();
        let count = counts.namespaces.get(&topic.namespace());
        count.map_or(StateLimit::None, |count| StateLimit::of(count.bytes, count.permit.amount()))
    }

    /// Releases all memory quota that a topic holds on this broker.
    pub fn forget(&self, id: TopicId) {
        let mut counts = self.counts.lock();
        let Some(topic) = counts.topics.remove(&id) else { return };
        self.update(&mut counts, &topic.namespace, |count| {
            count.bytes -= topic.bytes;
            count.permit.shrink_to(count.bytes);
        });
    }

    fn stored(&self, view: &Catalog, namespace: &NamespaceName) -> Stored {
        Stored {
            total: amount(view.footprint(), self.resource),
            own: amount(view.footprint_of(namespace), self.resource),
        }
    }

    fn update<T>(
        &self,
        counts: &mut Counts,
        namespace: &NamespaceName,
        change: impl FnOnce(&mut NamespaceCount) -> T,
    ) -> T {
        let count = counts.namespaces.entry(namespace.clone()).or_insert_with(|| {
            let account = self.pool.account(&Holder::Namespace(namespace.clone()));
            NamespaceCount { bytes: 0, permit: account.empty_permit() }
        });
        let was_exceeding = count.excess() > 0;
        let outcome = change(count);
        match (was_exceeding, count.excess() > 0) {
            (false, true) => _ = self.exceeding.fetch_add(1, Relaxed),
            (true, false) => _ = self.exceeding.fetch_sub(1, Relaxed),
            _ => {}
        }
        if count.bytes == 0 {
            counts.namespaces.remove(namespace);
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::SharedLimits;

    #[test]
    fn an_excess_causes_refusals_only_for_its_own_namespace() {
        let mut limits = SharedLimits::default();
        limits.set(Resource::StateBytes, 1_600);
        let memory = TopicMemory::new(&Shares::new(&limits), Resource::StateBytes, "wait");
        let view = Catalog::default();
        let greedy = TopicName::parse("/greedy/jobs").unwrap();
        let quiet = TopicName::parse("/quiet/jobs").unwrap();
        memory.reserve(&view, TopicId(1), &greedy, 100).unwrap();
        memory.report(&view, TopicId(1), &greedy, 5_000);
        assert_eq!(memory.pool.status().used, 1_200);
        assert!(memory.is_exceeded());
        assert!(memory.reserve(&view, TopicId(2), &greedy, 0).is_err());
        memory.reserve(&view, TopicId(3), &quiet, 100).unwrap();
        assert!(memory.is_exceeded_by(&greedy) && !memory.is_exceeded_by(&quiet));
        assert_eq!(memory.limit_of(&greedy), StateLimit::Stop);

        memory.report(&view, TopicId(1), &greedy, 500);
        assert!(!memory.is_exceeded());
        memory.reserve(&view, TopicId(2), &greedy, 100).unwrap();
        for id in 1..=3 {
            memory.forget(TopicId(id));
        }
        assert_eq!(memory.pool.status().used, 0);
        assert!(memory.counts.lock().namespaces.is_empty());
    }
}
