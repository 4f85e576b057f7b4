//! Serves the [`QueueService`] as the gRPC service `danube.queue.v1.Queues`.

use super::{Operation, QueueService, export, wire};
use crate::{adapter, grpc_method, unary, unary_with_caller};
use danube_wire::proto::queue as proto;
use danube_wire::proto::queue::queues_server::Queues;
use danube_wire::status::to_status;

/// The service type that the RPC macros implement methods for.
type This = QueueService;

/// Defines a method that parses its request, calls the service and encodes the reply.
macro_rules! converted {
    (
        $method:ident, $request:ty => $reply:ty,
        $operation:expr, $parse:path, $encode:path
    ) => {
        grpc_method!($method, $request => $reply, |this, context, request| {
            match $parse(request) {
                Ok(request) => {
                    Ok(tonic::Response::new($encode(this.$method(&context, request).await?)))
                }
                Err(fault) => Err(to_status(&this.refuse($operation, &context, fault).await)),
            }
        });
    };
}

impl Queues for QueueService {
    converted!(
        publish, proto::PublishRequest => proto::PublishResponse,
        Operation::Publish, wire::parse_publish, wire::encode_published
    );
    converted!(
        pull, proto::PullRequest => proto::PullResponse,
        Operation::Pull, wire::parse_pull, wire::encode_pulled
    );
    converted!(
        settle, proto::SettleRequest => proto::SettleResponse,
        Operation::Settle, wire::parse_settle, wire::encode_settled
    );
    converted!(
        read, proto::ReadRequest => proto::ReadResponse,
        Operation::Read, wire::parse_read, wire::encode_page
    );
    adapter!(attach, proto::AttachRequest => proto::AttachResponse);
    adapter!(receive, proto::ReceiveRequest => proto::ReceiveResponse);
    adapter!(count, proto::CountRequest => proto::CountResponse);
    adapter!(find_ready, proto::FindReadyRequest => proto::FindReadyResponse);
    unary_with_caller!(
        "Queues", list_partitions, export::list,
        proto::ListPartitionsRequest => proto::ListPartitionsResponse
    );
    unary!("Queues", export, export::call, proto::ExportRequest => proto::ExportResponse);
}
