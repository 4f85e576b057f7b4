//! Names the copies of a topic's data that a purge does not reach.

use crate::{Catalog, Companion, Topic, TopicRole};
use danube_core::TopicName;

/// How many archives of step logs one warning names.
const ARCHIVES_NAMED: usize = 10;

impl Catalog {
    /// Returns a warning for each kind of data that outlasts a purge of the partition `name`.
    pub fn purge_warnings(&self, name: &TopicName) -> Vec<String> {
        let Some(topic) = self.topic(name) else { return Vec::new() };
        let former_owners = self.former_owners(topic.id).map(|node| {
            format!(
                "broker {node} still has the log of `{name}` from before a failover. When it \
                 returns, it can republish messages that only its disk has; purge again then"
            )
        });
        former_owners.chain(self.dead_steps_warning(name, topic)).collect()
    }

    fn dead_steps_warning(&self, name: &TopicName, target: &Topic) -> Option<String> {
        if self.topic_role(name) != TopicRole::DeadLetters {
            return None;
        }
        let archives: Vec<String> = self
            .topics_in(&name.namespace())
            .filter(|(_, queue)| self.companion(queue.id, Companion::DeadSteps).is_some())
            .filter(|(source, queue)| {
                self.dead_letter_targets(source, queue).any(|other| other.id == target.id)
            })
            .map(|(_, queue)| format!("`{}`", Companion::DeadSteps.topic(queue.id)))
            .take(ARCHIVES_NAMED + 1)
            .collect();
        let named = archives.chunks(ARCHIVES_NAMED).next()?.join(", ");
        let more = if archives.len() > ARCHIVES_NAMED { " and others" } else { "" };
        Some(format!(
            "the steps of dead tasks stay in {named}{more} for the retention time of `{name}`. \
             Purge that too, unless you will retry a dead letter of the same queue"
        ))
    }
}
