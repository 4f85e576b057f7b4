//! Decides what the retry of a task takes over from its step log, and names that log in between.
//!
//! A dead letter has the place of the log in an attribute, and passes it on to its retry. The retry
//! gets a copy of the entries before anything reads its own log or signals it.

use danube_core::delivery::task_log::{EntryRole, LogHead};
use danube_core::{SubscriptionName, TopicId};
use danube_wire::record::Record;
use danube_wire::record::header::{ORIGINAL_STEPS, REPLAYED_SUBSCRIPTION};
use danube_wire::task_log::StoredStep;

/// Returns the value of [`ORIGINAL_STEPS`] for a log of the partition `queue`.
pub(crate) fn location(queue: TopicId, head: LogHead) -> String {
    format!("{queue}:{head}")
}

/// Returns the log that `message` inherits in a subscription of the partition `queue`. A retry in
/// another partition or subscription than that of its failure has none.
pub(crate) fn inherited_head(
    message: &Record,
    queue: TopicId,
    subscription: &SubscriptionName,
) -> Option<LogHead> {
    if !message.is_retry() || message.attribute(REPLAYED_SUBSCRIPTION)? != subscription.as_str() {
        return None;
    }
    let (failed_in, head) = message.attribute(ORIGINAL_STEPS)?.split_once(':')?;
    head.parse().ok().filter(|_| failed_in.parse() == Ok(queue.0))
}

/// Reduces a log to the workers' entries before the first failure, all signals, and what is known
/// of the children of the spawns that remain.
///
/// The outcome of a child that has failed is dropped, so that the parent sees a retry of that
/// child. A child that was refused has no id, and cannot be retried.
pub(crate) fn keep_for_retry(log: &mut Vec<StoredStep>) {
    let is_from_worker =
        |step: &StoredStep| matches!(step.role(), EntryRole::Step | EntryRole::Spawn { .. });
    let failure = log.iter().find(|step| is_from_worker(step) && step.entry.is_failure);
    let end = failure.map_or(u32::MAX, |step| step.entry.index);
    log.retain(|step| match step.role() {
        EntryRole::Signal => true,
        EntryRole::Outcome if step.entry.is_failure && !step.entry.task.is_empty() => false,
        _ => step.entry.index < end,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::{Offset, ProducerId};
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
        keep_for_retry(&mut log);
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
    fn only_a_retry_in_the_partition_and_subscription_of_the_failure_inherits() {
        let head = LogHead { last: Offset(7), len: 3 };
        let stored = location(TopicId(5), head);
        assert_eq!(stored, "5:7:3");
        let inherited = |extra: (&str, &str), queue: u32, subscription: &str| {
            let attributes =
                [(ORIGINAL_STEPS, stored.as_str()), (REPLAYED_SUBSCRIPTION, "a"), extra];
            let attributes = attributes.map(|(name, value)| (name.into(), value.into())).into();
            let message = StreamMessage { attributes, ..StreamMessage::default() };
            let message = Record::parse(encode_trusted(ProducerId(1), &message)).unwrap();
            inherited_head(
                &message,
                TopicId(queue),
                &SubscriptionName::parse(subscription).unwrap(),
            )
        };
        let plain = ("colour", "blue");
        assert_eq!(inherited(plain, 5, "a"), Some(head));
        assert_eq!(inherited(plain, 6, "a"), None);
        assert_eq!(inherited(plain, 5, "b"), None);
        assert_eq!(inherited((POISON_POLICY, "dead_letter"), 5, "a"), None);
    }
}
