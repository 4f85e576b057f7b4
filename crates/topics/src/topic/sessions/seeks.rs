//! Keeps a seek from reviving the finished tasks of sessions, and from erasing the signals of
//! unfinished tasks.
//!
//! Once a queue has sessions (named or continued tasks), a seek treats every task as part of a
//! session. The name table cannot say which tasks are: it keeps only each session's latest task,
//! and only for a while.

use danube_catalog::Topic;
use danube_core::delivery::Progress;
use danube_core::{Fault, Offset, SubscriptionName};
use danube_store::TopicLog;

/// Checks that `subscription`, which has this `progress`, may seek `to` an offset.
pub(in crate::topic) fn check_seek(
    topic: &Topic,
    log: &TopicLog,
    subscription: &SubscriptionName,
    progress: &Progress,
    to: Offset,
) -> Result<(), Fault> {
    if topic.runner().is_none_or(|(name, _)| name != subscription) {
        return Ok(());
    }
    // The offsets that a failover or a restore has skipped count as finished too.
    let last_range =
        progress.finished_above_cursor().rfind(|&(first, end)| log.count_in(first..end) > 0);
    let finished_end = last_range.map_or(progress.cursor(), |(_, end)| end);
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
