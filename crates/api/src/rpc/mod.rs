//! The compatible API: the gRPC services that the upstream Danube project's clients use, with one
//! file per RPC.
//!
//! A handler parses the request, calls the topic and builds the response. It returns errors as a
//! [`Fault`], which the method macros convert into a gRPC status.

mod ack;
mod cancel_task_tree;
mod create_producer;
mod deps;
mod extend_visibility;
mod health_check;
mod list_segment_descriptors;
mod nack;
mod partitioning;
mod receive_messages;
mod report_progress;
mod send_message;
mod subscribe;
mod topic_lookup;
mod topic_partitions;

use crate::dispatch::Dispatcher;
use crate::dispatch::{admitted, method, unary, unary_with_caller};
use danube_broker_access::guard::Caller;
use danube_broker_cluster::gateway;
use danube_broker_cluster::gateway::relay::{RoutedMessages, is_served_elsewhere, relay};
use danube_broker_topics::topic::{ClientDisposition, ClientSettlement};
use danube_catalog::access::{self, Access};
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::{ConsumerId, Fault, Offset, SubscriptionName, TopicName};
use danube_wire::peer::{not_here, was_forwarded};
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::discovery_server::Discovery;
use danube_wire::proto::danube::health_check_server::HealthCheck;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::proto::danube::storage_service_server::StorageService;
pub use deps::RpcDeps;
use std::sync::Arc;
use tonic::{Code, Response};

/// Implements all gRPC services of the protobuf package `danube`.
#[derive(Clone)]
pub struct Rpc {
    dispatcher: Dispatcher,
    deps: Arc<RpcDeps>,
}

impl Rpc {
    pub fn new(dispatcher: Dispatcher, deps: Arc<RpcDeps>) -> Rpc {
        Rpc { dispatcher, deps }
    }
}

/// The service type that the method macros refer to.
type This = Rpc;

impl ProducerService for Rpc {
    unary_with_caller!("ProducerService", create_producer, create_producer::call, proto::ProducerRequest => proto::ProducerResponse);
    method!(send_message, proto::StreamMessage => proto::MessageResponse, |this, request| {
        const ACCESS: Access = access::of_method("ProducerService", "send_message");
        gateway::serve(&this.dispatcher.gateway, &ACCESS, request, move |request| {
            let sent = admitted!(this, "ProducerService", send_message, request, |admitted| {
                send_message::call(&this.deps, request)
            });
            // The handler builds the whole response, because it may add a header.
            Box::pin(async move { sent.await.map(Response::into_inner) })
        })
    });
}

impl ConsumerService for Rpc {
    type ReceiveMessagesStream = RoutedMessages;

    unary!("ConsumerService", subscribe, subscribe::call, proto::ConsumerRequest => proto::ConsumerResponse);
    method!(receive_messages, proto::ReceiveRequest => RoutedMessages, |this, request| Box::pin(async move {
        if let Some(messages) = relay(&this.dispatcher.gateway, &request) {
            return Ok(Response::new(messages));
        }
        let is_forwarded = was_forwarded(request.metadata());
        let consumer = ConsumerId(request.get_ref().consumer_id);
        let is_elsewhere = || is_served_elsewhere(&this.dispatcher.gateway, consumer);
        // The forwarding broker may learn that this one has taken the topic over before this one
        // does.
        let was_elsewhere = is_elsewhere();
        let opened = admitted!(this, "ConsumerService", receive_messages, request, |admitted| {
            let caller = Caller::of(&request, admitted.claims.clone());
            receive_messages::call(&this.deps, caller, request.into_inner())
        });
        opened.await.map(|stream| stream.map(RoutedMessages::Local)).map_err(|mut status| {
            // Mark the error so that the forwarding broker waits for the topic's next owner.
            let should_retry = this.deps.stopping.is_cancelled()
                || (status.code() == Code::Unavailable && (was_elsewhere || is_elsewhere()));
            if is_forwarded && should_retry {
                not_here(status.metadata_mut());
            }
            status
        })
    }));
    unary_with_caller!("ConsumerService", ack, ack::call, proto::AckRequest => proto::AckResponse);
    unary_with_caller!("ConsumerService", nack, nack::call, proto::NackRequest => proto::NackResponse);
    unary_with_caller!("ConsumerService", extend_visibility, extend_visibility::call, proto::ExtendVisibilityRequest => proto::ExtendVisibilityResponse);
    unary_with_caller!("ConsumerService", report_progress, report_progress::call, proto::ReportProgressRequest => proto::ReportProgressResponse);
    unary!("ConsumerService", cancel_task_tree, cancel_task_tree::call, proto::CancelTaskTreeRequest => proto::CancelTaskTreeResponse);
}

