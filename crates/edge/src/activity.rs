//! Selects the topics that the forwarder's periodic jobs visit, so that idle topics cost nothing.

use danube_core::{TopicId, TopicName};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// Number of further topics that each round visits in rotation. That finds changes which nothing
/// reports, such as a seek of the `edge` subscription by an operator.
const SWEPT_PER_ROUND: usize = 256;
/// How many polls in a row must find nothing to forward before a topic counts as inactive. One is
/// not enough, because a publish marks its topic as active before the message is in the log.
const IDLE_ROUNDS: u8 = 4;

/// The forwarded topics whose log or sender has changed since the forwarder last asked.
#[derive(Default)]
pub(crate) struct ChangedTopics(Mutex<BTreeSet<TopicName>>);

impl ChangedTopics {
    pub(crate) fn report(&self, topic: &TopicName) {
        let mut names = self.0.lock();
        if !names.contains(topic) {
            names.insert(topic.clone());
        }
    }

    pub(crate) fn take(&self) -> BTreeSet<TopicName> {
        std::mem::take(&mut self.0.lock())
    }
}

/// A value for each forwarded topic, and which of the topics are active.
pub(crate) struct ActivityMap<T> {
    all: BTreeMap<TopicId, T>,
    /// For each active topic, how many more times the forwarder must find it idle before it becomes
    /// inactive.
    active: BTreeMap<TopicId, u8>,
    last_swept: TopicId,
}

impl<T> ActivityMap<T> {
    pub(crate) fn new() -> ActivityMap<T> {
        ActivityMap { all: BTreeMap::new(), active: BTreeMap::new(), last_swept: TopicId(0) }
    }

    pub(crate) fn all(&self) -> &BTreeMap<TopicId, T> {
        &self.all
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = &T> {
        self.active.keys().filter_map(|id| self.all.get(id))
    }

    pub(crate) fn insert(&mut self, id: TopicId, value: T) {
        self.all.insert(id, value);
        self.activate(id);
    }

    pub(crate) fn remove(&mut self, id: TopicId) -> Option<T> {
        self.active.remove(&id);
        self.all.remove(&id)
    }

    /// Marks a topic as active, so that the forwarder visits it. Returns false if the topic is
    /// unknown.
    pub(crate) fn activate(&mut self, id: TopicId) -> bool {
        let is_known = self.all.contains_key(&id);
        if is_known {
            self.active.insert(id, IDLE_ROUNDS);
        }
        is_known
    }

    /// Ends a round of visits, which has found nothing left to do for the topics in `idle`.
    pub(crate) fn end_round(&mut self, idle: &BTreeSet<TopicId>) {
        self.active.retain(|id, rounds| {
            *rounds = if idle.contains(id) { *rounds - 1 } else { IDLE_ROUNDS };
            *rounds > 0
        });
        let later = self.all.range((Excluded(self.last_swept), Unbounded));
        let earlier = self.all.range(..=self.last_swept);
        for (id, _) in later.chain(earlier).take(SWEPT_PER_ROUND) {
            self.active.entry(*id).or_insert(1);
            self.last_swept = *id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: TopicId = TopicId(5);

    fn run_round(topics: &mut ActivityMap<TopicId>) -> BTreeSet<TopicId> {
        let visited: BTreeSet<_> = topics.active().copied().collect();
        topics.end_round(&visited.iter().copied().filter(|id| *id != BUSY).collect());
        visited
    }

    #[test]
    fn a_round_visits_the_active_topics_and_a_bounded_number_of_idle_ones() {
        let mut topics = ActivityMap::new();
        (0..10_000).map(TopicId).for_each(|id| topics.insert(id, id));
        for _ in 0..IDLE_ROUNDS {
            assert_eq!(run_round(&mut topics).len(), 10_000);
        }

        topics.activate(TopicId(9));
        for _ in 0..IDLE_ROUNDS {
            assert!(run_round(&mut topics).contains(&TopicId(9)));
        }
        let mut seen = BTreeSet::new();
        for _ in 0..10_000_usize.div_ceil(SWEPT_PER_ROUND) {
            let visited = run_round(&mut topics);
            assert!(visited.contains(&BUSY) && visited.len() <= SWEPT_PER_ROUND + 1);
            seen.extend(visited);
        }
        assert_eq!(seen.len(), 10_000);
    }
}
