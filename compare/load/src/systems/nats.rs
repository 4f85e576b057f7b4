//! NATS JetStream through `async-nats`: a file stream and a pull consumer for each queue, with a
//! replica on every server.
//!
//! The alternative is one stream with a subject and a filtered consumer for each queue. With 1,000
//! queues on NATS 2.15, it publishes three to four times as fast while no consumer is reading. But
//! it drains a backlog about eight times as slowly and has a higher end-to-end latency, so a stream
//! for each queue is better for NATS overall.

use super::{
    BATCH_MAX, Connection, Consumer, PREFETCH, Producer, SETUP_CONCURRENCY, SUBSCRIPTION, Target,
};
use anyhow::{Context as _, Result, anyhow};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{self, Context, Message};
use async_nats::{Client, Subject};
use bytes::Bytes;
use futures::stream::{self, ReadyChunks};
use futures::{Stream, StreamExt, TryStreamExt};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for the prefetch of all consumers of a queue. The default is 1,000.
const UNACKED_MAX: i64 = 10_000;

pub struct Nats(Context);

impl Nats {
    /// Returns the name of the server that leads the stream.
    async fn create_queue(&self, queue: &str, replicas: usize) -> Result<Option<String>> {
        let config = jetstream::stream::Config {
            name: queue.to_owned(),
            num_replicas: replicas,
            ..Default::default()
        };
        let stream = self.0.get_or_create_stream(config).await?;
        let config = pull::Config {
            durable_name: Some(SUBSCRIPTION.to_owned()),
            max_ack_pending: UNACKED_MAX,
            ..Default::default()
        };
        stream.create_consumer(config).await?;
        Ok(stream.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.clone()))
    }

    async fn consumer(&self, queue: &str) -> Result<Puller> {
        let consumer: PullConsumer = self.0.get_consumer_from_stream(SUBSCRIPTION, queue).await?;
        let builder = consumer.stream().max_messages_per_batch(PREFETCH as usize);
        let batches = builder.messages().await?.ready_chunks(BATCH_MAX);
        Ok(Puller { client: self.0.client(), batches, received: Vec::new() })
    }
}

impl Connection for Nats {
    type Producer = Publisher;
    type Consumer = Puller;

    async fn create_queues(target: &Target, queues: &[String]) -> Result<String> {
        let nats = Nats::open(&target.urls[0]).await?;
        let leaders: Vec<Option<String>> = stream::iter(queues)
            .map(|queue| nats.create_queue(queue, target.urls.len()))
            .buffered(SETUP_CONCURRENCY)
            .try_collect()
            .await?;
        // Danube's library connects to a topic's owner, so spare NATS the extra hop too.
        for url in &target.urls {
            let name = async_nats::connect(url).await?.server_info().server_name;
            if leaders.first() == Some(&Some(name)) {
                return Ok(url.clone());
            }
        }
        Ok(target.urls[0].clone())
    }

    async fn open(url: &str) -> Result<Nats> {
        let mut context = jetstream::new(async_nats::connect(url).await?);
        context.set_timeout(REQUEST_TIMEOUT);
        Ok(Nats(context))
    }

    async fn producer(&self, queue: &str) -> Result<Publisher> {
        // A stream's default subject is its name.
        Ok(Publisher { context: self.0.clone(), subject: Subject::from(queue) })
    }

    fn consumers(&self, queues: &[String]) -> impl Stream<Item = Result<Puller>> {
        stream::iter(queues).map(|queue| self.consumer(queue)).buffer_unordered(SETUP_CONCURRENCY)
    }
}

pub struct Publisher {
    context: Context,
    subject: Subject,
}

impl Producer for Publisher {
    async fn publish(&self, payload: Bytes) -> Result<()> {
        let confirmation = self.context.publish(self.subject.clone(), payload).await?;
        confirmation.await?;
        Ok(())
    }
}

pub struct Puller {
    client: Client,
    batches: ReadyChunks<pull::Stream>,
    received: Vec<Message>,
}

impl Consumer for Puller {
    async fn receive(&mut self) -> Result<Vec<Bytes>> {
        let batch = self.batches.next().await.context("the consumer has ended")?;
        self.received = batch.into_iter().collect::<Result<_, _>>()?;
        Ok(self.received.iter().map(|message| message.payload.clone()).collect())
    }

    /// Waits only for the last ack of the batch, since the server handles them in order.
    async fn ack(&mut self) -> Result<()> {
        let Some(last) = self.received.pop() else { return Ok(()) };
        for message in self.received.drain(..) {
            message.ack().await.map_err(|error| anyhow!(error))?;
        }
        // `double_ack` would subscribe to a new inbox for each call. Requests share one.
        let reply = last.message.reply.context("a message has no reply subject")?;
        self.client.request(reply, Bytes::from_static(b"+ACK")).await?;
        Ok(())
    }
}
