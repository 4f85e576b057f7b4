//! `Stream/Consume`: a native stream with one consumer that joins one topic.

use super::{Call, NativeStream, Responses, send, send_frame, spawn};
use crate::stream::deps::StreamDeps;
use crate::stream::frame_memory;
use crate::stream::refusal::Refused;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::shares::Account;
use danube_catalog::access::Permission;
use danube_core::{Fault, Reason, TopicName};
use danube_wire::proto::stream as proto;
use danube_wire::stream::{BrokerFrame, ClientFrame, ConsumeRequests, ConsumeResponse, Deliveries};
use futures::StreamExt;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tonic::codegen::BoxStream;
use tonic::codegen::http::request::Parts;
use tonic::{Code, Status};

/// The number of the one consumer in its native stream.
const CONSUMER: u32 = 1;
/// Maximum number of settlements that await a response. At the limit the adapter stops reading
/// requests.
const SETTLEMENTS_MAX: usize = 256;

/// The reason that a `Consume` stream ends, other than the client's `close`.
enum ConsumeEnd {
    /// The broker ends the stream and gives the reason in the `ended` field of the last response.
    Refused(Refused),
    /// The stream ends with an error status, such as after a transport error or a protocol
    /// violation.
    Status(Status),
}

impl ConsumeEnd {
    fn protocol_violation(what: &str) -> ConsumeEnd {
        ConsumeEnd::Status(Status::invalid_argument(what))
    }

    /// Converts the unexpected end of the native stream into the end of the `Consume` call.
    fn of_native_stream(status: Option<Status>) -> ConsumeEnd {
        match status.unwrap_or_else(|| Status::unavailable("the session ended; subscribe again")) {
            status if status.code() == Code::Unavailable => {
                ConsumeEnd::Refused(Refused::new(proto::Refusal::Moved, status.message()))
            }
            status => ConsumeEnd::Status(status),
        }
    }
}

impl From<Fault> for ConsumeEnd {
    fn from(fault: Fault) -> ConsumeEnd {
        ConsumeEnd::Refused(fault.into())
    }
}

/// Serves an authenticated `Consume` call and returns its response stream.
pub(in crate::stream) fn serve(
    deps: &Arc<StreamDeps>,
    auth: StreamAuthorization,
    request: &Parts,
    requests: ConsumeRequests,
) -> Result<BoxStream<ConsumeResponse>, Status> {
    let (call, local) = Call::start(deps, auth, request)?;
    Ok(spawn(|responses| async move {
        match run(call, local, requests, &responses).await {
            Ok(()) => Ok(()),
            Err(ConsumeEnd::Status(status)) => Err(status),
            Err(ConsumeEnd::Refused(Refused { refusal, reason, retry_after_ms, .. })) => {
                let ended = Some(proto::Ended { why: refusal.into(), reason, retry_after_ms });
                respond(&responses, proto::ConsumeResponse { ended, ..Default::default() }).await;
                Ok(())
            }
        }
    }))
}

async fn run(
    call: Call,
    mut stream: NativeStream,
    mut requests: ConsumeRequests,
    responses: &Responses<ConsumeResponse>,
) -> Result<(), ConsumeEnd> {
    let mut first = tokio::select! {
        first = requests.message() => first.map_err(ConsumeEnd::Status)?.unwrap_or_default(),
        ended = stream.replies.next() => return Err(
            ConsumeEnd::of_native_stream(ended.and_then(Result::err))
        ),
    };
    let subscribe = first.subscribe.take();
    let subscribe = subscribe.ok_or_else(|| {
        ConsumeEnd::protocol_violation("the first request of a Consume stream must set `subscribe`")
    })?;
    // Reject topic patterns, which a native stream would accept.
    TopicName::parse(&subscribe.topic)?;
    if let Some(url) =
        call.client.remote_owner(&call.deps.gateway, &subscribe.topic, Permission::Consume)
    {
        stream = call.open_remote(&url).await.map_err(ConsumeEnd::Refused)?;
    }
    let NativeStream { frames, replies } = stream;
    send(&frames, opening(subscribe)).await;
    let (queue_tx, queue_rx) = oneshot::channel();
    let (ids_tx, ids_rx) = mpsc::channel(SETTLEMENTS_MAX);
    let forwarding = forward_requests(first, requests, &call.requests, queue_rx, &frames, ids_tx);
    tokio::select! {
        Err(end) = forwarding => Err(end),
        ended = forward_replies(replies, queue_tx, ReorderBuffer::new(ids_rx), responses) => ended,
    }
}

