//! Withdraws unsent deliveries from the consumers' send queues, when delivery is paused or
//! blocked, the topic stops, or a task expires while it is queued.

use super::{ReliableSubscription, Turn};
use danube_core::delivery::EngineEvent;

impl ReliableSubscription {
    pub(super) fn apply_pause(&mut self, turn: &mut Turn<'_>) {
        let settings = turn.topic.settings.load();
        let is_paused = settings.pause.as_ref().is_some_and(|pause| pause.covers(&self.name));
        if is_paused != self.engine.config().is_paused {
            let mut events = self.withdraw_all();
            events.push(EngineEvent::PauseChanged { is_paused });
            self.step_all(turn, events);
        }
    }

    pub(in crate::topic::reliable) fn withdraw_if_needed(&mut self, turn: &mut Turn<'_>) -> bool {
        let is_needed = self.engine.needs_withdrawal();
        if is_needed {
            let events = self.withdraw_all();
            self.step_all(turn, events);
        }
        is_needed
    }

    /// Stops delivery, and releases the leases of tasks that are still in a send queue. After a
    /// reload they would look like running tasks, and lose an attempt if their worker died. The
    /// deliveries without a lease use no attempt either.
    pub(in crate::topic::reliable) fn withdraw_at_stop(&mut self, turn: &mut Turn<'_>) {
        if self.engine.has_unsent_leases() {
            let mut events = self.withdraw_all();
            events.push(EngineEvent::PauseChanged { is_paused: true });
            self.step_all(turn, events);
        }
        if self.engine.progress().failures().next().is_some() {
            self.step(turn, EngineEvent::Stopping);
        }
    }

    /// Empties the consumers' send queues, and returns the events for the engine. They tell it
    /// exactly which deliveries the connections, which run concurrently, had already taken.
    pub(super) fn withdraw_all(&self) -> Vec<EngineEvent> {
        let mut events = Vec::new();
        for (consumer, queue) in self.streams.iter() {
            events.push(EngineEvent::Drained { consumer: *consumer, count: queue.withdraw_all() });
        }
        events.push(EngineEvent::Withdrawn);
        events
    }
}
