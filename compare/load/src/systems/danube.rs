//! Danube through `danube-sdk`.

use super::{
    BATCH_MAX, Connection, Consumer, PREFETCH, Producer, SETUP_CONCURRENCY, SUBSCRIPTION, Target,
};
use anyhow::Result;
use bytes::Bytes;
use danube_sdk::{Client, Message};
use danube_wire::connect::{Channel, Connector};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::control::{CreateSubscriptionRequest, CreateTopicRequest};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use std::time::Duration;

/// Longer than any run.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(3600);

pub struct Danube(Client);

fn topic(queue: &str) -> String {
    format!("/default/{queue}")
}

async fn create_queue(channel: Channel, queue: &str, intent: &str) -> Result<()> {
    let mut control = ControlClient::new(channel);
    let request = CreateTopicRequest {
        name: topic(queue),
        intent: Some(intent.to_owned()),
        ..CreateTopicRequest::default()
    };
    match control.create_topic(request).await {
        Err(status) if status.code() == tonic::Code::AlreadyExists => return Ok(()),
        created => created?,
    };
    let request = CreateSubscriptionRequest {
        topic: topic(queue),
        subscription: SUBSCRIPTION.to_owned(),
        ..CreateSubscriptionRequest::default()
    };
    control.create_subscription(request).await?;
    Ok(())
}

impl Danube {
    async fn consumer(&self, queue: &str) -> Result<Subscriber> {
        let builder = self.0.consumer(&topic(queue), SUBSCRIPTION).prefetch(PREFETCH);
        Ok(Subscriber { consumer: builder.subscribe().await?, received: Vec::new() })
    }
}

impl Connection for Danube {
    type Producer = danube_sdk::Producer;
    type Consumer = Subscriber;

    async fn create_queues(target: &Target, queues: &[String]) -> Result<String> {
        // The library finds each topic's owner through any broker.
        let url = &target.urls[0];
        let channel = Connector::default().connect(url).await?;
        stream::iter(queues)
            .map(|queue| create_queue(channel.clone(), queue, &target.intent))
            .buffer_unordered(SETUP_CONCURRENCY)
            .try_collect::<()>()
            .await?;
        Ok(url.clone())
    }

    async fn open(url: &str) -> Result<Danube> {
        Ok(Danube(Client::connect(url).await?))
    }

    async fn producer(&self, queue: &str) -> Result<danube_sdk::Producer> {
        Ok(self.0.producer(&topic(queue)).open().await?)
    }

    fn consumers(&self, queues: &[String]) -> impl Stream<Item = Result<Subscriber>> {
        stream::iter(queues).map(|queue| self.consumer(queue)).buffer_unordered(SETUP_CONCURRENCY)
    }
}

impl Producer for danube_sdk::Producer {
    async fn publish(&self, payload: Bytes) -> Result<()> {
        self.send(payload, None).await?;
        Ok(())
    }
}

pub struct Subscriber {
    consumer: danube_sdk::Consumer,
    received: Vec<Message>,
}

impl Consumer for Subscriber {
    async fn receive(&mut self) -> Result<Vec<Bytes>> {
        self.received = self.consumer.next_batch(BATCH_MAX, RECEIVE_TIMEOUT).await?;
        Ok(self.received.iter().map(Message::payload).collect())
    }

    async fn ack(&mut self) -> Result<()> {
        let ack = self.consumer.ack_all(&self.received);
        self.received.clear();
        Ok(ack.await?)
    }
}
