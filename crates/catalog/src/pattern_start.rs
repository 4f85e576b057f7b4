//! Decides whether a pattern may join a topic, and where it starts on one that is new to it.

use crate::topic::DeletedSubscription;
use crate::{Catalog, Topic};
use danube_core::{Fault, Offset, Position, SubscriptionName, TopicName};

/// Maximum number of deleted subscriptions that a topic remembers; the oldest is forgotten first.
const DELETED_SUBSCRIPTIONS_MAX: usize = 8;

impl Catalog {
    /// Fails if a pattern would add `subscription` as the second one of a queue that has or had
    /// named or continued tasks. The queue would then refuse all further ones. Also fails if the
    /// subscription was deleted.
    pub fn check_pattern_may_join(
        &self,
        partition: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<(), Fault> {
        self.check_not_retired(partition, subscription)?;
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
}

impl Topic {
    /// Returns where a pattern's subscription starts on a topic that is newer than the pattern.
    /// The `requested` position skips only the history of older topics, and another subscription
    /// that was faster to join a new queue takes no task away.
    pub fn start_on_new_match(
        &self,
        subscription: &SubscriptionName,
        requested: Option<Position>,
    ) -> Offset {
        match requested {
            Some(Position::Earliest) => Offset(0),
            None if !self.has_task_intent() => self.inherited_end(),
            _ => self.start_as_new(subscription),
        }
    }

    /// Returns where a pattern's subscription starts on a topic that is new to it. That skips what
    /// a branch has inherited, and what was published before this subscription, or the topic's last
    /// one, was deleted.
    pub fn start_as_new(&self, subscription: &SubscriptionName) -> Offset {
        let deleted = self.deleted_subscriptions.iter().find(|found| found.name == *subscription);
        let deleted_at = deleted.map_or(Offset(0), |deleted| deleted.end);
        self.inherited_end().max(self.unsubscribed_from).max(deleted_at)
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
        deleted.push(DeletedSubscription { name: name.clone(), end, is_retired: false });
    }
}
