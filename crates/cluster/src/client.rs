//! The client for all calls to other brokers: the RPCs of `peer.proto`, and forwarded client calls.

mod dialer;
mod lanes;
mod links;
mod probe;
pub(crate) mod relay;
pub(crate) mod replica_streams;
mod routes;
mod search;
pub(crate) mod tunnel;

pub(crate) use lanes::LaneUse;
pub use links::PeerConnections;

use crate::snapshot_pause::SnapshotPause;
use bytes::Bytes;
use danube_broker_access::budget::ForwardBudget;
use danube_broker_access::connections::ConnectionSlots;
use danube_broker_access::shares::Holder;
use danube_broker_node::CatalogClient;
use danube_broker_topics::cluster_hooks::RemoteTopics;
use danube_core::{Fault, NodeId, TopicName, WallMs};
use danube_wire::connect::Channel;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::peer::partition_call::Operation;
use danube_wire::peer::peer_client::PeerClient;
use danube_wire::peer::{
    Copies, CopiesStored, EarlierKeysPage, Empty, FindEarlierKeys, PartitionCall, not_here,
};
use danube_wire::receipt;
use danube_wire::unary::{Client, Message, Outgoing, decode};
use futures::FutureExt;
use futures::future::BoxFuture;
use lanes::Lanes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status, Streaming};
use tunnel::Tunnel;

/// Timeout of an RPC that a broker makes on its own behalf.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// The network throughput assumed when extending the timeout of a call that carries messages, in
/// bytes per second.
const SLOWEST_LINK_BYTES_PER_S: usize = 16 << 10;
/// Maximum size of a response from another broker, in bytes.
const RESPONSE_LEN_MAX: usize = 4 * REQUEST_LEN_MAX;

/// Calls the other brokers of the cluster. Calls wait while a backup takes its snapshots (see
/// [`SnapshotPause`]).
pub struct Peers {
    catalog: CatalogClient,
    /// `None` on a standalone broker, where every call fails.
    links: Option<Arc<PeerConnections>>,
    /// Separate connections for calls that carry messages, which would delay other calls on a slow
    /// link.
    bulk_links: Option<PeerConnections>,
    /// Per-caller connections for the streams that this broker relays for clients.
    lanes: Option<Arc<Lanes>>,
    /// Open tunnels, by the URL of the other broker.
    tunnels: Mutex<HashMap<String, Arc<Tunnel>>>,
    pub(crate) pause: Arc<SnapshotPause>,
}

impl Peers {
    /// Creates the client. The connections for a caller's relayed streams count against that
    /// caller's share of the connection limit, `slots`.
    pub fn new(
        catalog: CatalogClient,
        links: Option<Arc<PeerConnections>>,
        slots: Arc<ConnectionSlots>,
    ) -> Peers {
        let bulk_links = links.as_deref().map(PeerConnections::bulk_pool);
        let lanes = links.as_deref().map(|links| Lanes::new(links, slots));
        Peers {
            catalog,
            links,
            bulk_links,
            lanes,
            tunnels: Mutex::default(),
            pause: Arc::default(),
        }
    }

    /// Makes an RPC to the broker `to`, failing as soon as the catalog marks that broker
    /// unreachable.
    ///
    /// # Errors
    /// `Retry`, with that broker's error or the reason why it did not respond.
    pub(crate) async fn call<T, F>(
        &self,
        to: NodeId,
        rpc: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_with_messages(to, 0, rpc).await
    }

    /// Runs `operation` on a partition of the broker `owner`, and decodes its result.
    async fn call_partition<T: Message + Default>(
        &self,
        owner: NodeId,
        partition: TopicName,
        operation: Operation,
    ) -> Result<T, Fault> {
        let call = PartitionCall { partition: partition.to_string(), operation: Some(operation) };
        let reply = self.call(owner, |mut peer| async move { peer.partition(call).await }).await?;
        decode(reply.body).map_err(|status| danube_wire::status::from_status(&status))
    }

