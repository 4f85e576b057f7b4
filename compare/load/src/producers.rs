//! The publishing side of the workloads.

use crate::message::{Header, now};
use crate::systems::{Connection, Producer, SETUP_CONCURRENCY};
use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::sync::mpsc;

/// One connection that publishes to all queues in turn.
pub struct Publisher<P> {
    producers: Vec<P>,
    payload_len: usize,
}

impl<P: Producer> Publisher<P> {
    pub async fn open<C>(url: &str, queues: &[String], payload_len: usize) -> Result<Self>
    where
        C: Connection<Producer = P>,
    {
        let connection = C::open(url).await?;
        let opening = stream::iter(queues).map(|queue| connection.producer(queue));
        let producers = opening.buffered(SETUP_CONCURRENCY).try_collect().await?;
        Ok(Publisher { producers, payload_len })
    }

    /// Publishes one message, and returns the time until its confirmation.
    async fn publish(&self, header: Header) -> Result<Duration> {
        let producer = &self.producers[header.number as usize % self.producers.len()];
        producer.publish(header.to_payload(self.payload_len)).await?;
        Ok(now() - header.sent)
    }

    /// Publishes a message for each number, with up to `in_flight` unconfirmed. Returns their
    /// latencies.
    pub async fn publish_all(
        &self,
        numbers: impl Iterator<Item = u64>,
        in_flight: usize,
    ) -> Result<Vec<Duration>> {
        let publishes = numbers.map(|number| self.publish(Header { number, sent: now() }));
        stream::iter(publishes).buffer_unordered(in_flight).try_collect().await
    }

    /// Publishes `count` messages at a fixed interval, however slowly the broker responds. Each
    /// carries the time at which it was due, so a stall counts for every message that it delays.
    pub async fn publish_paced(&self, count: u64, interval: Duration) -> Result<()> {
        let (due_tx, mut due_rx) = mpsc::channel(count.max(1) as usize);
        // Tokio's timers have a resolution of one millisecond.
        std::thread::spawn(move || pace(count, interval, &due_tx));
        let due = stream::poll_fn(|context| due_rx.poll_recv(context)).map(Ok);
        due.try_for_each_concurrent(None, async |header| self.publish(header).await.map(drop)).await
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread is outside the runtime")]
fn pace(count: u64, interval: Duration, due_tx: &mpsc::Sender<Header>) {
    let mut sent = now();
    for number in 0..count {
        sent += interval;
        std::thread::sleep(sent.saturating_sub(now()));
        if due_tx.blocking_send(Header { number, sent }).is_err() {
            return;
        }
    }
}

/// Returns the numbers that come before a deadline.
pub fn until(deadline: Duration, numbers: impl Iterator<Item = u64>) -> impl Iterator<Item = u64> {
    numbers.take_while(move |_| now() < deadline)
}
