//! The `danube.queue.v1` gRPC service: publishing, leasing and reading without a stream.
//!
//! The broker that receives a call for several partitions splits it into one call for each. Those
//! are routed and authorized like any other.

mod attach;
mod attached;
mod count;
mod deps;
mod export;
mod find_ready;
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

use crate::dispatch::{Dispatcher, method, unary, unary_with_caller};
pub use attached::AttachedConsumers;
use danube_wire::proto::queue as proto;
use danube_wire::proto::queue::queues_server::Queues;
pub use deps::{PullPositions, QueueDeps, RoundRobin, WaitingCalls};
use std::sync::Arc;
use tonic::Request;

#[derive(Clone)]
pub struct QueueService {
    pub dispatcher: Dispatcher,
    pub deps: Arc<QueueDeps>,
}

/// The service type that the RPC macros implement methods for.
type This = QueueService;

impl Queues for QueueService {
    method!(publish, proto::PublishRequest => proto::PublishResponse, |this, request| publish_many::call(this, request));
    method!(pull, proto::PullRequest => proto::PullResponse, |this, request| Box::pin(pull_many::call(this, request)));
    method!(settle, proto::SettleRequest => proto::SettleResponse, |this, request| Box::pin(settle::call(this, request)));
    unary_with_caller!("Queues", attach, attach::call, proto::AttachRequest => proto::AttachResponse);
    unary!("Queues", receive, receive::call, proto::ReceiveRequest => proto::ReceiveResponse);
    unary!("Queues", count, count::call, proto::CountRequest => proto::CountResponse);
    unary_with_caller!("Queues", find_ready, find_ready::call, proto::FindReadyRequest => proto::FindReadyResponse);
    unary_with_caller!("Queues", list_partitions, export::list, proto::ListPartitionsRequest => proto::ListPartitionsResponse);
    unary!("Queues", export, export::call, proto::ExportRequest => proto::ExportResponse);
    method!(read, proto::ReadRequest => proto::ReadResponse, |this, request| Box::pin(read::call(this, request)));
}

/// Builds a request with the credentials and the connection of `whole`.
fn part_of<T, U>(whole: &Request<T>, message: U) -> Request<U> {
    Request::from_parts(whole.metadata().clone(), whole.extensions().clone(), message)
}
