//! Relays a consumer's message stream from the broker that owns its topic.
//!
//! When the topic moves, the upstream stream is reopened at the new owner with the same consumer
//! id, so the client sees one uninterrupted stream. Backpressure passes through to the owner. The
//! stream ends on a permanent error from the owner, or when the topic has no owner for too long.

pub mod session;

use super::{Gateway, Place, carried, hold, may_pass, moved};
use crate::client::lost;
use bytes::Bytes;
use danube_broker_access::guard;
use danube_broker_topics::topic::ConsumerStream;
use danube_catalog::access::Permission;
use danube_core::{ConsumerId, NodeId, TopicName};
use danube_wire::delivery::Sent;
use danube_wire::peer::{was_handed_on, was_replaced};
use danube_wire::proto::danube::ReceiveRequest;
use danube_wire::unary::Outgoing;
use futures::stream::{BoxStream, Stream, unfold};
use futures::{StreamExt, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status, Streaming};

const PATH: &str = "/danube.ConsumerService/ReceiveMessages";
/// How long a relayed stream waits for its topic to have a reachable owner.
const HOLD: Duration = Duration::from_secs(15);

/// The message stream of one consumer, local or relayed.
pub enum Messages {
    /// Messages of a topic that this broker owns.
    Here(ConsumerStream),
    /// Messages relayed from the broker that owns the topic.
    There(BoxStream<'static, Result<Sent, Status>>),
}

impl Stream for Messages {
    type Item = Result<Sent, Status>;

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Sent, Status>>> {
        match self.get_mut() {
            Messages::Here(stream) => {
                let next = ready!(stream.poll_next_unpin(cx));
                Poll::Ready(next.map(|next| next.map(Sent::Stored)))
            }
            Messages::There(stream) => stream.poll_next_unpin(cx),
        }
    }
}

/// The state of one relayed consumer stream.
struct Relay {
    gateway: Arc<Gateway>,
    topic: TopicName,
    metadata: MetadataMap,
    request: ReceiveRequest,
    /// The topic's current owner and the stream from it, if one is open.
    open: Option<(NodeId, Streaming<Bytes>)>,
    /// When the relay fails if it still has no open stream.
    until: Instant,
    has_ended: bool,
}

/// Returns a relayed stream for `request`, or `None` if the local handler must answer, for example
/// because the topic is local or the caller is not authorized.
pub fn relay(gateway: &Arc<Gateway>, request: &Request<ReceiveRequest>) -> Option<Messages> {
    if !gateway.catalog.in_cluster() || was_handed_on(request.metadata()) {
        return None;
    }
    let view = gateway.catalog.view();
    let topic = ConsumerId(request.get_ref().consumer_id).topic();
    let (name, _) = view.topic_by_id(topic?)?;
    let beside = (request.metadata(), request.extensions());
    if Place::of(gateway, &view, name, PATH) == Place::Here
        || !guard::may_ask(&gateway.access, &view, beside, Permission::Consume, name)
    {
        return None;
    }
    let relay = Relay {
        gateway: Arc::clone(gateway),
        topic: name.clone(),
        metadata: carried(request.metadata(), request.extensions()),
        request: *request.get_ref(),
        open: None,
        until: Instant::now() + HOLD,
        has_ended: false,
    };
    let messages = unfold(relay, |mut relay| async move {
        let next = relay.next().await?;
        Some((next.map(Sent::Relayed), relay))
    });
    Some(Messages::There(messages.boxed()))
}

impl Relay {
    async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        if self.has_ended {
            return None;
        }
        loop {
            let status = match &mut self.open {
                None => match self.reopen().await {
                    Ok(()) => continue,
                    Err(status) => status,
                },
                Some((owner, stream)) => {
                    let next = tokio::select! {
                        next = stream.next() => next,
                        () = moved(&self.gateway, &self.topic, *owner) => None,
                        () = self.gateway.stopping.cancelled() => {
                            return self.end(Status::unavailable("the broker is stopping; connect again"));
                        }
                    };
                    match next {
                        Some(Ok(message)) => return Some(Ok(message)),
                        Some(Err(status))
                            if !(status.code() == Code::Unavailable || may_pass(&status))
                                || was_replaced(status.metadata()) =>
                        {
                            return self.end(status);
                        }
                        // The owner is stopping or has died, or the topic has moved.
                        ended => {
                            (self.open, self.until) = (None, Instant::now() + HOLD);
                            match ended {
                                Some(Err(status)) => lost(status.message()),
                                _ => continue,
                            }
                        }
                    }
                }
            };
            if !may_pass(&status) {
                return self.end(status);
            }

            if let Err(status) = hold(&self.gateway, (self.until, 0), status.message()).await {
                return self.end(status);
            }
        }
    }

    fn end(&mut self, status: Status) -> Option<Result<Bytes, Status>> {
        self.has_ended = true;
        Some(Err(status))
    }

    /// Opens the stream at the topic's current owner.
    async fn reopen(&mut self) -> Result<(), Status> {
        let view = self.gateway.catalog.view();
        let place = Place::of(&self.gateway, &view, &self.topic, PATH);
        drop(view);
        let (owner, url) = match place {
            Place::There(owner, url) => (owner, url),
            // The topic has moved to this broker; relay through its own client port.
            Place::Here => (self.gateway.catalog.node(), self.gateway.broker_url.clone()),
            Place::Nowhere(why) => return Err(lost(&why)),
        };
        let mut request = Request::new(Box::new(self.request) as Box<dyn Outgoing>);
        *request.metadata_mut() = self.metadata.clone();
        let stream = self.gateway.peers.forward_stream(&url, PATH, request).await?;
        self.open = Some((owner, stream));
        Ok(())
    }
}
