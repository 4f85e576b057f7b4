//! Decides which topics are new to a consumer that follows a pattern, and where it starts on them.
//!
//! The catalog does not store patterns. A consumer has followed one for as long as its subscription
//! has existed on a matching topic, whether or not it was connected.

use crate::change::{Change, Command};
use crate::topic::DeletedSubscription;
use crate::{Catalog, ORDER_LEVEL, Topic};
use danube_core::clock::is_in_future;
use danube_core::{Fault, Offset, SubscriptionName, TopicId, TopicName, TopicPattern, WallMs};

/// Maximum number of deleted subscriptions that a topic remembers; the oldest is forgotten first.
const DELETED_SUBSCRIPTIONS_MAX: usize = 8;

impl Catalog {
    /// Raises the format level of a command that deletes one of a topic's several subscriptions, so
    /// that the topic remembers its end offset. This never raises the level of a cluster.
    #[must_use]
    pub fn with_subscription_ends(&self, mut command: Command) -> Command {
        if self.level < ORDER_LEVEL
            && self.accepts_level(ORDER_LEVEL)
            && self.leaves_other_subscriptions(&command.change)
        {
            command.level = command.level.max(ORDER_LEVEL);
        }
        command
    }

    /// Returns whether `change` deletes a subscription of a topic that has had messages and has
    /// another subscription.
    fn leaves_other_subscriptions(&self, change: &Change) -> bool {
        match change {
            Change::DeleteSubscription(delete) => delete.ends.iter().any(|(name, end)| {
                let Some(topic) = self.topic(name).filter(|_| *end > Offset(0)) else {
                    return false;
                };
                let mut names = topic.subscriptions.keys();
                !topic.is_for_export(&delete.subscription)
                    && names.any(|name| *name != delete.subscription && !topic.is_for_export(name))
            }),
            Change::ApplySteps(apply) => {
                let mut changes = apply.steps.iter().flat_map(|step| &step.changes);
                changes.any(|change| self.leaves_other_subscriptions(change))
            }
            _ => false,
        }
    }

    /// Fails if a pattern would add `subscription` as the second one of a queue that has or had
    /// named or continued tasks. The queue would then refuse all further ones.
    pub fn check_pattern_may_join(
        &self,
        partition: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<(), Fault> {
        let Some(topic) = self.topic(partition) else { return Ok(()) };
        if topic.subscriptions.contains_key(subscription) || subscription.is_export() {
            return Ok(());
        }
        topic.check_second_runner(partition, subscription)?;
        // A partition that was added after the limits ended has no mark of its own.
        let base = partition.base();
        let is_kept_out = self.first_partition(&base).is_some_and(|first| {
            first.keeps_patterns_out() && !first.subscriptions.contains_key(subscription)
        });
        if is_kept_out && topic.runners().next().is_some() {
            return Err(Fault::precondition(format!(
                "queue `{base}` has had named or continued tasks, and a second subscription would \
                 exclude further ones, so no pattern adds it; to add it, run `danube ctl topics \
                 create-subscription {base} -s {subscription}`"
            )));
        }
        Ok(())
    }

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
    /// Returns whether the topic appeared after a pattern was first followed, at `since`. If the
    /// clock has been set back since then, the order is unknown. The topic then counts as new, so
    /// that no message is skipped.
    pub fn is_new_since(&self, since: Option<WallMs>, now: WallMs) -> bool {
        since.is_some_and(|since| since <= self.created_at || is_in_future(since, now))
    }

    /// Returns where a pattern's subscription starts on a topic that is new to it. That skips what
    /// a branch has inherited, and what was published before this subscription, or the topic's last
    /// one, was deleted.
    pub fn start_as_new(&self, subscription: &SubscriptionName) -> Offset {
        let inherited_end = self.branch_of.as_ref().map_or(Offset(0), |branch| branch.end);
        let deleted = self.deleted_subscriptions.iter().find(|found| found.name == *subscription);
        let deleted_at = deleted.map_or(Offset(0), |deleted| deleted.end);
        inherited_end.max(self.unsubscribed_from).max(deleted_at)
    }

    /// Records that the subscription `name` was deleted when the topic ended at `end`.
    pub(crate) fn remember_deletion(&mut self, name: &SubscriptionName, end: Offset) {
        if end == Offset(0) {
            return;
        }
        let deleted = &mut *self.deleted_subscriptions;
        deleted.retain(|earlier| earlier.name != *name);
        if deleted.len() >= DELETED_SUBSCRIPTIONS_MAX {
            deleted.remove(0);
        }
        deleted.push(DeletedSubscription { name: name.clone(), end });
    }
}
