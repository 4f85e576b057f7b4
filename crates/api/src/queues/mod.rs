//! The service for publishing, leasing, settling and reading without a stream. gRPC, HTTP, SQS,
//! MQTT, webhooks and schedules all call it, and the `grpc` module serves it as `danube.queue.v1`.
//!
//! The broker that receives a call for several partitions splits it into one call for each. Those
//! are routed and authorized like any other.

mod attach;
mod attached;
mod count;
mod deps;
mod export;
mod find_ready;
mod grpc;
mod internal;
mod interrupt;
mod malformed;
mod notices;
mod presence;
mod publish;
mod publish_many;
mod pull;
mod pull_many;
mod pull_subscription;
mod read;
mod receive;
mod selection;
mod sequenced;
mod settle;
mod shares;
mod types;
mod wire;

pub use attached::AttachedConsumers;
pub use deps::{PullPositions, QueueDeps, RoundRobin};
pub use internal::InternalCalls;
pub use malformed::Malformed;
pub(crate) use publish::Source;
pub use types::{
    Ack, Action, Attach, Attached, AttachedWorker, Count, Extend, Lease, Message, MessageId,
    MissingTopic, Nack, Page, Park, ProducerSequence, Publish, Published, Pull, PullCreates,
    PullSource, Pulled, Read, Receive, ReceiveReply, Received, Settle, Settled, Settlement, Stored,
    SubscriptionOptions,
};

use crate::dispatch::{CallFuture, Dispatcher, Method};
use crate::typed;
use danube_broker_access::budget::check_room_for_response;
use danube_broker_access::guard::CallContext;
use danube_core::Fault;
use danube_core::delivery::Depth;
use danube_wire::proto::queue as proto;
use futures::future::BoxFuture;
use read::Pacing;
use std::sync::Arc;

/// Each call is authorized, counted, and handled by the broker that owns its topic.
#[derive(Clone)]
pub struct QueueService {
    pub dispatcher: Dispatcher,
    pub deps: Arc<QueueDeps>,
}

/// The [`QueueService`] operations for which a front end, such as the HTTP API, parses the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Publish,
    Pull,
    Settle,
    Read,
    Attach,
    Receive,
    Count,
}

impl Operation {
    fn method(self) -> &'static Method {
        match self {
            Operation::Publish => &const { Method::of("Queues", "publish") },
            Operation::Pull => &const { Method::of("Queues", "pull") },
            Operation::Settle => &const { Method::of("Queues", "settle") },
            Operation::Read => &const { Method::of("Queues", "read") },
            Operation::Attach => &const { Method::of("Queues", "attach") },
            Operation::Receive => &const { Method::of("Queues", "receive") },
            Operation::Count => &const { Method::of("Queues", "count") },
        }
    }
}

impl QueueService {
    /// Stores messages. Invalid ones are refused one by one.
    pub fn publish<'a>(
        &'a self,
        context: &'a CallContext,
        request: Publish,
    ) -> CallFuture<'a, Published> {
        publish_many::call(self, context, request)
    }

    /// Leases messages. A lease is as durable as a publish when this returns.
    pub fn pull<'a>(&'a self, context: &'a CallContext, request: Pull) -> CallFuture<'a, Pulled> {
        Box::pin(async move {
            if !request.interrupt {
                check_room_for_response(&self.deps.access, context)?;
            }
            pull_many::call(self, context, request).await
        })
    }

    /// Ends or extends leases, and returns one outcome for each. If one topic is unavailable, the
    /// call fails, but the settlements of the others take effect. It can be repeated.
    pub fn settle<'a>(
        &'a self,
        context: &'a CallContext,
        request: Settle,
    ) -> CallFuture<'a, Vec<Settled>> {
        Box::pin(settle::call(self, context, request))
    }

    /// Reads messages from one partition. At the partition's end, it can wait for new ones.
    pub fn read<'a>(&'a self, context: &'a CallContext, request: Read) -> CallFuture<'a, Page> {
        let pacing = if context.is_forwarded() { Pacing::ByCaller } else { Pacing::ByRead };
        Box::pin(read::call(self, context, request, pacing))
    }

    /// Like [`read`](Self::read), but does not wait while the client has many unread responses. An
    /// event stream applies that backpressure itself.
    pub fn read_for_stream<'a>(
        &'a self,
        context: &'a CallContext,
        request: Read,
    ) -> CallFuture<'a, Page> {
        Box::pin(read::call(self, context, request, Pacing::ByCaller))
    }

    /// Attaches a consumer of any subscription type, which then calls [`receive`](Self::receive).
    pub fn attach<'a>(
        &'a self,
        context: &'a CallContext,
        request: Attach,
    ) -> CallFuture<'a, Attached> {
        let method = Operation::Attach.method();
        let handler = |caller, request| attach::at_owner(&self.deps, context, caller, request);
        Box::pin(async move {
            if let Err(fault) = attach::check_options(&request) {
                return Err(self.dispatcher.refuse(method, context, &request, &fault).await.into());
            }
            self.dispatcher.routed(method, context, request, wire::decode_attached, handler).await
        })
    }

    /// Returns the next messages of an attached consumer, and can wait for the first.
    pub fn receive<'a>(
        &'a self,
        context: &'a CallContext,
        request: Receive,
    ) -> CallFuture<'a, ReceiveReply> {
        let method = Operation::Receive.method();
        let handler = |_, request| receive::at_owner(&self.deps, request);
        Box::pin(async move {
            // Let a consumer close even if its share of response memory is used up.
            if !request.close {
                check_room_for_response(&self.deps.access, context)?;
            }
            self.dispatcher.routed(method, context, request, wire::decode_received, handler).await
        })
    }

    /// Counts the unfinished messages of a subscription on one partition.
    pub fn count<'a>(&'a self, context: &'a CallContext, request: Count) -> CallFuture<'a, Depth> {
        let method = Operation::Count.method();
        let handler = |caller, request| count::at_owner(&self.deps, caller, request);
        Box::pin(self.dispatcher.routed(method, context, request, wire::decode_counts, handler))
    }

    /// Rejects a malformed request with its parse error, or with an authorization error if the
    /// caller may not make the call. The call is counted and audited like any other.
    pub fn refuse<'a>(
        &'a self,
        context: &'a CallContext,
        request: Malformed,
    ) -> BoxFuture<'a, Fault> {
        Box::pin(async move {
            let method = request.operation.method();
            self.dispatcher.refuse(method, context, &request, &request.fault).await
        })
    }

    typed!(
        "Queues", find_ready, proto::FindReadyRequest => proto::FindReadyResponse,
        |deps, caller, request| find_ready::call(deps, caller, request)
    );
}
