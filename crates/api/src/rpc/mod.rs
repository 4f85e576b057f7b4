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

use crate::dispatch::{Dispatcher, Method, decode_response};
use crate::{grpc_method, unary, unary_with_caller};
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_cluster::gateway::CallError;
use danube_broker_cluster::gateway::relay::{RoutedMessages, is_served_elsewhere, relay};
use danube_broker_topics::topic::{ClientDisposition, ClientSettlement};
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::{ConsumerId, Fault, FaultKind, Offset, SubscriptionName, TopicName};
use danube_wire::proto::danube as proto;
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::discovery_server::Discovery;
use danube_wire::proto::danube::health_check_server::HealthCheck;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::proto::danube::storage_service_server::StorageService;
use danube_wire::receipt;
pub use deps::RpcDeps;
use std::sync::Arc;
use tonic::Response;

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

    async fn send(
        &self,
        context: &CallContext,
        request: proto::StreamMessage,
    ) -> Result<Response<proto::MessageResponse>, CallError> {
        const METHOD: Method = Method::of("ProducerService", "send_message");
        let wants_receipt = context.headers.contains_key(receipt::HEADER);
        let handler =
            |caller, request| send_message::call(&self.deps, caller, request, wants_receipt);
        self.dispatcher.routed(&METHOD, context, request, decode_response, handler).await
    }

    async fn receive(
        &self,
        context: &CallContext,
        request: proto::ReceiveRequest,
    ) -> Result<RoutedMessages, CallError> {
        const METHOD: Method = Method::of("ConsumerService", "receive_messages");
        let gateway = &self.dispatcher.gateway;
        if let Some(messages) = relay(gateway, context, request) {
            return Ok(messages);
        }
        let is_elsewhere = || is_served_elsewhere(gateway, ConsumerId(request.consumer_id));
        // After a failover, the forwarding broker may learn that this broker owns the topic before
        // this broker does.
        let was_elsewhere = is_elsewhere();
        let handler =
            |caller, request| receive_messages::call(&self.deps, context, caller, request);
        let opened = self.dispatcher.local(&METHOD, context, request, handler).await;
        opened.map(RoutedMessages::Local).map_err(|fault| {
            let has_next_owner = self.deps.stopping.is_cancelled()
                || (fault.kind == FaultKind::Retry && (was_elsewhere || is_elsewhere()));
            CallError { fault, is_misrouted: context.is_forwarded() && has_next_owner }
        })
    }

    async fn look_up(
        &self,
        context: &CallContext,
        request: proto::TopicLookupRequest,
    ) -> Result<Response<proto::TopicLookupResponse>, CallError> {
        const METHOD: Method = Method::of("Discovery", "topic_lookup");
        let handler = |caller, request| topic_lookup::call(&self.deps, caller, request);
        let found = self.dispatcher.local(&METHOD, context, request, handler).await?;
        Ok(topic_lookup::with_brokers(&self.deps, Response::new(found)))
    }

    async fn list_partitions(
        &self,
        context: &CallContext,
        request: proto::TopicLookupRequest,
    ) -> Result<Response<proto::TopicPartitionsResponse>, CallError> {
        const METHOD: Method = Method::of("Discovery", "topic_partitions");
        let wants_receipt = context.headers.contains_key(receipt::HEADER);
        let handler = |_, request| topic_partitions::call(&self.deps, request, wants_receipt);
        let found = self.dispatcher.local(&METHOD, context, request, handler).await?;
        Ok(topic_lookup::with_brokers(&self.deps, found))
    }
}

/// The service type that the method macros refer to.
type This = Rpc;

impl ProducerService for Rpc {
    unary_with_caller!(
        "ProducerService",
        create_producer,
        create_producer::call,
        proto::ProducerRequest => proto::ProducerResponse
    );
    grpc_method!(
        send_message, proto::StreamMessage => proto::MessageResponse,
        |this, context, request| Ok(this.send(&context, request).await?)
    );
}

impl ConsumerService for Rpc {
    type ReceiveMessagesStream = RoutedMessages;

    unary_with_caller!(
        "ConsumerService",
        subscribe,
        subscribe::call,
        proto::ConsumerRequest => proto::ConsumerResponse
    );
    grpc_method!(
        receive_messages, proto::ReceiveRequest => RoutedMessages,
        |this, context, request| Ok(Response::new(this.receive(&context, request).await?))
    );
    unary_with_caller!("ConsumerService", ack, ack::call, proto::AckRequest => proto::AckResponse);
    unary_with_caller!(
        "ConsumerService", nack, nack::call, proto::NackRequest => proto::NackResponse
    );
    unary_with_caller!(
        "ConsumerService",
        extend_visibility,
        extend_visibility::call,
        proto::ExtendVisibilityRequest => proto::ExtendVisibilityResponse
    );
    unary_with_caller!(
        "ConsumerService",
        report_progress,
        report_progress::call,
        proto::ReportProgressRequest => proto::ReportProgressResponse
    );
    unary_with_caller!(
        "ConsumerService",
        cancel_task_tree,
        cancel_task_tree::call,
        proto::CancelTaskTreeRequest => proto::CancelTaskTreeResponse
    );
}

impl Discovery for Rpc {
    grpc_method!(
        topic_lookup, proto::TopicLookupRequest => proto::TopicLookupResponse,
        |this, context, request| Ok(this.look_up(&context, request).await?)
    );
    grpc_method!(
        topic_partitions, proto::TopicLookupRequest => proto::TopicPartitionsResponse,
        |this, context, request| Ok(this.list_partitions(&context, request).await?)
    );
}

impl HealthCheck for Rpc {
    unary_with_caller!(
        "HealthCheck",
        health_check,
        health_check::call,
        proto::HealthCheckRequest => proto::HealthCheckResponse
    );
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
