//! Serves the [`QueueService`] as the gRPC service `danube.queue.v1.Queues`.

use super::{Malformed, Operation, QueueService, export, wire};
use crate::{adapter, grpc_method, unary_with_caller};
use danube_core::Fault;
use danube_wire::proto::queue as proto;
use danube_wire::proto::queue::queues_server::Queues;
use danube_wire::proto::queue::{PublishRequest, PublishResponse};
use danube_wire::status::to_status;

/// The service type that the RPC macros implement methods for.
type This = QueueService;

/// Defines a method that parses its request, calls the service and encodes the reply. The last
/// argument gives the [`Malformed::target`] of a request.
macro_rules! converted {
    (
        $method:ident, $request:ty => $reply:ty,
        $operation:expr, $parse:path, $encode:path, |$unparsed:ident| $target:expr
    ) => {
        grpc_method!($method, $request => $reply, |this, context, request| {
            let $unparsed = &request;
            let target = $target;
            match $parse(request) {
                Ok(request) => {
                    Ok(tonic::Response::new($encode(this.$method(&context, request).await?)))
                }
                Err(fault) => {
                    let malformed = Malformed { operation: $operation, target, fault };
                    Err(to_status(&this.refuse(&context, malformed).await))
                }
            }
        });
    };
}

impl Queues for QueueService {
    grpc_method!(publish, PublishRequest => PublishResponse, |this, context, request| {
        let target = request.topic.clone();
        let is_of_broker = request.is_retry || !request.replays.is_empty();
        let parsed = if is_of_broker && !context.is_forwarded() {
            Err(Fault::invalid(
                "only a broker may set `is_retry` or `replays`; use `ReplayDeadLetters`",
            ))
        } else {
            wire::parse_publish(request)
        };
        match parsed {
            Ok(request) => {
                let published = this.publish(&context, request).await?;
                Ok(tonic::Response::new(wire::encode_published(published)))
            }
            Err(fault) => {
                let malformed = Malformed { operation: Operation::Publish, target, fault };
                Err(to_status(&this.refuse(&context, malformed).await))
            }
        }
    });
    converted!(
        pull, proto::PullRequest => proto::PullResponse,
        Operation::Pull, wire::parse_pull, wire::encode_pulled,
        |request| request.topic.clone()
    );
    converted!(
        settle, proto::SettleRequest => proto::SettleResponse,
        Operation::Settle, wire::parse_settle, wire::encode_settled,
        |request| request.settlements.first().map(|first| first.receipt.clone()).unwrap_or_default()
    );
    converted!(
        read, proto::ReadRequest => proto::ReadResponse,
        Operation::Read, wire::parse_read, wire::encode_page,
        |request| request.topic.clone()
    );
    converted!(
        attach, proto::AttachRequest => proto::AttachResponse,
        Operation::Attach, wire::parse_attach, wire::encode_attached,
        |request| request.topic.clone()
    );
    converted!(
        receive, proto::ReceiveRequest => proto::ReceiveResponse,
        Operation::Receive, wire::parse_receive, wire::encode_received,
        |request| request.topic.clone()
    );
    converted!(
        count, proto::CountRequest => proto::CountResponse,
        Operation::Count, wire::parse_count, wire::encode_counts,
        |request| request.topic.clone()
    );
    adapter!(find_ready, proto::FindReadyRequest => proto::FindReadyResponse);
    unary_with_caller!(
        "Queues", list_partitions, export::list,
        proto::ListPartitionsRequest => proto::ListPartitionsResponse
    );
    unary_with_caller!(
        "Queues", export, export::call, proto::ExportRequest => proto::ExportResponse
    );
}