/// Returns the frame that opens the consumer and joins its topic.
fn opening(subscribe: proto::Subscribe) -> ClientFrame {
    // Without a start, a native stream may begin a topic's first subscription at earlier messages.
    let latest = proto::Position { at: Some(proto::position::At::Latest(true)) };
    let open = proto::OpenConsumer {
        consumer: CONSUMER,
        subscription: subscribe.subscription,
        consumer_name: subscribe.consumer_name,
        r#type: subscribe.r#type,
        key_filters: subscribe.key_filters,
        start: Some(subscribe.start.filter(|start| start.at.is_some()).unwrap_or(latest)),
        ..Default::default()
    };
    let rest = proto::ClientFrame {
        open_consumers: vec![open],
        joins: vec![proto::Join { consumer: CONSUMER, topics: vec![subscribe.topic] }],
        credits: credits(subscribe.credit),
        ..Default::default()
    };
    ClientFrame { rest, ..Default::default() }
}

fn credits(credit: Option<proto::Credit>) -> Vec<proto::Credit> {
    credit.map(|credit| proto::Credit { consumer: CONSUMER, ..credit }).into_iter().collect()
}

/// Translates requests, from when the consumer has joined until one has `close`. Settlements are
/// numbered from 1, so that the native stream answers each; the client's own ids go to `ids`.
async fn forward_requests(
    mut request: proto::ConsumeRequest,
    mut requests: ConsumeRequests,
    account: &Account,
    queue: oneshot::Receiver<u32>,
    frames: &mpsc::Sender<ClientFrame>,
    ids: mpsc::Sender<u64>,
) -> Result<(), ConsumeEnd> {
    let Ok(queue) = queue.await else { return Ok(()) };
    let mut last_id = 0;
    loop {
        let proto::ConsumeRequest { subscribe, credit, id, acks, nacks, extensions, close } =
            request;
        if subscribe.is_some() {
            return Err(ConsumeEnd::protocol_violation(
                "only the first request of a stream may set `subscribe`",
            ));
        }
        let mut rest = proto::ClientFrame { credits: credits(credit), ..Default::default() };
        if id > 0 || !acks.is_empty() || !nacks.is_empty() || !extensions.is_empty() {
            last_id += 1;
            let id = last_id;
            rest.settles.push(proto::Settle {
                queue,
                id,
                acks,
                nacks,
                extensions,
                ..Default::default()
            });
        }
        rest.close_consumers.extend(close.then_some(proto::CloseConsumer { consumer: CONSUMER }));
        let frame = ClientFrame { rest, ..Default::default() };
        let memory = frame_memory::charge(account, &frame).map_err(ConsumeEnd::Status)?;
        if !frame.rest.settles.is_empty() {
            send(&ids, id).await;
        }
        send_frame(frames, frame).await;
        drop(memory);
        if close {
            return Ok(());
        }
        match requests.message().await.map_err(ConsumeEnd::Status)? {
            Some(next) => request = next,
            None => {
                // Wait for pending settlements: ending the native stream now would drop acks that
                // it has not read.
                drop(ids.reserve_many(SETTLEMENTS_MAX).await);
                return Err(ConsumeEnd::Status(Status::cancelled(
                    "the stream ended without `close`",
                )));
            }
        }
    }
}

