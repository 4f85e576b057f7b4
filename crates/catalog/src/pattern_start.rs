//! Decides which topics are new to a consumer that follows a pattern, and where it starts on them.
//!
//! The catalog does not store patterns. A consumer has followed one for as long as its subscription
//! has existed on a matching topic, whether or not it was connected.

use crate::{Catalog, Topic};
use danube_core::{Offset, SubscriptionName, TopicId, TopicName, TopicPattern, WallMs};

impl Catalog {
    /// Returns when `subscription` was first created on a topic that `pattern` selects and
    /// `is_visible` accepts. Takes time linear in the number of topics.
    pub fn pattern_followed_since(
        &self,
        pattern: &TopicPattern,
        subscription: &SubscriptionName,
        is_visible: impl Fn(&TopicName) -> bool,
    ) -> Option<WallMs> {
        let mut since: Option<WallMs> = None;
        for (_, name) in self.topics_from(TopicId(0)) {
            let Some(record) =
                self.topic(name).and_then(|topic| topic.subscriptions.get(subscription))
            else {
                continue;
            };
            if since.is_none_or(|since| record.created_at < since)
                && self.pattern_selects(pattern, name)
                && is_visible(name)
            {
                since = Some(record.created_at);
            }
        }
        since
    }
}

impl Topic {
    /// Returns whether the topic appeared after a pattern was first followed, at `since`.
    pub fn is_new_since(&self, since: Option<WallMs>) -> bool {
        since.is_some_and(|since| since <= self.created_at)
    }

    /// Returns where a pattern's subscription starts on a topic that is new to it. That skips what
    /// a branch has inherited, and what was published before the last subscription was deleted.
    pub fn start_as_new(&self) -> Offset {
        let inherited_end = self.branch_of.as_ref().map_or(Offset(0), |branch| branch.end);
        inherited_end.max(self.unsubscribed_from)
    }
}
