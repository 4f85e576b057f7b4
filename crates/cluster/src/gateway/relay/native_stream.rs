//! Opens a native stream at another broker on behalf of a client.
//!
//! The client's token is forwarded, so the other broker authorizes the client and applies its
//! quotas.

use super::pump;
use crate::client::LaneUse;
use crate::gateway::{Gateway, TopicRoute, add_user_agent, forwarded_metadata};
use danube_broker_access::guard::{self, CallContext, Caller};
use danube_catalog::access::Permission;
use danube_core::TopicName;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::stream::{self, BrokerFrame, ClientFrame};
use futures::stream::{BoxStream, Fuse};
use futures::{Stream, StreamExt};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, Streaming};

const PATH: &str = "/danube.stream.v1.Stream/Session";
/// How long the other broker may take to accept a stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// A client's RPC that opens a stream of the native protocol.
pub struct ClientCall(pub CallContext);

impl ClientCall {
    /// Returns the URL of the other broker that serves `topic`. Returns `None` if this broker must
    /// handle the call itself, for example because it owns the topic or the client is not
    /// authorized.
    pub fn remote_owner(
        &self,
        gateway: &Gateway,
        topic: &str,
        permission: Permission,
    ) -> Option<String> {
        if !gateway.catalog.in_cluster() {
            return None;
        }
        let topic = TopicName::parse(topic).ok()?;
        let view = gateway.catalog.view();
        let TopicRoute::Remote(_, url) = TopicRoute::resolve(gateway, &view, &topic, PATH) else {
            return None;
        };
        guard::may_forward(&gateway.access, &view, &self.0, permission, &topic).then_some(url)
    }

    /// Opens a stream at `url` that sends `frames`.
    ///
    /// # Errors
    /// The reason, if that broker is unreachable or rejects the stream.
    pub async fn open_stream(
        &self,
        gateway: &Gateway,
        url: &str,
        frames: impl Stream<Item = ClientFrame> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<BrokerFrame, Status>>, String> {
        let caller = Caller::identify(&gateway.access, &self.0);
        let lane = gateway.peers.lane(&caller.holder()).ok_or("this broker is standalone")?;
        let mut channel = lane.channel(url).await?;
        let closing = CancellationToken::new();
        let mut request = Request::new(frames.take_until(closing.clone().cancelled_owned()));
        *request.metadata_mut() = forwarded_metadata(&self.0);
        add_user_agent(&self.0, request.metadata_mut());
        let opening = stream::open(&mut channel, request, REQUEST_LEN_MAX);
        match tokio::time::timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(response)) => {
                let close = move |replies| close_stream(replies, closing, lane);
                Ok(pump::start(gateway, caller, response.into_inner(), close))
            }
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err(format!("no response within {} s", OPEN_TIMEOUT.as_secs())),
        }
    }
}

/// Ends a stream's requests, and discards its replies until the other broker has ended it.
///
/// Merely dropping the replies could leave the stream open: the HTTP library resets a stream
/// only after sending its queued requests, and the other broker reads no requests while its replies
/// are unread.
async fn close_stream(
    mut replies: Fuse<Streaming<BrokerFrame>>,
    closing: CancellationToken,
    lane: LaneUse,
) {
    closing.cancel();
    while let Some(Ok(_)) = replies.next().await {}
    drop(lane);
}
