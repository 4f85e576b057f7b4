//! Decides what the retry of a task takes over from its step log, and names that log in between.
//!
//! A dead letter has the place of the log in an attribute, and passes it on to its retry. The retry
//! gets a copy of the entries before anything reads its own log or signals it.

use danube_catalog::{Companion, DEAD_LETTERS_KEPT_MS, Topic, finished_kept_ms};
use danube_core::delivery::task_log::{EntryRole, LogHead};
use danube_core::task::QueuePolicy;
use danube_core::{Offset, SubscriptionName, TopicId, WallMs};
use danube_wire::record::Record;
use danube_wire::record::header::{ORIGINAL_STEPS, REPLAYED_SUBSCRIPTION};
use danube_wire::task_log::{RetryWait, StoredStep};

/// Maximum time for which a retried parent waits for the retries of its dead children.
const RETRY_WAIT_MS_MAX: u64 = 10 * 60_000;
/// Maximum time for which the step log of a dead task is kept.
const DEAD_KEPT_MS_MAX: u64 = 365 * 24 * 3_600_000;

/// Where the step log of a dead task is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DeadLog {
    /// Its head in the steps topic, where it lasts for `keep_finished`.
    pub(crate) head: LogHead,
    /// The last record of its copy in [`Companion::DeadSteps`], if that could be made.
    pub(crate) copy: Option<Offset>,
}

impl DeadLog {
    /// Returns the value of [`ORIGINAL_STEPS`] for a log of the partition `queue`.
    pub(crate) fn location(self, queue: TopicId) -> String {
        let head = self.head;
        self.copy.map_or_else(|| format!("{queue}:{head}"), |copy| format!("{queue}:{head}@{copy}"))
    }

    fn parse(text: &str) -> Option<DeadLog> {
        let Some((head, copy)) = text.split_once('@') else {
            return Some(DeadLog { head: text.parse().ok()?, copy: None });
        };
        Some(DeadLog { head: head.parse().ok()?, copy: Some(Offset(copy.parse().ok()?)) })
    }

    /// Returns the topics that may have the log, each with its head there.
    pub(crate) fn heads(self) -> Vec<(Companion, LogHead)> {
        let copy = self.copy.map(|last| (Companion::DeadSteps, LogHead { last, ..self.head }));
        copy.into_iter().chain([(Companion::Steps, self.head)]).collect()
    }
}

/// Returns how long to keep the logs of dead tasks, given the age limit of each topic that may have
/// their dead letters. 0 means that it has none.
pub(crate) fn dead_kept_ms(age_limits_ms: impl Iterator<Item = u64>) -> u64 {
    let longest = age_limits_ms.map(|ms| if ms == 0 { u64::MAX } else { ms }).max();
    longest.unwrap_or(DEAD_LETTERS_KEPT_MS).min(DEAD_KEPT_MS_MAX)
}

/// Returns the wait of a parent that is retried `now` in the queue `topic`.
pub(crate) fn retry_wait(topic: &Topic, now: WallMs) -> RetryWait {
    let policy = QueuePolicy::parse(&topic.overrides.queue).unwrap_or_default();
    RetryWait { from: now, until: WallMs(now.0 + finished_kept_ms(&policy).min(RETRY_WAIT_MS_MAX)) }
}

/// Returns the log that `message` inherits in a subscription of the partition `queue`. A retry in
/// another partition or subscription than that of its failure has none.
pub(crate) fn inherited_log(
    message: &Record,
    queue: TopicId,
    subscription: &SubscriptionName,
) -> Option<DeadLog> {
    if !message.is_retry() || message.attribute(REPLAYED_SUBSCRIPTION)? != subscription.as_str() {
        return None;
    }
    let (failed_in, log) = message.attribute(ORIGINAL_STEPS)?.split_once(':')?;
    DeadLog::parse(log).filter(|_| failed_in.parse() == Ok(queue.0))
}

/// Returns the index from which a retry drops the workers' entries.
pub(crate) fn first_failure(log: &[StoredStep]) -> u32 {
    let is_from_worker =
        |step: &StoredStep| matches!(step.role(), EntryRole::Step | EntryRole::Spawn { .. });
    let failure = log.iter().find(|step| is_from_worker(step) && step.entry.is_failure);
    failure.map_or(u32::MAX, |step| step.entry.index)
}

/// Returns whether a retry drops an outcome, and watches its child again.
pub(crate) fn is_watched_again(outcome: &StoredStep) -> bool {
    outcome.entry.is_failure && !outcome.entry.task.is_empty()
}

