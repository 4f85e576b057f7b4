//! Learns the health that other brokers report with their responses.

use crate::cluster::RaftCluster;
use crate::cluster::members::ALIVE_WINDOW;
use crate::peers::{PeerRpc, RaftMember, RpcEnvelope, protobuf};
use danube_catalog::BrokerHealth;
use danube_wire::peer::{self as proto, ConsensusRequest};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Timeout for pinging a broker directly.
const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a ping also asks its receiver to probe its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ping {
    Plain,
    WithProbe,
}

/// The last report of each peer that is not healthy, and when it arrived.
#[derive(Debug, Default)]
pub(super) struct ReportedHealth(Mutex<BTreeMap<u64, (BrokerHealth, Instant)>>);

impl ReportedHealth {
    pub(super) fn record(&self, node: u64, health: Option<proto::BrokerHealth>, now: Instant) {
        let mut reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reports.retain(|other, (_, at)| *other != node && now - *at < ALIVE_WINDOW);
        if health.is_some() {
            reports.insert(node, (protobuf::decode_health(health), now));
        }
    }

    /// Returns the report of `node`, unless that broker has been silent since.
    pub(super) fn of(&self, node: u64, now: Instant) -> BrokerHealth {
        let reports = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = reports.get(&node).filter(|(_, at)| now - *at < ALIVE_WINDOW);
        recent.map(|(health, _)| health.clone()).unwrap_or_default()
    }
}

impl RaftCluster {
    /// Lists the members by pinging each one. A broker whose catalog is failing counts as silent,
    /// as it does for a leader.
    pub(crate) async fn ping_members(&self, ping: Ping) -> Vec<RaftMember> {
        let pinged = self.members().into_iter().map(|member| async move {
            let health = self.ping(&member, ping).await;
            let is_alive = health.as_ref().is_some_and(|health| !health.is_catalog_failing);
            if is_alive {
                let health = health.unwrap_or_default();
                RaftMember { silent_ms: 0, refused_connections: 0, health, ..member }
            } else {
                RaftMember { silent_ms: u64::MAX, health: health.unwrap_or_default(), ..member }
            }
        });
        join_all(pinged).await
    }

    /// Returns the health of `member` if it responds. The response does not count as a contact,
    /// which would keep a broker whose Raft has stopped from being declared dead.
    async fn ping(&self, member: &RaftMember, ping: Ping) -> Option<BrokerHealth> {
        let to = member.node.0;
        if to == self.node {
            return Some(self.published.health());
        }
        let cluster = self.identity().cluster.clone();
        let envelope =
            RpcEnvelope { cluster, from: self.node, to: Some(to), rpc: PeerRpc::Identify };
        let wants_disk_probe = ping == Ping::WithProbe;
        let request = ConsensusRequest { wants_disk_probe, ..protobuf::encode_request(envelope) };
        let found_at = self.moved.found_at(to, &member.address);
        let address = found_at.as_deref().unwrap_or(&member.address);
        let response = timeout(PING_TIMEOUT, self.peers.as_ref()?.send(address, request));
        let mut response = response.await.ok()?.ok()?;
        let health = protobuf::decode_health(response.health.take());
        matches!(protobuf::decode_response(response), Ok(Ok(_))).then_some(health)
    }
}
