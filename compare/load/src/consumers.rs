//! The consuming side of the workloads. A run fails unless every message arrives exactly once.

use crate::message::{Header, now};
use crate::systems::{Connection, Consumer};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt, future};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time without an ack after which the missing messages count as lost.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The messages whose acks the broker has confirmed.
#[derive(Default)]
pub struct Finished {
    numbers: Vec<u64>,
    /// The time from the send to the receipt of each message.
    pub latencies: Vec<Duration>,
    pub last_ack: Duration,
}

/// Consumers that receive and acknowledge in the background until this is dropped.
pub struct Consumers {
    tasks: JoinSet<Result<Infallible>>,
    finished: Arc<Mutex<Finished>>,
}

impl Consumers {
    /// Divides the queues among the `clients`. If there are fewer queues, clients share them.
    pub async fn start<C: Connection>(
        url: &str,
        queues: &[String],
        clients: usize,
    ) -> Result<Consumers> {
        let connections = future::try_join_all((0..clients).map(|_| C::open(url))).await?;
        let mut consumers = Consumers { tasks: JoinSet::new(), finished: Arc::default() };
        for (index, connection) in connections.iter().enumerate() {
            let first = index % queues.len();
            let assigned: Vec<String> = queues[first..].iter().step_by(clients).cloned().collect();
            let mut opening = pin!(connection.consumers(&assigned));
            while let Some(consumer) = opening.next().await {
                consumers.tasks.spawn(consume(consumer?, Arc::clone(&consumers.finished)));
            }
        }
        Ok(consumers)
    }

    /// Waits until `count` messages have been finished since the last call, and returns them.
    pub async fn take(&mut self, count: usize) -> Result<Finished> {
        let began = now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(ended) = self.tasks.try_join_next() {
                ended?.context("a consumer has failed")?;
            }
            let mut finished = lock(&self.finished);
            let arrived = finished.numbers.len();
            if arrived >= count {
                finished.numbers.sort_unstable();
                finished.numbers.dedup();
                let distinct = finished.numbers.len();
                ensure!(
                    arrived == count && distinct == count,
                    "{count} messages were sent, but {arrived} arrived, {distinct} of them distinct"
                );
                return Ok(std::mem::take(&mut finished));
            }
            let silence = now() - finished.last_ack.max(began);
            ensure!(silence < SILENCE_MAX, "only {arrived} of {count} messages arrived");
        }
    }
}

async fn consume(
    mut consumer: impl Consumer,
    finished: Arc<Mutex<Finished>>,
) -> Result<Infallible> {
    loop {
        let payloads = consumer.receive().await?;
        let received = now();
        consumer.ack().await?;
        let mut finished = lock(&finished);
        finished.last_ack = now();
        for payload in payloads {
            let header = Header::parse(&payload)?;
            finished.numbers.push(header.number);
            finished.latencies.push(received.saturating_sub(header.sent));
        }
    }
}

fn lock(finished: &Mutex<Finished>) -> MutexGuard<'_, Finished> {
    finished.lock().unwrap_or_else(PoisonError::into_inner)
}
