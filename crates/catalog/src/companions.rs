//! Companions: the internal topics that hold a queue's or partition's task history, steps and
//! output, and what retries of its tasks need. Each is named after the id of its queue, and is
//! created on first use.
//!
//! Invariant: a companion is as durable as its queue, is in its placement group, and is deleted
//! with it.

use crate::{Catalog, Topic, TopicOverrides};
use danube_core::ids::TopicId;
use danube_core::intent::Intent;
use danube_core::name::TopicName;
use danube_core::task::QueuePolicy;
use std::fmt;

/// The format level of task results, permanent errors and workers' retry policies.
pub const RESULTS_LEVEL: u32 = 18;
/// The format level from which a task can wait for a yes-or-no answer, and brokers record who has
/// acted on a task.
pub const TASK_EVENTS_LEVEL: u32 = 20;
/// The format level of durable steps and task output.
pub const STEPS_LEVEL: u32 = 20;
/// The format level from which a task can be a workflow, be put on hold because its code has
/// changed, and defer other tasks until it ends.
pub const WORKFLOWS_LEVEL: u32 = 21;
/// First format level at which the limits of a queue with named or continued tasks can end.
pub const RELEASE_NAMES_LEVEL: u32 = 22;
/// The level from which every broker keeps a deferred task withdrawn when it copies a step log.
pub const WITHDRAWAL_LEVEL: u32 = 22;
/// The level from which every broker applies the listing filter `needs_answer`.
pub const NEEDS_ANSWER_LEVEL: u32 = 22;
/// How long the history of a queue without `keep_finished` is kept.
pub const KEPT_BY_DEFAULT_MS: u64 = 24 * 3_600_000;
/// How long a dead letter is kept by default, unless it is still pending.
pub const DEAD_LETTERS_KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// The shortest time for which a companion keeps a record, so that a waiting client gets it.
const KEPT_MS_MIN: u64 = 1_000;

/// A kind of internal topic that belongs to one queue or partition. Only brokers write to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Companion {
    /// The results, errors and attempts of tasks.
    History,
    /// The step logs of tasks.
    Steps,
    /// The output that tasks have streamed while running.
    Output,
    /// Copies of the step logs of dead tasks, which last as long as their dead letters.
    DeadSteps,
    /// Archived history events that link a dead-lettered child task to its retry and to that
    /// retry's result.
    Retries,
}

impl Companion {
    pub const ALL: [Companion; 5] = [
        Companion::History,
        Companion::Steps,
        Companion::Output,
        Companion::DeadSteps,
        Companion::Retries,
    ];

    /// Returns the name of this companion of a queue or partition.
    pub fn topic(self, queue: TopicId) -> TopicName {
        TopicName::parse(&format!("{}{queue}", self.prefix()))
            .expect("digits are a valid part of a name")
    }

    /// Returns the kind and the queue of the companion `name`.
    pub fn of(name: &TopicName) -> Option<(Companion, TopicId)> {
        Companion::ALL.into_iter().find_map(|kind| {
            let queue = name.as_str().strip_prefix(kind.prefix())?.parse().ok()?;
            Some((kind, TopicId(queue)))
        })
    }

    fn prefix(self) -> &'static str {
        match self {
            Companion::History => "/system/tasks/",
            Companion::Steps => "/system/steps/",
            Companion::Output => "/system/output/",
            Companion::DeadSteps => "/system/dead-steps/",
            Companion::Retries => "/system/retries/",
        }
    }

    /// Returns whether `topic`, whose name is reserved for a companion topic of this kind, really
    /// is one.
    ///
    /// Earlier versions let users create dead-letter topics with such reserved names. Those have
    /// settings, which a companion topic never has. History topics skip this check, because stored
    /// catalog changes were first applied without it.
    pub(crate) fn includes(self, topic: &Topic) -> bool {
        self == Companion::History || topic.settings.is_none()
    }

    fn overrides_for(self, queue: &Topic) -> TopicOverrides {
        let policy = QueuePolicy::parse(&queue.overrides.queue).unwrap_or_default();
        let retention_time_ms = match self {
            Companion::History => finished_kept_ms(&policy),
            // No time limit: a step's age does not show whether its task still needs it, so the
            // owning broker decides when to delete it.
            Companion::Steps => 0,
            Companion::Output => policy.keep_output_ms.max(KEPT_MS_MIN),
            // No time limit: the owning broker deletes the step logs of dead tasks according to the
            // retention of their dead-letter topics.
            Companion::DeadSteps => 0,
            // A parent task needs the records of its children's retries. The parent's queue is not
            // known here, so use the default retention of dead letters.
            Companion::Retries => DEAD_LETTERS_KEPT_MS,
        };
        TopicOverrides {
            persistence: Some(queue.persistence()),
            wal_sync_mode: Some(queue.wal_sync_mode()),
            retention_time_ms: Some(retention_time_ms),
            retention_bytes: Some(0),
            ..TopicOverrides::default()
        }
    }
}

