//! Keeps the queues that a stream's patterns may not join yet, because of their named or continued
//! tasks.
//!
//! The client must not retry such a queue itself. It would do so by name, and that adds the
//! subscription as soon as the queue's limits have ended. So it gets a final refusal, and the
//! stream joins the queue for it once the catalog allows that.

use super::patterns::PatternMatch;
use danube_broker_access::shares::Permit;
use danube_catalog::Catalog;
use danube_core::{SubscriptionName, TopicId};
use std::collections::BTreeMap;

/// The matches that were left out, by consumer and topic. Each counts as a member of the stream.
#[derive(Default)]
pub(super) struct LeftOut {
    waiting: BTreeMap<(u32, TopicId), Waiting>,
    joinable: BTreeMap<(u32, TopicId), Waiting>,
}

struct Waiting {
    found: PatternMatch,
    subscription: SubscriptionName,
    _permit: Permit,
}

impl LeftOut {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn insert(
        &mut self,
        view: &Catalog,
        found: PatternMatch,
        subscription: SubscriptionName,
        permit: Permit,
    ) {
        let Some(topic) = view.topic(&found.topic) else { return };
        let key = (found.consumer, topic.id);
        self.waiting.insert(key, Waiting { found, subscription, _permit: permit });
    }

    pub(super) fn close(&mut self, consumer: u32) {
        self.waiting.retain(|(of, _), _| *of != consumer);
        self.joinable.retain(|(of, _), _| *of != consumer);
    }

    /// Forgets the deleted topics, and finds those that may be joined now.
    pub(super) fn review(&mut self, view: &Catalog) {
        self.waiting.retain(|(_, topic), _| view.topic_by_id(*topic).is_some());
        self.joinable.extend(self.waiting.extract_if(.., |_, one| {
            view.check_pattern_may_join(&one.found.topic, &one.subscription).is_ok()
        }));
    }

    /// Returns the next match that [`review`](Self::review) has found to be joinable.
    pub(super) fn next_joinable(&mut self) -> Option<PatternMatch> {
        self.joinable.pop_first().map(|(_, one)| one.found)
    }
}
