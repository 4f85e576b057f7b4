//! Builds the record that links a dead task to its retry.

use super::{ReliableSubscription, Turn};
use crate::task_events;
use crate::topic::reliable::history::Need;
use danube_broker_telemetry::Clock;
use danube_core::Offset;
use danube_core::task::TaskId;

impl ReliableSubscription {
    pub(super) fn add_retry_to_history(
        &self,
        turn: &mut Turn<'_>,
        failed: Offset,
        retry: Offset,
        by: &str,
    ) {
        let retry = TaskId { topic: turn.topic.name.clone(), offset: retry };
        let link = task_events::link((failed, self.id), &retry, by, Clock::wall());
        turn.history.push(link, Need::Optional);
    }
}
