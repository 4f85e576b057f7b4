//! The simulated network: links that are cut, one-way or slow, and brokers that are paused.

use super::Random;
use super::world::wait_ms;
use crate::Traffic;
use danube_core::{Fault, NodeId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// The messages on a slow link take turns in parts of this size, as TCP connections do.
const PACKET_BYTES: usize = 4 << 10;
/// How long a broker takes to route around a cut link.
const REROUTE_DELAY: Duration = Duration::from_secs(3);

type Link = (NodeId, NodeId);
type Turn = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
pub(super) struct Network {
    pub faults: Mutex<NetworkFaults>,
    /// Whether the occasional message that takes up to 800 ms is left out.
    pub has_no_stalls: AtomicBool,
    /// Messages from and to these brokers are held.
    pub paused: watch::Sender<BTreeSet<NodeId>>,
    /// Held while a part of a message crosses a slow link.
    wires: Mutex<BTreeMap<Link, Turn>>,
    /// Held while a whole message crosses a slow link, since a connection keeps their order.
    connections: Mutex<BTreeMap<(Link, Traffic), Turn>>,
}

#[derive(Clone, Default)]
pub(super) struct NetworkFaults {
    /// Messages from the first broker to the second are lost.
    pub cut: BTreeSet<Link>,
    /// Whether responses pass a cut link, as with a firewall that blocks only new connections.
    pub passes_responses: bool,
    /// If set, brokers route around the links that were cut at this time, through one other broker.
    pub relays_since: Option<Instant>,
    /// The bandwidth of each link.
    pub bytes_per_s: Option<usize>,
    /// The share of messages that end in a connection reset.
    pub reset_percent: usize,
}

impl NetworkFaults {
    fn connects_directly(&self, from: NodeId, to: NodeId) -> bool {
        !self.cut.contains(&(from, to))
            && (self.passes_responses || !self.cut.contains(&(to, from)))
    }

    /// Returns whether `from` gets responses from `to`, directly or through one of `running`.
    pub(super) fn connects(&self, from: NodeId, to: NodeId, running: &[NodeId]) -> bool {
        let relays = |relay: &NodeId| {
            self.connects_directly(from, *relay) && self.connects_directly(*relay, to)
        };
        self.connects_directly(from, to)
            || (self.relays_since.is_some() && running.iter().any(relays))
    }
}

/// A request or a response.
pub(super) struct Message {
    pub from: NodeId,
    pub to: NodeId,
    pub traffic: Traffic,
    pub bytes: usize,
    pub is_response: bool,
}

impl Network {
    pub(super) fn heal(&self) {
        *self.faults.lock() = NetworkFaults::default();
        self.paused.send_replace(BTreeSet::new());
    }

    /// Returns when the message arrives.
    pub(super) async fn transmit(
        &self,
        message: Message,
        running: &[NodeId],
        random: &Random,
    ) -> Result<(), Fault> {
        let Message { from, to, traffic, bytes, is_response } = message;
        let stalls = !self.has_no_stalls.load(Ordering::Relaxed) && random.below(200) == 0;
        let delay_max = if stalls { 800 } else { 3 };
        wait_ms(random.below(delay_max)).await;
        let is_running =
            |paused: &BTreeSet<NodeId>| !paused.contains(&from) && !paused.contains(&to);
        let _ = self.paused.subscribe().wait_for(is_running).await;
        let faults = self.faults.lock().clone();
        if faults.cut.contains(&(from, to)) && !(is_response && faults.passes_responses) {
            let (caller, callee) = if is_response { (to, from) } else { (from, to) };
            let rerouted = faults.relays_since.filter(|_| faults.connects(caller, callee, running));
            let rerouted = rerouted.map(|since| since + REROUTE_DELAY);
            if rerouted.is_none_or(|at| Instant::now() < at) {
                sleep_until(rerouted.unwrap_or(Instant::now() + Duration::from_secs(5))).await;
                return Err(Fault::retry("the connection timed out"));
            }
        }
        if let Some(bytes_per_s) = faults.bytes_per_s {
            let connection =
                Arc::clone(self.connections.lock().entry(((from, to), traffic)).or_default());
            // Small messages share a packet.
            let turn = connection.lock().await;
            let _in_order = (bytes > PACKET_BYTES).then_some(turn);
            let wire = Arc::clone(self.wires.lock().entry((from, to)).or_default());
            for sent in (0..bytes).step_by(PACKET_BYTES) {
                let _turn = wire.lock().await;
                let part = PACKET_BYTES.min(bytes - sent);
                sleep(Duration::from_secs_f64(part as f64 / bytes_per_s as f64)).await;
            }
        }
        if faults.reset_percent > 0 && random.below(100) < faults.reset_percent {
            return Err(Fault::retry("the connection was reset"));
        }
        Ok(())
    }
}
