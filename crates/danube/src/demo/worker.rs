//! The demo's simulated thumbnail workers.

use super::narrator::{EventOutcome, Narrator};
use crate::compat::{Cluster, Consumer, ConsumerSpec, Received, SubscriptionType};
use crate::failure::Failure;
use danube_wire::proto::danube::StreamMessage;
use std::time::Duration;
use tonic::Status;

/// How long a worker waits for a job before the demo fails.
const JOB_TIMEOUT: Duration = Duration::from_secs(10);

/// A named consumer of the demo's job queue.
pub struct Worker {
    name: &'static str,
    consumer: Consumer,
}

/// A job delivered to a worker and not yet acknowledged.
pub struct Job {
    received: Received,
    /// Name of the image file to process.
    pub file: String,
}

impl Job {
    pub fn message(&self) -> &StreamMessage {
        &self.received.message
    }
}

impl Worker {
    /// Creates a worker as a consumer of a shared subscription.
    pub async fn subscribe(
        name: &'static str,
        cluster: &Cluster,
        topic: &str,
        subscription: &str,
    ) -> Result<Worker, Failure> {
        let spec = ConsumerSpec {
            name: name.to_owned(),
            topic: topic.to_owned(),
            subscription: subscription.to_owned(),
            kind: SubscriptionType::Shared,
            key_filters: Vec::new(),
        };
        Ok(Worker { name, consumer: Consumer::subscribe(cluster, spec).await? })
    }

    /// Waits up to [`JOB_TIMEOUT`] for the next job.
    pub async fn next(&mut self) -> Result<Job, Failure> {
        let next = tokio::time::timeout(JOB_TIMEOUT, self.consumer.next()).await;
        let received = next.map_err(|_| {
            Failure::refused(format!(
                "{} received no job within {} s",
                self.name,
                JOB_TIMEOUT.as_secs()
            ))
        })??;
        let file = String::from_utf8_lossy(&received.message.payload).into_owned();
        Ok(Job { received, file })
    }

    /// Acknowledges `job` and prints the event.
    pub async fn done(&self, narrator: &Narrator, job: &Job, note: &str) -> Result<(), Failure> {
        self.consumer.ack(&job.received).await.map_err(|status| self.refused(&status))?;
        narrator.event(self.name, &job.file, EventOutcome::Good, &format!("done{note}")).await
    }

    /// Nacks `job` with `reason` and prints the event.
    pub async fn fails(
        &self,
        narrator: &Narrator,
        job: &Job,
        reason: &str,
        note: &str,
    ) -> Result<(), Failure> {
        let nacked = self.consumer.nack(&job.received, reason).await;
        nacked.map_err(|status| self.refused(&status))?;
        narrator
            .event(self.name, &job.file, EventOutcome::Bad, &format!("failed: {reason}{note}"))
            .await
    }

    /// Simulates a crash by disconnecting without acknowledging `job`.
    pub async fn crash(self, narrator: &Narrator, job: Job) -> Result<(), Failure> {
        let Worker { name, consumer } = self;
        drop(consumer);
        narrator.event(name, &job.file, EventOutcome::Bad, "killed during the job").await
    }

    fn refused(&self, status: &Status) -> Failure {
        Failure::refused(format!(
            "failed to ack or nack a job of {}: {}",
            self.name,
            status.message()
        ))
    }
}
