//! Keeps a seek from reviving the finished tasks of sessions, and from erasing the signals of
//! unfinished tasks.
//!
//! Once a queue has sessions (named or continued tasks), a seek treats every task as part of a
//! session. The name table cannot say which tasks are: it keeps only each session's latest task,
//! and only for a while. For the same reason, the tasks before [`Topic::chains_end`] stay finished
//! after the queue's last session.

use danube_catalog::Topic;
use danube_core::delivery::Progress;
use danube_core::{Fault, Offset, SubscriptionName, TopicName};
use danube_store::TopicLog;

/// Returns the offset after the last task that a subscription with this `progress` has finished.
pub(crate) fn finished_end(log: &TopicLog, progress: &Progress) -> Offset {
    // The offsets that a failover or a restore has skipped count as finished too.
    let last_range =
        progress.finished_above_cursor().rfind(|&(first, end)| log.count_in(first..end) > 0);
    last_range.map_or(progress.cursor(), |(_, end)| end)
}

/// Checks that `subscription`, which has this `progress`, may seek `to` an offset.
pub(in crate::topic) fn check_seek(
    name: &TopicName,
    topic: &Topic,
    log: &TopicLog,
    subscription: &SubscriptionName,
    progress: &Progress,
    to: Offset,
) -> Result<(), Fault> {
    if topic.runner().is_none_or(|(runner, _)| runner != subscription) {
        if to < topic.chains_end && log.count_in(to..topic.chains_end) > 0 {
            return topic.check_after_chains(name, subscription, to);
        }
        return Ok(());
    }
    let finished_end = finished_end(log, progress);
    let signalled = progress.tasks().logs.iter().filter(|(_, log)| log.tracks_signals);
    let end = signalled.map(|(task, _)| task.next()).fold(finished_end, Offset::max);
    if to < end && log.count_in(to..end) > 0 {
        return Err(Fault::precondition(format!(
            "`{subscription}` runs named or continued tasks, and this seek would run finished \
             tasks again or erase the signals of unfinished ones; seek to offset {end} or later, \
             or submit a task again with `restart`"
        )));
    }
    Ok(())
}
