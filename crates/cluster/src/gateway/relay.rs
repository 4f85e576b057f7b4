//! Relays a consumer's message stream from the broker that owns its topic.
//!
//! When the topic moves, the upstream stream is reopened at the new owner with the same consumer
//! id, so the client sees one uninterrupted stream. Backpressure passes through to the owner. The
//! stream ends on a permanent error from the owner, or when the topic has no owner for too long.

mod pump;

pub use pump::STREAM_WEIGHT;

use super::{
    Gateway, TopicRoute, add_user_agent, forwarded_metadata, is_retryable, owner_changed,
    wait_for_retry,
};
use crate::client::{LaneUse, forward_stream, owner_unreachable};
use bytes::Bytes;
use danube_broker_access::guard::{self, CallContext, Caller};
use danube_broker_access::shares::Holder;
use danube_broker_topics::topic::ConsumerStream;
use danube_catalog::access::Permission;
use danube_core::{ConsumerId, NodeId, TopicName};
use danube_wire::delivery::Sent;
use danube_wire::peer::was_replaced;
use danube_wire::proto::danube::ReceiveRequest;
use danube_wire::status::to_status;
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
const OWNER_WAIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The message stream of one consumer, local or relayed.
pub enum RoutedMessages {
    /// Messages of a topic that this broker owns.
    Local(ConsumerStream),
    /// Messages relayed from the broker that owns the topic.
    Relayed(BoxStream<'static, Result<Sent, Status>>),
}

impl Stream for RoutedMessages {
    type Item = Result<Sent, Status>;

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Sent, Status>>> {
        match self.get_mut() {
            RoutedMessages::Local(stream) => {
                let next = ready!(stream.poll_next_unpin(cx));
                Poll::Ready(next.map(|next| next.map(Sent::Stored)))
            }
            RoutedMessages::Relayed(stream) => stream.poll_next_unpin(cx),
        }
    }
}

/// The state of one relayed consumer stream.
struct ConsumerRelay {
    gateway: Arc<Gateway>,
    holder: Holder,
    lane: LaneUse,
    topic: TopicName,
    metadata: MetadataMap,
    request: ReceiveRequest,
    /// The topic's current owner and the stream from it, if one is open.
    upstream: Option<(NodeId, Streaming<Bytes>)>,
    /// When the relay fails if it still has no open stream.
    deadline: Instant,
    has_ended: bool,
}

/// Returns a relayed stream for `request`, or `None` if the local handler must answer, for example
/// because the topic is local or the caller is not authorized.
pub fn relay(
    gateway: &Arc<Gateway>,
    context: &CallContext,
    request: ReceiveRequest,
) -> Option<RoutedMessages> {
    if !gateway.catalog.in_cluster() || context.is_forwarded() {
        return None;
    }
    let view = gateway.catalog.view();
    let topic = ConsumerId(request.consumer_id).topic();
    let (name, _) = view.topic_by_id(topic?)?;
    if TopicRoute::resolve(gateway, &view, name, PATH) == TopicRoute::Local
        || !guard::may_forward(&gateway.access, &view, context, Permission::Consume, name)
    {
        return None;
    }
    let caller = Caller::identify(&gateway.access, context);
    let mut metadata = forwarded_metadata(context);
    add_user_agent(context, &mut metadata);
    let relay = ConsumerRelay {
        holder: caller.holder(),
        lane: gateway.peers.lane(&caller.holder())?,
        gateway: Arc::clone(gateway),
        topic: name.clone(),
        metadata,
        request,
        upstream: None,
        deadline: Instant::now() + OWNER_WAIT_TIMEOUT,
        has_ended: false,
    };
    let messages = unfold(relay, |mut relay| async move {
        let next = relay.next().await?;
        Some((next.map(Sent::Relayed), relay))
    });
    Some(RoutedMessages::Relayed(pump::start(gateway, caller, Box::pin(messages))))
}

/// Returns whether the topic of `consumer` is served by another broker, or is between two brokers.
pub fn is_served_elsewhere(gateway: &Gateway, consumer: ConsumerId) -> bool {
    let view = gateway.catalog.view();
    let Some((_, topic)) = consumer.topic().and_then(|id| view.topic_by_id(id)) else {
        return false;
    };
    topic.moving_to.is_some()
        || TopicRoute::resolve_topic(gateway, &view, topic, PATH) != TopicRoute::Local
}

impl ConsumerRelay {
    async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        if self.has_ended {
            return None;
        }
        loop {
            let status = match &mut self.upstream {
                None => match self.reopen().await {
                    Ok(()) => continue,
                    Err(status) => status,
                },
                Some((owner, stream)) => {
                    let next = tokio::select! {
                        next = stream.next() => next,
                        () = owner_changed(&self.gateway, &self.topic, *owner) => None,
                        () = self.gateway.stopping.cancelled() => {
                            return self.end(
                                Status::unavailable("the broker is stopping; connect again")
                            );
                        }
                    };
                    match next {
                        Some(Ok(message)) => return Some(Ok(message)),
                        Some(Err(status))
                            if !(status.code() == Code::Unavailable || is_retryable(&status))
                                || was_replaced(status.metadata()) =>
                        {
                            return self.end(status);
                        }
                        // The owner is stopping or has died, or the topic has moved.
                        ended => {
                            self.upstream = None;
                            self.deadline = Instant::now() + OWNER_WAIT_TIMEOUT;
                            match ended {
                                Some(Err(status)) => owner_unreachable(status.message()),
                                _ => continue,
                            }
                        }
                    }
                }
            };
            if !is_retryable(&status) {
                return self.end(status);
            }

            if let Err(fault) =
                wait_for_retry(&self.gateway, &self.holder, self.deadline, 0, status.message())
                    .await
            {
                return self.end(to_status(&fault));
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
        let route = TopicRoute::resolve(&self.gateway, &view, &self.topic, PATH);
        drop(view);
        let (owner, url) = match route {
            TopicRoute::Remote(owner, url) => (owner, url),
            // The topic has moved to this broker; relay through its own client port.
            TopicRoute::Local => (self.gateway.catalog.node(), self.gateway.broker_url.clone()),
            TopicRoute::Unavailable(why) => return Err(owner_unreachable(&why)),
        };
        let mut request = Request::new(Box::new(self.request) as Box<dyn Outgoing>);
        *request.metadata_mut() = self.metadata.clone();
        let stream = forward_stream(&self.lane, &url, PATH, request).await?;
        self.upstream = Some((owner, stream));
        Ok(())
    }
}
