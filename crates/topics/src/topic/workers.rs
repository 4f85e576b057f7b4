//! Requests about the workers that hold a topic's messages.

use super::TopicHandle;
use super::message::{Reply, TopicMessage};
use super::tasks::TaskCall;
use danube_broker_access::workers::{PullConsumer, PullingClient};
use danube_core::{ConsumerId, Fault, Offset};
use std::sync::Arc;

pub(crate) enum WorkerCall {
    CountRunning(Reply<RunningTasks>),
    /// `worker` has extended its pulled leases at these offsets.
    Renewed {
        worker: Box<PullingClient>,
        offsets: Vec<Offset>,
    },
}

/// The number of messages of one partition that each worker holds, if it holds any.
#[derive(Debug, Default)]
pub struct RunningTasks {
    pub by_stream: Vec<(ConsumerId, u64)>,
    pub by_pull: Vec<(Arc<PullConsumer>, u64)>,
}

impl TopicHandle {
    pub async fn count_running(&self) -> Result<RunningTasks, Fault> {
        self.call(|reply| message(WorkerCall::CountRunning(reply))).await
    }

    /// Has the topic's actor release the leases and messages of clients whose access tokens are
    /// revoked.
    pub(crate) async fn release_revoked(&self) {
        // If the actor has stopped, its replacement checks for revoked tokens when the topic is
        // loaded.
        let _ = self.0.enqueue(TopicMessage::TokensRevoked).await;
    }

    /// Reports that `worker` has extended pulled leases. A lease does not record its worker, so
    /// this is how a topic learns of a busy worker after a restart, a move or a failover.
    pub async fn report_renewals(&self, worker: PullingClient, offsets: Vec<Offset>) {
        let call = WorkerCall::Renewed { worker: Box::new(worker), offsets };
        // If the actor has stopped, its replacement learns of the worker from the next lease
        // renewal.
        let _ = self.send(message(call)).await;
    }
}

fn message(call: WorkerCall) -> TopicMessage {
    TopicMessage::Tasks(Box::new(TaskCall::Workers(call)))
}
