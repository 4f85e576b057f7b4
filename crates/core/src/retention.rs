//! Retention policies, and their defaults for each intent (workload profile). The log enforces
//! them.
//!
//! A message is *finished* once a subscription has acknowledged, dead-lettered or skipped it. A
//! message that any subscription has not finished is kept regardless of its age, unless the policy
//! sets `past_unfinished`. Finished messages after it can still be deleted, unless the policy sets
//! `is_contiguous`.
//!
//! | topic | finished messages | age limit | size limit |
//! |---|---|---|---|
//! | `task_queue` | may be deleted at once | | |
//! | `task_queue` with task trees | kept | 1 hour | 512 MiB |
//! | `<topic>-dlq` | kept, and without a limit while pending | 30 days | |
//! | `event_stream`, no intent | kept | 7 days | 10 GiB |
//! | `audit_log` | kept | | |
//! | `realtime` | never stored | | |

use crate::intent::{Intent, StreamSettings};
use crate::name::TopicName;
use serde::{Deserialize, Serialize};

const HOUR_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The retention policy of a topic. Whichever limit is reached first applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    /// Age at which a message may be deleted, in milliseconds since it was published.
    pub time_ms: Option<u64>,
    /// Stored size of the topic, in bytes, above which its oldest messages may be deleted.
    pub bytes: Option<u64>,
    /// Whether a message may be deleted as soon as every subscription has acknowledged or otherwise
    /// settled it. A topic without subscriptions keeps its messages.
    pub drop_finished: bool,
    /// Whether the age and size limits also delete messages that a subscription has not yet
    /// consumed.
    pub past_unfinished: bool,
    /// Whether an unfinished message also keeps all later ones, so that the topic has no holes.
    pub is_contiguous: bool,
    /// Whether messages past the age and size limits stay readable until their space is reclaimed.
    pub stays_readable: bool,
    /// Whether a message counts as unfinished until it is replayed or discarded as a dead letter.
    pub keeps_pending: bool,
}

impl Retention {
    /// A policy that never deletes messages.
    pub const FOREVER: Retention = Retention {
        time_ms: None,
        bytes: None,
        drop_finished: false,
        past_unfinished: false,
        is_contiguous: false,
        stays_readable: false,
        keeps_pending: false,
    };

    /// Adjusts the policy for a topic whose tasks have parent-child links (`has_trees`), so that
    /// completed tasks can still be shown in their task tree. Instead of being deleted on
    /// completion, they are kept up to the age and size limits (1 hour and 512 MiB unless already
    /// set).
    #[must_use]
    pub fn with_trees(self, has_trees: bool) -> Retention {
        if !(has_trees && self.drop_finished) {
            return self;
        }
        let time_ms = self.time_ms.or(Some(HOUR_MS));
        let bytes = self.bytes.or(Some(512 << 20));
        // Tasks do not count as expired by an age that the user has not set.
        let stays_readable = self.time_ms.is_none();
        Retention { time_ms, bytes, drop_finished: false, stays_readable, ..self }
    }

    /// Returns the default retention of `topic`, based on its intent (workload profile).
    pub fn by_default(topic: &TopicName, settings: Option<&StreamSettings>) -> Retention {
        if topic.is_dead_letter() {
            return Retention { time_ms: Some(30 * DAY_MS), ..Retention::FOREVER };
        }
        Retention::of_intent(settings.map(|settings| settings.intent))
    }

    /// Returns the default retention of a topic with this intent, whatever its name.
    pub fn of_intent(intent: Option<Intent>) -> Retention {
        match intent {
            Some(Intent::TaskQueue | Intent::Realtime) => {
                Retention { drop_finished: true, ..Retention::FOREVER }
            }
            Some(Intent::EventStream) | None => {
                Retention { time_ms: Some(7 * DAY_MS), bytes: Some(10 << 30), ..Retention::FOREVER }
            }
            Some(Intent::AuditLog) => Retention::FOREVER,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn default_retention_per_intent_is_pinned() {
        let mut table = String::new();
        let intents = [Intent::Realtime, Intent::EventStream, Intent::TaskQueue, Intent::AuditLog];
        for topic in ["/default/jobs", "/default/jobs-dlq"] {
            let topic = TopicName::parse(topic).expect("a name");
            for intent in intents.map(Some).into_iter().chain([None]) {
                let settings = intent.map(|intent| intent.expand(&topic));
                let Retention { time_ms, bytes, drop_finished, past_unfinished, .. } =
                    Retention::by_default(&topic, settings.as_ref());
                let days = time_ms.map(|ms| ms / DAY_MS);
                let intent = intent.map_or("none", Intent::as_str);
                table += &format!(
                    "{topic} {intent}: {days:?} days, {bytes:?} bytes, finished {drop_finished}, \
                     unfinished {past_unfinished}\n"
                );
            }
        }
        expect![[r#"
            /default/jobs realtime: None days, None bytes, finished true, unfinished false
            /default/jobs event_stream: Some(7) days, Some(10737418240) bytes, finished false, unfinished false
            /default/jobs task_queue: None days, None bytes, finished true, unfinished false
            /default/jobs audit_log: None days, None bytes, finished false, unfinished false
            /default/jobs none: Some(7) days, Some(10737418240) bytes, finished false, unfinished false
            /default/jobs-dlq realtime: Some(30) days, None bytes, finished false, unfinished false
            /default/jobs-dlq event_stream: Some(30) days, None bytes, finished false, unfinished false
            /default/jobs-dlq task_queue: Some(30) days, None bytes, finished false, unfinished false
            /default/jobs-dlq audit_log: Some(30) days, None bytes, finished false, unfinished false
            /default/jobs-dlq none: Some(30) days, None bytes, finished false, unfinished false
        "#]].assert_eq(&table);
    }
}
