//! Gives a subscription's delivery engine what it needs to record the outcomes of messages, such as
//! lost or purged.

use super::{ReliableSubscription, Turn};
use crate::topic::{TopicDeps, TopicIdentity};
use danube_core::Offset;
use danube_core::delivery::{EngineEvent, OutcomeRecords, ProgressRecord, ProgressStep};
use std::ops::Range;

/// Returns which message outcomes the subscriptions of `topic` journal: all, or only the rare ones.
pub(in crate::topic::reliable) fn outcome_records(
    deps: &TopicDeps,
    topic: &TopicIdentity,
) -> OutcomeRecords {
    let view = deps.catalog.view();
    match view.topic(&topic.name) {
        Some(queue) if queue.has_task_intent() || !queue.overrides.queue.is_empty() => {
            OutcomeRecords::All
        }
        _ => OutcomeRecords::Rare,
    }
}

impl ReliableSubscription {
    /// Tells the delivery engine that the unfinished offsets which the log has skipped are lost,
    /// starting at `from`. Call it before the engine journals them as finished.
    pub(in crate::topic::reliable) fn report_losses(&mut self, turn: &mut Turn<'_>, from: Offset) {
        if self.engine.config().outcome_records == OutcomeRecords::Rare {
            return;
        }
        let from = from.max(self.engine.first_covered(self.start));
        for Range { start: first, end } in turn.log.unfinished_gaps(self.id, from) {
            self.step(turn, EngineEvent::Lost { first, end });
        }
    }

    /// Journals the log's offset gaps as finished, so that the stored cursor can pass them. The
    /// delivery engine does not do that for gaps that existed when it was loaded.
    pub(in crate::topic::reliable) fn journal_gaps(&self, turn: &mut Turn<'_>) {
        let from = self.engine.first_covered(self.start);
        for Range { start: first, end } in turn.log.unfinished_gaps(self.id, from) {
            // Skip a gap that arose after the delivery engine was loaded. The engine learns of it
            // when it reads the next message.
            if self.engine.progress().is_finished(first) {
                let step = ProgressStep::Finished { first, end };
                turn.steps.push(ProgressRecord { subscription: self.id, step });
            }
        }
    }

    /// Discards the messages below `to`. The topic's previous purge ended at `previous`.
    pub(in crate::topic::reliable) fn purge(
        &mut self,
        turn: &mut Turn<'_>,
        previous: Offset,
        to: Offset,
    ) {
        let recorded = self.engine.progress().tasks().outcome_scope().purged_to;
        if recorded.max(self.start) < previous {
            self.step(turn, EngineEvent::Forgotten { below: previous });
        }
        self.step(turn, EngineEvent::Purged { to });
    }
}
