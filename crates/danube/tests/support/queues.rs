//! A client that publishes and reads without a stream, through `danube.queue.v1`.

use crate::harness::Node;
use crate::wire::{connect, within};
use crate::workers::JOBS;
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::queue::{MessageId, PublishRequest, Published, ReadRequest, ReadResponse};
use danube_wire::proto::stream::position::At;
use danube_wire::proto::stream::{Message, Position};
use std::time::Duration;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

#[derive(Clone)]
pub struct Queues(pub QueuesClient);

impl Queues {
    pub async fn connect(node: &Node) -> Queues {
        Queues(QueuesClient::new(connect(&node.addresses().broker).await))
    }

    pub async fn publish(&self, request: PublishRequest) -> Result<Vec<Published>, Status> {
        Ok(within("a publish", self.0.clone().publish(request)).await?.into_inner().results)
    }

    pub async fn store(&self, request: PublishRequest) -> Vec<MessageId> {
        let results = self.publish(request).await.expect("answered");
        results.into_iter().map(|result| result.id.expect(&result.error)).collect()
    }

    /// Returns the status code of each message, or that of the call.
    pub async fn codes(&self, request: PublishRequest) -> Result<Vec<Code>, Code> {
        let results = self.publish(request).await.map_err(|status| status.code())?;
        Ok(results.iter().map(|result| result.code.into()).collect())
    }

    pub async fn read(&self, topic: &str, at: At, wait_ms: u64) -> Result<ReadResponse, Status> {
        let request = ReadRequest {
            topic: topic.into(),
            from: Some(Position { at: Some(at) }),
            max: 0,
            wait_ms,
        };
        Ok(within("a read", self.0.clone().read(request)).await?.into_inner())
    }

    /// Starts a read of [`JOBS`], and asserts that it waits.
    pub async fn wait_at(&self, offset: u64) -> JoinHandle<Result<ReadResponse, Status>> {
        let queues = self.clone();
        let mut read =
            tokio::spawn(async move { queues.read(JOBS, At::Offset(offset), 60_000).await });
        tokio::time::timeout(Duration::from_millis(200), &mut read)
            .await
            .expect_err("nothing to read");
        read
    }
}

pub fn batch(topic: &str, payloads: &[&str]) -> PublishRequest {
    let message = |text: &&str| Message { payload: text.to_string().into(), ..Message::default() };
    PublishRequest {
        topic: topic.into(),
        messages: payloads.iter().map(message).collect(),
        ..Default::default()
    }
}

pub fn texts(response: &ReadResponse) -> Vec<&str> {
    let messages = response.messages.iter().flat_map(|stored| &stored.message);
    messages.map(|message| std::str::from_utf8(&message.payload).expect("text")).collect()
}