impl fmt::Display for Companion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Companion::History => "history",
            Companion::Steps => "step log",
            Companion::Output => "output",
            Companion::DeadSteps => "archive of step logs",
            Companion::Retries => "archive of retries",
        })
    }
}

/// Returns the name of the history topic of a queue or partition.
pub fn history_topic(queue: TopicId) -> TopicName {
    Companion::History.topic(queue)
}

/// Returns whether `name` is reserved for a companion.
pub fn is_companion_topic(name: &TopicName) -> bool {
    name.as_str().starts_with(Companion::History.prefix()) || Companion::of(name).is_some()
}

/// Returns how long a queue keeps the result and the steps of a task after its end.
pub fn finished_kept_ms(policy: &QueuePolicy) -> u64 {
    policy.keep_finished_ms.unwrap_or(KEPT_BY_DEFAULT_MS).max(KEPT_MS_MIN)
}

impl Catalog {
    /// Returns a companion of a queue or partition, if it has been created.
    pub fn companion(&self, queue: TopicId, kind: Companion) -> Option<&Topic> {
        if self.topic_by_id(queue).is_some_and(|(name, _)| !is_companion_topic(name)) {
            // Looking in the queue's placement group saves building the companion topic's name and
            // searching for it.
            let found =
                self.group_of(queue).find(|(name, _)| Companion::of(name) == Some((kind, queue)));
            return found.map(|(_, companion)| companion);
        }
        self.topic(&kind.topic(queue)).filter(|topic| kind.includes(topic))
    }

    /// Returns the companions that a queue or partition has.
    pub fn companions(&self, queue: TopicId) -> impl Iterator<Item = (Companion, &Topic)> {
        Companion::ALL
            .into_iter()
            .filter_map(move |kind| Some((kind, self.companion(queue, kind)?)))
    }

    /// Returns the queues and partitions that have a companion of this kind.
    pub fn queues_with(&self, kind: Companion) -> impl Iterator<Item = (&TopicName, &Topic)> {
        let companions = self.topics_with_prefix(kind.prefix().to_owned(), "0");
        companions.filter_map(|(name, _)| self.topic_by_id(Companion::of(name)?.1))
    }

    /// Returns whether the messages of a topic or partition are tasks: it is a task queue, or has a
    /// companion topic, such as one for task history.
    pub fn runs_tasks(&self, name: &TopicName) -> bool {
        self.topic(name).is_some_and(|topic| {
            topic.settings.as_ref().is_some_and(|settings| settings.intent == Intent::TaskQueue)
                || self.companions(topic.id).next().is_some()
        })
    }

    /// Returns the name of the queue if `name` is a companion, and otherwise `name`.
    pub(crate) fn resolve_companion<'a>(&'a self, name: &'a TopicName) -> &'a TopicName {
        Companion::of(name)
            .filter(|(kind, _)| self.topic(name).is_none_or(|topic| kind.includes(topic)))
            .and_then(|(_, queue)| self.topic_by_id(queue))
            .map_or(name, |(queue, _)| queue)
    }

    /// Updates the settings of the companions whose queues have changed since `before`.
    pub(crate) fn align_companions(&mut self, before: &Catalog) {
        if self.level < RESULTS_LEVEL {
            return;
        }
        let touched = self.topics.changed_since(&before.topics);
        let mut outdated = Vec::new();
        for (name, _) in touched.into_iter().filter_map(|id| self.topic_by_id(id)) {
            let Some(queue) = self.topic(self.resolve_companion(name)) else { continue };
            for (kind, companion) in self.companions(queue.id) {
                let wanted = kind.overrides_for(queue);
                if *companion.overrides != wanted {
                    outdated.push((kind.topic(queue.id), wanted));
                }
            }
        }
        for (name, wanted) in outdated {
            self.topic_mut(&name).expect("it was just found").overrides = wanted.into();
        }
    }
}
