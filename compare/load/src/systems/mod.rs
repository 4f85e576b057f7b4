//! What the workloads need of a broker, with one implementation for each.

pub mod danube;
pub mod nats;
pub mod redis;

use anyhow::Result;
use bytes::Bytes;
use futures::Stream;

/// The subscription, consumer group or durable consumer of every queue.
const SUBSCRIPTION: &str = "workers";
/// The most prefetched messages that a consumer handles and acknowledges together.
const BATCH_MAX: usize = 256;
/// The most messages that a consumer requests from a queue at a time.
const PREFETCH: u32 = 1000;
/// The queues, producers or consumers that are set up at the same time.
pub const SETUP_CONCURRENCY: usize = 32;

#[derive(clap::Args)]
pub struct Target {
    /// A server. Repeat it for each server of a cluster, whose queues are then replicated.
    #[arg(long = "url", required = true)]
    urls: Vec<String>,
    /// The intent of Danube's topics, which decides when they sync. The other systems set that for
    /// the whole server.
    #[arg(long, default_value = "task_queue")]
    intent: String,
}

/// One instance of a client library.
pub trait Connection: Sized {
    type Producer: Producer;
    type Consumer: Consumer;

    /// Creates the queues that do not exist, each with its subscription. Returns the URL of the
    /// server that clients should connect to.
    async fn create_queues(target: &Target, queues: &[String]) -> Result<String>;

    async fn open(url: &str) -> Result<Self>;

    async fn producer(&self, queue: &str) -> Result<Self::Producer>;

    /// Opens consumers that together read all `queues`, and compete with those of other clients.
    fn consumers(&self, queues: &[String]) -> impl Stream<Item = Result<Self::Consumer>>;
}

pub trait Producer: Send + Sync + 'static {
    /// Publishes a message and waits for the broker's confirmation.
    fn publish(&self, payload: Bytes) -> impl Future<Output = Result<()>> + Send;
}

pub trait Consumer: Send + 'static {
    /// Waits for a message, and returns it with others that are ready.
    fn receive(&mut self) -> impl Future<Output = Result<Vec<Bytes>>> + Send;

    /// Acknowledges the received messages and waits for the broker's confirmation.
    fn ack(&mut self) -> impl Future<Output = Result<()>> + Send;
}