    /// Makes a [`call`](Self::call) that carries `bytes` of messages. A large one uses a separate
    /// connection, and its timeout grows with its size.
    pub(crate) async fn call_with_messages<T, F>(
        &self,
        to: NodeId,
        bytes: usize,
        rpc: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.pause.until_calls_resume().await;
        self.send(to, bytes, rpc).await
    }

    /// Makes a [`call`](Self::call) even while a backup has paused calls between brokers. Only for
    /// the methods that are answered during that pause.
    pub(crate) async fn call_unpaused<T, F>(
        &self,
        to: NodeId,
        rpc: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.send(to, 0, rpc).await
    }

    async fn send<T, F>(
        &self,
        to: NodeId,
        bytes: usize,
        rpc: impl FnOnce(PeerClient) -> F,
    ) -> Result<T, Fault>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let transfer_time = Duration::from_secs((bytes / SLOWEST_LINK_BYTES_PER_S) as u64);
        let limit = RPC_TIMEOUT + transfer_time;
        let links =
            if transfer_time.is_zero() { self.links.as_deref() } else { self.bulk_links.as_ref() };
        let url = self.catalog.view().broker(to).map(|broker| broker.at.broker.clone());
        let (url, links) = url
            .zip(links)
            .ok_or_else(|| Fault::retry(format!("the address of broker {to} is unknown")))?;
        let response = async {
            let channel = links.channel_to(&url).await;
            let channel = channel.map_err(|failed| owner_unreachable(&failed.error.to_string()))?;
            rpc(PeerClient::new(channel).max_decoding_message_size(RESPONSE_LEN_MAX)).await
        };
        let unreachable = self
            .catalog
            .until(|view| view.broker(to).is_none_or(|broker| broker.unreachable_since.is_some()));
        let why = tokio::select! {
            biased;
            () = unreachable => "is unreachable".to_owned(),
            response = tokio::time::timeout(limit, response) => match response {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => {
                    let message = format!("broker {to} refused the request: {}", status.message());
                    let reason = danube_wire::status::reason_of(&status);
                    return Err(Fault::retry(message).because(reason));
                }
                Err(_) => format!("did not respond within {} s", limit.as_secs()),
            },
        };
        Err(Fault::retry(format!("broker {to} {why}")))
    }

    /// Forwards a client's unary call to the broker at `url`. Publishes and acks are multiplexed
    /// over a shared stream (a tunnel), and have small responses. Others count against `budget`.
    pub(crate) async fn forward(
        &self,
        url: &str,
        path: &'static str,
        request: Request<Box<dyn Outgoing>>,
        budget: impl FnOnce() -> Option<ForwardBudget>,
    ) -> Result<Response<Bytes>, Status> {
        self.pause.until_calls_resume().await;
        self.forward_unpaused(url, path, request, budget).await
    }

    /// Forwards a call as [`forward`](Self::forward) does, even while a backup has paused calls
    /// between brokers. Only for queries and the calls of clients.
    pub(crate) async fn forward_unpaused(
        &self,
        url: &str,
        path: &'static str,
        request: Request<Box<dyn Outgoing>>,
        budget: impl FnOnce() -> Option<ForwardBudget>,
    ) -> Result<Response<Bytes>, Status> {
        // The tunnel does not carry the headers of a successful response.
        let wants_receipt = request.metadata().contains_key(receipt::HEADER);
        if !wants_receipt && tunnel::is_tunnelled(path) {
            return Tunnel::get_or_open(self, url).await?.forward(path, request).await;
        }
        let channel = self.channel(url).await.map_err(|why| owner_unreachable(&why))?;
        if let Some(budget) = budget() {
            return budget.forward(channel, path, request, RESPONSE_LEN_MAX).await;
        }
        let mut client = Client::new(channel).max_decoding_message_size(RESPONSE_LEN_MAX);
        client.forward(path, request).await
    }

    /// Returns a handle to the connections on which the streams of the caller `holder` are relayed,
    /// or `None` on a standalone broker.
    pub(crate) fn lane(&self, holder: &Holder) -> Option<LaneUse> {
        self.lanes.as_ref().map(|lanes| lanes.enter(holder))
    }

    /// Names the brokers that this one calls through a relay, if there are any.
    pub(crate) fn relayed_links(&self) -> Option<String> {
        let relayed = self.links.as_ref()?.routes().relayed().into_iter();
        let describe = |(to, relays): (NodeId, Vec<NodeId>)| {
            let relays: Vec<_> = relays.iter().map(|relay| format!("broker {relay}")).collect();
            format!("broker {to} only through {}", relays.join(" and then "))
        };
        let links: Vec<_> = relayed.map(describe).collect();
        (!links.is_empty()).then(|| format!("it reaches {}", links.join(", and ")))
    }

    /// Returns the connection to the broker at `url`, or why there is none.
    pub(crate) async fn channel(&self, url: &str) -> Result<Channel, String> {
        let links = self.links.as_ref().ok_or("this broker is standalone")?;
        links.channel_to(url).await.map_err(|failed| failed.error.to_string())
    }

    async fn rpc_client(&self, url: &str) -> Result<PeerClient, Status> {
        let channel = self.channel(url).await.map_err(|why| owner_unreachable(&why))?;
        Ok(PeerClient::new(channel).max_decoding_message_size(RESPONSE_LEN_MAX))
    }
}

