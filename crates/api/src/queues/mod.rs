//! The service for publishing, leasing, settling and reading without a stream. gRPC, HTTP, SQS and
//! MQTT all call it, and the `grpc` module serves it as `danube.queue.v1`.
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
mod publish;
mod publish_many;
mod pull;
mod pull_many;
mod read;
mod receive;
mod selection;
mod sequenced;
mod settle;
mod shares;
mod types;
mod wire;

pub use attached::AttachedConsumers;
pub use deps::{PullPositions, QueueDeps, RoundRobin, WaitingCalls};
pub use types::{
    Ack, Action, Extend, Lease, Message, MessageId, MissingTopic, Nack, Page, Park,
    ProducerSequence, Publish, Published, Pull, PullCreates, PullSource, Pulled, Read, Settle,
    Settled, Settlement, Stored,
};

use crate::dispatch::{CallFuture, Dispatcher, Method};
use crate::typed;
use danube_broker_access::guard::CallContext;
use danube_core::Fault;
use danube_wire::proto::queue as proto;
use futures::future::BoxFuture;
use std::sync::Arc;

/// Each call is authorized, counted, and handled by the broker that owns its topic.
#[derive(Clone)]
pub struct QueueService {
    pub dispatcher: Dispatcher,
    pub deps: Arc<QueueDeps>,
}

/// A call of the [`QueueService`] whose request its caller must parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Publish,
    Pull,
    Settle,
    Read,
}

impl Operation {
    fn method(self) -> &'static Method {
        match self {
            Operation::Publish => &const { Method::of("Queues", "publish") },
            Operation::Pull => &const { Method::of("Queues", "pull") },
            Operation::Settle => &const { Method::of("Queues", "settle") },
            Operation::Read => &const { Method::of("Queues", "read") },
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
        Box::pin(pull_many::call(self, context, request))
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

    /// Reads one partition, and can wait at its end.
    pub fn read<'a>(&'a self, context: &'a CallContext, request: Read) -> CallFuture<'a, Page> {
        Box::pin(read::call(self, context, request))
    }

    /// Returns the error for a request that could not be parsed: `fault`, unless the caller may not
    /// make such calls at all. The call is counted and audited like any other.
    pub fn refuse<'a>(
        &'a self,
        operation: Operation,
        context: &'a CallContext,
        fault: Fault,
    ) -> BoxFuture<'a, Fault> {
        Box::pin(self.dispatcher.refuse(operation.method(), context, fault))
    }

    typed!(
        "Queues", attach, proto::AttachRequest => proto::AttachResponse,
        |deps, caller, request| attach::call(deps, caller, request)
    );
    typed!(
        "Queues", receive, proto::ReceiveRequest => proto::ReceiveResponse,
        |deps, _, request| receive::call(deps, request)
    );
    typed!(
        "Queues", count, proto::CountRequest => proto::CountResponse,
        |deps, _, request| count::call(deps, request)
    );
    typed!(
        "Queues", find_ready, proto::FindReadyRequest => proto::FindReadyResponse,
        |deps, caller, request| find_ready::call(deps, caller, request)
    );
}
