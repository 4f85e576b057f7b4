//! The demo's simulated thumbnail workers.

use super::narrator::{EventOutcome, Narrator};
use crate::failure::Failure;
use crate::wire;
use danube_sdk::{Client, Consumer, Message};
use std::time::Duration;

/// How long a worker waits for a job before the demo fails.
const JOB_TIMEOUT: Duration = Duration::from_secs(10);

/// A named consumer of the demo's job queue.
pub struct Worker {
    name: &'static str,
    consumer: Consumer,
}

/// A job delivered to a worker and not yet acknowledged.
pub struct Job {
    pub message: Message,
    /// Name of the image file to process.
    pub file: String,
}

impl Worker {
    /// Creates a worker as a consumer of a shared subscription.
    pub async fn subscribe(
        name: &'static str,
        client: &Client,
        topic: &str,
        subscription: &str,
    ) -> Result<Worker, Failure> {
        let consumer =
            client.consumer(topic, subscription).name(name).prefetch(1).subscribe().await;
        let consumer =
            consumer.map_err(|error| wire::failure(&format!("{name} cannot subscribe"), &error))?;
        Ok(Worker { name, consumer })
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
        })?;
        let message = received.map_err(|error| self.failure("receive", &error))?;
        let file = String::from_utf8_lossy(&message.payload()).into_owned();
        Ok(Job { message, file })
    }

    /// Acknowledges `job` and prints the event.
    pub async fn done(&self, narrator: &Narrator, job: &Job, note: &str) -> Result<(), Failure> {
        self.consumer.ack(&job.message).await.map_err(|error| self.failure("ack", &error))?;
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
        let nacked = self.consumer.nack(&job.message, Duration::ZERO, reason).await;
        nacked.map_err(|error| self.failure("nack", &error))?;
        narrator
            .event(self.name, &job.file, EventOutcome::Bad, &format!("failed: {reason}{note}"))
            .await
    }

    /// Stands in for a crash by disconnecting without acknowledging `job`.
    pub async fn crash(self, narrator: &Narrator, job: Job) -> Result<(), Failure> {
        self.consumer.close().await;
        narrator.event(self.name, &job.file, EventOutcome::Bad, "killed during the job").await
    }

    pub async fn stop(self) {
        self.consumer.close().await;
    }

    fn failure(&self, action: &str, error: &danube_sdk::Error) -> Failure {
        wire::failure(&format!("{} failed to {action} a job", self.name), error)
    }
}