/// Reduces a log to the workers' entries before the first failure, all signals, and what is known
/// of the children of the spawns that remain.
///
/// The outcome of a child that has failed is dropped, so that the parent sees a retry of that
/// child within `wait`. A child that was refused has no id, and cannot be retried.
pub(crate) fn keep_for_retry(log: &mut Vec<StoredStep>, wait: RetryWait) {
    let end = first_failure(log);
    log.retain(|step| match step.role() {
        EntryRole::Signal => true,
        EntryRole::Outcome if is_watched_again(step) => false,
        _ => step.entry.index < end,
    });
    for step in log.iter_mut().filter(|step| matches!(step.role(), EntryRole::Spawned { .. })) {
        step.set_retry_wait(wait);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::ProducerId;
    use danube_wire::proto::danube::StreamMessage;
    use danube_wire::proto::task::StepEntry;
    use danube_wire::record::encode_trusted;
    use danube_wire::record::header::POISON_POLICY;

    /// Parses an entry such as `outcome 1 failed`: its kind, its index, and what became of it.
    fn entry(text: &str) -> StoredStep {
        let words: Vec<_> = text.split(' ').collect();
        StoredStep::of(StepEntry {
            name: text.to_owned(),
            kind: words[0].to_owned(),
            index: words.get(1).map_or(0, |index| index.parse().unwrap()),
            is_failure: words.len() > 2,
            task: if text.ends_with("refused") { "" } else { "/default/jobs@1" }.to_owned(),
            ..StepEntry::default()
        })
    }

    fn kept(log: &str) -> String {
        let mut log = log.split(", ").map(entry).collect();
        keep_for_retry(&mut log, RetryWait { from: WallMs(1), until: WallMs(2) });
        log.iter().map(|step| step.entry.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn a_retry_keeps_the_steps_before_the_first_failure_and_all_signals() {
        assert_eq!(kept("step 0, signal, step 1"), "step 0, signal, step 1");
        assert_eq!(kept("step 0, step 1 failed, signal, step 2, step 3 failed"), "step 0, signal");
        assert_eq!(kept("step 0 failed, step 1"), "");
    }

    #[test]
    fn a_retry_watches_failed_children_again_and_forgets_later_spawns() {
        assert_eq!(
            kept("spawn 0, spawned 0, outcome 0 failed, outcome 0 refused, outcome 0, step 1"),
            "spawn 0, spawned 0, outcome 0 refused, outcome 0, step 1"
        );
        assert_eq!(
            kept("spawn 0, step 1 failed, spawn 2, spawned 0, spawned 2, outcome 2, outcome 0"),
            "spawn 0, spawned 0, outcome 0"
        );
    }

    #[test]
    fn dead_logs_last_as_long_as_the_longest_dead_letter_within_a_limit() {
        let kept_ms = |limits: &[u64]| dead_kept_ms(limits.iter().copied());
        assert_eq!(kept_ms(&[5, 9]), 9);
        assert_eq!([kept_ms(&[5, 0]), kept_ms(&[u64::MAX])], [DEAD_KEPT_MS_MAX; 2]);
        assert_eq!(kept_ms(&[]), DEAD_LETTERS_KEPT_MS);
    }

    #[test]
    fn only_a_retry_in_the_partition_and_subscription_of_the_failure_inherits() {
        let head = LogHead { last: Offset(7), len: 3 };
        let log = DeadLog { head, copy: Some(Offset(9)) };
        let stored = log.location(TopicId(5));
        assert_eq!(stored, "5:7:3@9");
        let inherited = |extra: (&str, &str), queue: u32, subscription: &str| {
            let attributes =
                [(ORIGINAL_STEPS, stored.as_str()), (REPLAYED_SUBSCRIPTION, "a"), extra];
            let attributes = attributes.map(|(name, value)| (name.into(), value.into())).into();
            let message = StreamMessage { attributes, ..StreamMessage::default() };
            let message = Record::parse(encode_trusted(ProducerId(1), &message)).unwrap();
            inherited_log(&message, TopicId(queue), &SubscriptionName::parse(subscription).unwrap())
        };
        let plain = ("colour", "blue");
        assert_eq!(inherited(plain, 5, "a"), Some(log));
        assert_eq!(inherited(plain, 6, "a"), None);
        assert_eq!(inherited(plain, 5, "b"), None);
        assert_eq!(inherited((POISON_POLICY, "dead_letter"), 5, "a"), None);
    }
}
