//! A client that leases messages without a stream, through `danube.queue.v1`.

use crate::harness::{Node, danube_ok};
use crate::wire::{connect, within};
use danube_core::Offset;
use danube_sdk::{Client, NewMessage};
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Ack, Extend, Leased, PullRequest, SettleRequest, Settlement};
use danube_wire::record::idempotency::KeySeed;
use tonic::Status;

pub const ACK: Action =
    Action::Ack(Ack { result: None, may_be_late: false, may_be_superseded: false });

/// Longer than any test.
pub const LEASE_MS: u64 = 600_000;

#[derive(Clone)]
pub struct Puller(pub QueuesClient);

impl Puller {
    pub async fn connect(node: &Node) -> Puller {
        Puller(QueuesClient::new(connect(&node.addresses().broker).await))
    }

    pub async fn pull(&self, topic: &str, max: u32, wait_ms: u64) -> Vec<Leased> {
        let request = PullRequest { max, wait_ms, lease_ms: LEASE_MS, ..request(topic) };
        within("a pull", self.0.clone().pull(request))
            .await
            .expect("answered")
            .into_inner()
            .messages
    }

    /// Pulls until it has `count` messages.
    pub async fn take(&self, topic: &str, count: usize) -> Vec<Leased> {
        let mut all = Vec::new();
        while all.len() < count {
            let pulled = self.pull(topic, (count - all.len()) as u32, 60_000).await;
            assert!(!pulled.is_empty(), "only {} of {count} arrived", all.len());
            all.extend(pulled);
        }
        assert_eq!(all.len(), count);
        all
    }

    /// Returns which receipts were stale.
    pub async fn settle(&self, messages: &[Leased], action: Action) -> Result<Vec<bool>, Status> {
        let settlement = |message: &Leased| Settlement {
            receipt: message.receipt.clone(),
            action: Some(action.clone()),
            ..Default::default()
        };
        let request = SettleRequest { settlements: messages.iter().map(settlement).collect() };
        let response = within("a settlement", self.0.clone().settle(request)).await?.into_inner();
        Ok(response.outcomes.iter().map(|outcome| outcome.is_stale).collect())
    }
}

pub fn request(topic: &str) -> PullRequest {
    PullRequest { topic: topic.into(), subscription: "workers".into(), ..Default::default() }
}

pub fn idempotency_key(leased: &Leased) -> String {
    let seed = KeySeed::parse(&leased.key_seed).expect("a pull has a seed");
    let offset = Offset(leased.id.as_ref().expect("a leased message has an id").offset);
    seed.key_of_message(offset, leased.message.as_ref().expect("a message"))
}

pub fn topic_of(message: &Leased) -> &str {
    &message.id.as_ref().expect("a leased message has an id").topic
}

pub fn extend(lease_ms: u64) -> Action {
    Action::Extend(Extend { lease_ms: Some(lease_ms), ..Extend::default() })
}

pub async fn submit(client: &Client, topic: &str, count: usize) {
    for number in 0..count {
        client.submit(topic, NewMessage::new(number.to_string())).await.expect("stored");
    }
}

pub fn ctl(node: &Node, line: &str) -> String {
    let line = format!("ctl {line} --endpoint {}", node.addresses().admin);
    danube_ok(&line.split_whitespace().collect::<Vec<_>>())
}