/// Translates the native stream's replies until the consumer is closed or has left its topic.
async fn forward_replies(
    mut replies: BoxStream<BrokerFrame>,
    queue: oneshot::Sender<u32>,
    mut reorder: ReorderBuffer,
    responses: &Responses<ConsumeResponse>,
) -> Result<(), ConsumeEnd> {
    let mut queue = Some(queue);
    loop {
        let BrokerFrame { deliveries, mut rest } = match replies.next().await {
            Some(Ok(frame)) => frame,
            ended => return Err(ConsumeEnd::of_native_stream(ended.and_then(Result::err))),
        };
        if let Some(joined) = rest.joined.pop() {
            queue.take().map(|queue| queue.send(joined.queue));
            let proto::Joined { consumer_id, cursor, .. } = joined;
            let subscribed = Some(proto::Subscribed { consumer_id, cursor });
            respond(responses, proto::ConsumeResponse { subscribed, ..Default::default() }).await;
        }
        for Deliveries { epoch, lease_ms, messages, .. } in deliveries {
            let rest = proto::ConsumeResponse { epoch, lease_ms, ..Default::default() };
            send(responses, Ok(ConsumeResponse { deliveries: messages, rest })).await;
        }
        let settled = reorder.release(rest.settled);
        if !settled.is_empty() {
            respond(responses, proto::ConsumeResponse { settled, ..Default::default() }).await;
        }
        if let Some(left) = rest.left.pop() {
            let refusal = left.why();
            let retry_after_ms = left.retry_after_ms;
            return Err(ConsumeEnd::Refused(Refused {
                refusal,
                reason: left.reason,
                code: Reason::from_code(&left.reason_code),
                retry_after_ms,
            }));
        }
        if !rest.consumers_closed.is_empty() {
            return Ok(());
        }
    }
}

async fn respond(responses: &Responses<ConsumeResponse>, rest: proto::ConsumeResponse) {
    send(responses, Ok(ConsumeResponse { deliveries: Vec::new(), rest })).await;
}

/// Puts settlement responses into request order. A native stream responds in any order, but a
/// `Consume` response confirms all requests up to its id.
struct ReorderBuffer {
    /// The client's ids of the unanswered settlements, in order.
    ids: mpsc::Receiver<u64>,
    /// The native stream's id of the last settlement that was released.
    released: u64,
    /// Responses that wait for an earlier one, by the native stream's id.
    early: HashMap<u64, proto::Settled>,
}

impl ReorderBuffer {
    fn new(ids: mpsc::Receiver<u64>) -> ReorderBuffer {
        ReorderBuffer { ids, released: 0, early: HashMap::new() }
    }

    /// Buffers the native stream's settlement responses, and returns those that can now be sent in
    /// request order.
    fn release(&mut self, settled: Vec<proto::Settled>) -> Vec<proto::Settled> {
        // Id 0 reports deliveries that were revoked, and answers no request.
        let (mut ready, responses): (Vec<_>, Vec<_>) =
            settled.into_iter().partition(|one| one.id == 0);
        self.early.extend(responses.into_iter().map(|response| (response.id, response)));
        while let Some(response) = self.early.remove(&(self.released + 1)) {
            self.released += 1;
            let id = self.ids.try_recv().unwrap_or_default();
            let proto::Settled { stale, extended, failure, .. } = &response;
            if id > 0 || !stale.is_empty() || !extended.is_empty() || !failure.is_empty() {
                ready.push(proto::Settled { id, ..response });
            }
        }
        ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_waits_for_those_of_earlier_requests() {
        let (ids, receiver) = mpsc::channel(4);
        [10, 0, 0, 30].into_iter().for_each(|id| ids.try_send(id).expect("capacity"));
        let mut reorder = ReorderBuffer::new(receiver);
        let mut release = |id: u64, failure: &str| {
            let settled = proto::Settled { id, failure: failure.into(), ..Default::default() };
            let ready = reorder.release(vec![settled]);
            ready.into_iter().map(|one| format!("{} {}", one.id, one.failure)).collect::<Vec<_>>()
        };
        assert_eq!(release(4, ""), [""; 0]);
        assert_eq!(release(3, "refused"), [""; 0]);
        assert_eq!(release(0, "revoked"), ["0 revoked"]);
        assert_eq!(release(1, ""), ["10 "]);
        assert_eq!(release(2, ""), ["0 refused", "30 "]);
    }
}