impl RemoteTopics for Peers {
    fn publish(&self, owner: NodeId, copies: Copies) -> BoxFuture<'_, Result<CopiesStored, Fault>> {
        let bytes = copies.records.iter().map(Bytes::len).sum();
        let published = self.call_with_messages(owner, bytes, |mut peer| async move {
            match peer.publish(copies).await {
                // Return a failed precondition without retrying the publish. It would fail again,
                // for example because the copied task's name is already taken.
                Err(status) if status.code() == tonic::Code::FailedPrecondition => {
                    Ok(Response::new(Err(danube_wire::status::from_status(&status))))
                }
                result => result.map(|response| response.map(Ok)),
            }
        });
        async move { published.await? }.boxed()
    }

    fn earlier_keys(
        &self,
        owner: NodeId,
        partition: TopicName,
        request: FindEarlierKeys,
    ) -> BoxFuture<'_, Result<EarlierKeysPage, Fault>> {
        self.call_partition(owner, partition, Operation::FindEarlierKeys(request)).boxed()
    }

    fn retry_horizon(
        &self,
        owner: NodeId,
        topic: TopicName,
    ) -> BoxFuture<'_, Result<Option<WallMs>, Fault>> {
        let called = self.call_partition::<u64>(owner, topic, Operation::RetryHorizon(Empty {}));
        called.map(|result| result.map(|at| (at != u64::MAX).then_some(WallMs(at)))).boxed()
    }

    fn time_to_expiry(
        &self,
        owner: NodeId,
        partition: TopicName,
    ) -> BoxFuture<'_, Result<u64, Fault>> {
        self.call_partition(owner, partition, Operation::TimeToExpiry(Empty {})).boxed()
    }
}

/// Forwards a client's server-streaming call to the broker at `url`.
pub(crate) async fn forward_stream(
    lane: &LaneUse,
    url: &str,
    path: &'static str,
    request: Request<Box<dyn Outgoing>>,
) -> Result<Streaming<Bytes>, Status> {
    let channel = lane.channel(url).await.map_err(|why| owner_unreachable(&why))?;
    let mut client = Client::new(channel).max_decoding_message_size(RESPONSE_LEN_MAX);
    Ok(client.forward_stream(path, request).await?.into_inner())
}

/// Returns the `UNAVAILABLE` status for a call that did not reach the topic's owner, marked so that
/// the gateway retries the call.
pub(crate) fn owner_unreachable(why: &str) -> Status {
    owner_unreachable_after(&Fault::retry(why))
}

/// Returns the same status as [`owner_unreachable`], with the reason code of `why`.
fn owner_unreachable_after(why: &Fault) -> Status {
    let message = format!("the broker that serves the topic is unreachable: {why}");
    let mut status = danube_wire::status::to_status(&Fault::retry(message).because(why.reason));
    not_here(status.metadata_mut());
    status
}
