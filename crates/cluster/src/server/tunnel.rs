//! The receiving end of a tunnel, the stream over which another broker forwards client calls. Each
//! call runs as if the client had made it to this broker.

use crate::client::tunnel::{ACK, SEND, pack_metadata, unpack_metadata};
use crate::gateway::ResponseFuture;
use bytes::Bytes;
use danube_broker_access::budget::PeerAccount;
use danube_wire::peer::{FORWARDED, Tunnelled};
use danube_wire::proto::danube::consumer_service_server::ConsumerService;
use danube_wire::proto::danube::producer_service_server::ProducerService;
use danube_wire::status::to_status;
use danube_wire::unary::{Message, Outgoing, decode};
use futures::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, Streaming};

/// Maximum number of calls from one tunnel that are handled concurrently.
const SERVED_MAX: usize = 16_384;

pub(super) fn serve_calls<S: ProducerService + ConsumerService + Clone>(
    rpc: S,
    stopping: CancellationToken,
    calls: Request<Streaming<Tunnelled>>,
) -> impl Stream<Item = Result<Tunnelled, Status>> + use<S> {
    let (stream_metadata, mut extensions, calls) = calls.into_parts();
    let account = extensions.remove::<PeerAccount>();
    let forwarded_by = stream_metadata
        .get(FORWARDED)
        .map(|value| [FORWARDED.as_bytes(), value.as_bytes()].map(Bytes::copy_from_slice));
    let responses = calls.take_until(stopping.cancelled_owned()).map(move |call| {
        let rpc = rpc.clone();
        let extensions = extensions.clone();
        let forwarded_by = forwarded_by.clone();
        let account = account.clone();
        async move {
            let Tunnelled { number, text, mut metadata, body, .. } = call?;
            let len = body.len() + metadata.iter().map(Bytes::len).sum::<usize>();
            let memory = account.map(|account| account.count_call(len)).transpose();
            metadata.extend(forwarded_by.into_iter().flatten());
            let request = Request::from_parts(unpack_metadata(&metadata), extensions, body);
            let result = match (text.as_str(), &memory) {
                (_, Err(refusal)) => Err(to_status(refusal)),
                (SEND, _) => dispatch(request, |request| rpc.send_message(request)).await,
                (ACK, _) => dispatch(request, |request| rpc.ack(request)).await,
                _ => Err(Status::unimplemented("this method cannot be forwarded through a tunnel")),
            };
            Ok(match result {
                Ok(body) => Tunnelled { number, body, ..Tunnelled::default() },
                Err(status) => {
                    let text = status.message().to_owned();
                    let metadata = pack_metadata(status.metadata());
                    Tunnelled {
                        number,
                        text,
                        code: status.code().into(),
                        metadata,
                        body: Bytes::new(),
                    }
                }
            })
        }
    });
    responses.buffer_unordered(SERVED_MAX)
}

async fn dispatch<'a, R: Message + Default, T: Message>(
    request: Request<Bytes>,
    method: impl FnOnce(Request<R>) -> ResponseFuture<'a, T>,
) -> Result<Bytes, Status> {
    let (metadata, extensions, body) = request.into_parts();
    Ok(method(Request::from_parts(metadata, extensions, decode(body)?)).await?.get_ref().encoded())
}
