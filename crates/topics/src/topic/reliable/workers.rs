//! Answers the requests about the workers of a reliable topic.

use super::super::describe::SubscriptionDescription;
use super::super::workers::{RunningTasks, WorkerCall};
use super::ReliableTopic;
use danube_core::Tick;
use std::sync::Arc;

impl ReliableTopic {
    pub(super) fn on_worker_call(&mut self, now: Tick, call: WorkerCall) {
        match call {
            WorkerCall::CountRunning(reply) => {
                let mut running = RunningTasks::default();
                self.subscriptions.all().iter().for_each(|sub| sub.add_running(&mut running));
                let _ = reply.send(Ok(running));
            }
            WorkerCall::Renewed { worker, offsets } => {
                let deps = Arc::clone(&self.deps);
                self.with_subscription(now, worker.subscription(), |sub, turn| {
                    sub.adopt_leases(turn, deps.access.workers(), &worker, &offsets);
                    // The lease renewal may have been authorized just before the worker's access
                    // token was revoked.
                    if deps.check_token(worker.token()).is_err() {
                        sub.release_revoked_leases(turn);
                    }
                });
            }
        }
    }

    /// Describes each subscription, with the workers that pull from it as its consumers.
    pub(super) fn describe_subscriptions(&self, now: Tick) -> Vec<SubscriptionDescription> {
        let coverage = self.deps.access.workers().coverage();
        let view = self.deps.catalog.view();
        let descriptions = self.subscriptions.by_name().map(|sub| {
            let mut described = sub.describe(now);
            let workers = coverage.workers(&view, &self.topic.name, &sub.name);
            sub.describe_pullers(self.topic.id, &workers, &mut described);
            described
        });
        descriptions.collect()
    }
}
