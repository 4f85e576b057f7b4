//! Starts a subscription's task timer, if its topic is a queue.

use super::ReliableSubscription;
use crate::topic::reliable::task_timer::TaskTimer;
use crate::topic::{TopicDeps, TopicIdentity};
use danube_core::{Intent, Tick};
use danube_wire::proto::control::TaskTimes;

impl ReliableSubscription {
    /// Starts timing task attempts if the topic is a task queue. A topic with no configured intent
    /// counts as a queue if a consumer leases its messages (`has_worker`).
    pub(in crate::topic::reliable) fn time_if_queue(
        &mut self,
        deps: &TopicDeps,
        topic: &TopicIdentity,
        has_worker: bool,
    ) {
        if self.timer.is_some() {
            return;
        }
        let view = deps.catalog.view();
        let settings = view.topic(&topic.name).and_then(|entry| entry.settings.as_ref());
        if settings.map_or(has_worker, |settings| settings.intent == Intent::TaskQueue) {
            let metrics = deps.metrics.queue(&topic.name, &self.name);
            self.timer = Some(Box::new(TaskTimer::new(metrics, deps.clock.now())));
            self.engine.report_attempts();
        }
    }

    pub(in crate::topic::reliable) fn has_had_pulls(&self) -> bool {
        self.pulls.is_some()
    }

    /// Returns the summed wait times, run times and failures of recent task attempts, if the
    /// subscription measures them.
    pub(in crate::topic::reliable) fn task_times(&mut self, now: Tick) -> Option<TaskTimes> {
        self.timer.as_mut()?.measure(now, self.engine.progress())
    }
}