impl Discovery for Rpc {
    method!(topic_lookup, proto::TopicLookupRequest => proto::TopicLookupResponse, |this, request| {
        let response = admitted!(this, "Discovery", topic_lookup, request, |admitted| {
            let caller = Caller::of(&request, admitted.claims.clone());
            topic_lookup::call(&this.deps, caller, request.into_inner())
        });
        Box::pin(async move { Ok(topic_lookup::with_brokers(&this.deps, response.await?)) })
    });
    method!(topic_partitions, proto::TopicLookupRequest => proto::TopicPartitionsResponse, |this, request| {
        const ACCESS: Access = access::of_method("Discovery", "topic_partitions");
        let response = gateway::serve(&this.dispatcher.gateway, &ACCESS, request, move |request| {
            let found = admitted!(this, "Discovery", topic_partitions, request, |admitted| {
                topic_partitions::call(&this.deps, request)
            });
            Box::pin(async move { found.await.map(Response::into_inner) })
        });
        Box::pin(async move { Ok(topic_lookup::with_brokers(&this.deps, response.await?)) })
    });
}

impl HealthCheck for Rpc {
    unary_with_caller!("HealthCheck", health_check, health_check::call, proto::HealthCheckRequest => proto::HealthCheckResponse);
}

impl StorageService for Rpc {
    unary!(
        "StorageService",
        list_segment_descriptors,
        list_segment_descriptors::call,
        proto::ListSegmentDescriptorsRequest => proto::ListSegmentDescriptorsResponse
    );
}

/// The message and subscription that an ack, a nack or a lease extension refers to.
struct SettlementTarget {
    topic: TopicName,
    subscription: SubscriptionName,
    offset: Offset,
}

impl SettlementTarget {
    /// Applies an ack, nack or extension at the topic. Returns the remaining lease in milliseconds
    /// if it was extended.
    async fn settle(
        self,
        deps: &RpcDeps,
        caller: &Caller,
        disposition: ClientDisposition,
    ) -> Result<Option<u64>, Fault> {
        let settlement = ClientSettlement {
            connection: caller.connection,
            ..ClientSettlement::of(self.offset, disposition)
        };
        let handle = deps.topics.get(&self.topic).await?;
        let outcomes = handle.settle(self.subscription, vec![settlement]).await?;
        Ok(outcomes.first().and_then(|outcome| outcome.held_ms))
    }

    fn parse(id: Option<proto::MsgId>, subscription: &str) -> Result<SettlementTarget, Fault> {
        let id = id.ok_or_else(|| Fault::invalid("msg_id is missing; send it as received"))?;
        Ok(SettlementTarget {
            topic: TopicName::parse(&id.topic_name)?,
            subscription: SubscriptionName::parse(subscription)?,
            offset: Offset(id.topic_offset),
        })
    }
}

fn producer_name(text: &str) -> Result<ProducerName, Fault> {
    ProducerName::parse(text)
}

fn consumer_name(text: &str) -> Result<ConsumerName, Fault> {
    ConsumerName::parse(text)
}
