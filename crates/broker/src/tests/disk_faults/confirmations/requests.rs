//! The requests of a history's clients.

use super::broker::SUBSCRIPTION;
use super::claims::Claim;
use crate::parts::Parts;
use danube_broker_access::shares::Holder;
use danube_broker_api::tasks::TaskService;
use danube_broker_topics::topic::AccessMode;
use danube_core::delivery::LeaseReceipt;
use danube_core::name::ProducerName;
use danube_core::{Offset, ProducerId, TopicName};
use danube_wire::proto::control::PurgeTopicRequest;
use danube_wire::proto::control::control_server::Control;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::queue::queues_server::Queues;
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{self, Ack, Extend, Nack, Park, PullRequest, SettleRequest};
use danube_wire::proto::stream::TaskResult;
use danube_wire::proto::task::ResumeTaskRequest;
use danube_wire::proto::task::tasks_server::Tasks;
use danube_wire::record;
use std::sync::Arc;
use tonic::{Code, Request};

const PRODUCER: &str = "p";
/// Longer than any history.
const LEASE_MS: u64 = 600_000;

/// What a response reports; `None` for an error or an empty response.
pub(super) type Response = Option<Claim>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Settlement {
    Ack,
    AckWithResult,
    Nack,
    Extend,
    Park,
}

impl Settlement {
    pub(super) const ALL: [Settlement; 5] = [
        Settlement::Ack,
        Settlement::AckWithResult,
        Settlement::Nack,
        Settlement::Extend,
        Settlement::Park,
    ];

    fn action(self) -> Action {
        match self {
            Settlement::Ack => {
                Action::Ack(Ack { result: None, may_be_late: true, may_be_superseded: false })
            }
            Settlement::AckWithResult => Action::Ack(Ack {
                result: Some(TaskResult::default()),
                may_be_late: false,
                may_be_superseded: false,
            }),
            Settlement::Nack => Action::Nack(Nack { delay_ms: LEASE_MS, ..Nack::default() }),
            Settlement::Extend => Action::Extend(Extend {
                lease_ms: Some(LEASE_MS),
                checkpoint: Some(b"half".to_vec()),
                ..Extend::default()
            }),
            Settlement::Park => Action::Park(Park::default()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientRequest {
    Publish { sequence: u64 },
    OpenProducer,
    Pull,
    Settle(LeaseReceipt, Settlement),
    Resume(Offset),
    Purge { to: u64 },
}

impl ClientRequest {
    pub(super) const NAMES: [&str; 10] =
        ["publish", "open", "pull", "ack", "result", "nack", "extend", "park", "resume", "purge"];

    pub(super) fn name(self) -> &'static str {
        match self {
            ClientRequest::Publish { .. } => "publish",
            ClientRequest::OpenProducer => "open",
            ClientRequest::Pull => "pull",
            ClientRequest::Settle(_, Settlement::Ack) => "ack",
            ClientRequest::Settle(_, Settlement::AckWithResult) => "result",
            ClientRequest::Settle(_, Settlement::Nack) => "nack",
            ClientRequest::Settle(_, Settlement::Extend) => "extend",
            ClientRequest::Settle(_, Settlement::Park) => "park",
            ClientRequest::Resume(_) => "resume",
            ClientRequest::Purge { .. } => "purge",
        }
    }

    pub(super) async fn send(self, parts: Arc<Parts>, topic: TopicName) -> Response {
        match self {
            ClientRequest::Publish { sequence } => publish(&parts, &topic, sequence).await,
            ClientRequest::OpenProducer => open_producer(&parts, &topic).await,
            ClientRequest::Pull => pull(&parts, &topic).await,
            ClientRequest::Settle(receipt, settlement) => settle(&parts, receipt, settlement).await,
            ClientRequest::Resume(offset) => resume(&parts, &topic, offset).await,
            ClientRequest::Purge { to } => purge(&parts, &topic, to).await,
        }
    }
}

async fn publish(parts: &Parts, topic: &TopicName, sequence: u64) -> Response {
    let handle = parts.topics.get(topic).await.ok()?;
    let producer = ProducerId::derive(handle.identity().id, PRODUCER);
    let records = [record::encode(producer, &StreamMessage::default())];
    handle
        .publish_sequenced(
            &Holder::Operator,
            danube_core::sequence::BatchOrigin {
                producer,
                epoch: 0,
                after: 0,
                first_sequence: sequence,
                checksum: None,
            },
            &records,
            false,
        )
        .await
        .ok()
        .map(Claim::Stored)
}

/// An edge deletes its messages up to the sequence number in this response.
async fn open_producer(parts: &Parts, topic: &TopicName) -> Response {
    let handle = parts.topics.get(topic).await.ok()?;
    let name = ProducerName::parse(PRODUCER).expect("well formed");
    let producer = handle.open_producer(name, AccessMode::Shared, None).await.ok()?;
    Some(Claim::Sequence(producer.opened.last_sequence))
}

async fn pull(parts: &Parts, topic: &TopicName) -> Response {
    let request = PullRequest {
        topic: topic.to_string(),
        subscription: SUBSCRIPTION.into(),
        lease_ms: LEASE_MS,
        ..PullRequest::default()
    };
    let pulled = Queues::pull(&parts.queues, Request::new(request)).await.ok()?.into_inner();
    Some(Claim::Leased(pulled.messages.first()?.receipt.parse().expect("a receipt")))
}

async fn settle(parts: &Parts, receipt: LeaseReceipt, settlement: Settlement) -> Response {
    let settlements = vec![queue::Settlement {
        receipt: receipt.to_string(),
        action: Some(settlement.action()),
        ..Default::default()
    }];
    Queues::settle(&parts.queues, Request::new(SettleRequest { settlements })).await.ok()?;
    // Each receipt is settled in only one way, so a stale one reports that this has happened.
    Some(match settlement {
        Settlement::Ack | Settlement::AckWithResult => Claim::Finished(receipt.offset),
        Settlement::Nack | Settlement::Park => Claim::LeaseEnded(receipt),
        Settlement::Extend => Claim::Checkpointed(receipt.offset),
    })
}

async fn resume(parts: &Parts, topic: &TopicName, offset: Offset) -> Response {
    let tasks = TaskService { dispatcher: parts.dispatcher.clone(), deps: parts.task_deps.clone() };
    let request = ResumeTaskRequest { task: format!("{topic}@{offset}"), ..Default::default() };
    match Tasks::resume_task(&tasks, Request::new(request)).await {
        Ok(_) => Some(Claim::Resumed(offset)),
        Err(status) if status.code() == Code::FailedPrecondition => Some(Claim::NotParked(offset)),
        Err(_) => None,
    }
}

async fn purge(parts: &Parts, topic: &TopicName, to: u64) -> Response {
    let position = Some(format!("offset:{to}"));
    let request = PurgeTopicRequest { name: topic.to_string(), position, dry_run: false };
    let purged =
        Control::purge_topic(&parts.admin(), Request::new(request)).await.ok()?.into_inner();
    let partition = purged.partitions.into_iter().find(|partition| partition.error.is_none())?;
    Some(Claim::PurgedBelow(Offset(partition.new_start)))
}
