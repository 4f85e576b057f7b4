//! Keeps a seek from reviving the finished tasks of sessions.
//!
//! The table has only the latest task of a name or a chain, and forgets even that. So on a queue
//! with sessions, any finished task counts as one of theirs.

use super::table::{has_names, runner};
use danube_catalog::Topic;
use danube_core::delivery::Progress;
use danube_core::delivery::task_log::HandoverKind;
use danube_core::{Fault, Offset, SubscriptionName};
use danube_store::TopicLog;

/// Returns whether a queue has had names, or has chains.
pub(crate) fn is_used(topic: &Topic, log: &TopicLog) -> bool {
    topic.has_names || has_names(log)
}

/// Returns the offset after the last finished task.
pub(crate) fn finished_end(progress: &Progress) -> Offset {
    progress.finished_above_cursor().next_back().map_or(progress.cursor(), |(_, end)| end)
}

/// Checks that `subscription`, which has this `progress`, may seek `to` an offset.
pub(in crate::topic) fn check_seek(
    topic: &Topic,
    log: &TopicLog,
    subscription: &SubscriptionName,
    progress: &Progress,
    to: Offset,
) -> Result<(), Fault> {
    let end = finished_end(progress);
    // The table has no entry for a chain whose first successor is still to be published.
    let mut pending = progress.tasks().logs.handovers();
    let has_sessions = is_used(topic, log)
        || pending.any(|(_, handover)| handover.kind == HandoverKind::Continued);
    let is_runner = runner(topic, log).is_some_and(|(name, _)| name == subscription);
    if has_sessions && is_runner && to < end && log.count_in(to..end) > 0 {
        return Err(Fault::precondition(format!(
            "`{subscription}` runs named or continued tasks, and this seek would run finished \
             tasks again, beside those that have replaced them; seek to offset {end} or later, or \
             submit a task again with `restart`"
        )));
    }
    Ok(())
}
