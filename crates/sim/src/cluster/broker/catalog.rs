//! A simulated broker's connections to the catalog and to the other brokers.

use super::{Broker, CALL_TIMEOUT_MS, serving};
use crate::cluster::consensus::commit;
use danube_catalog::change::{Change, LEVEL, Outcome, RegisterBroker};
use danube_catalog::{BrokerAddresses, Catalog};
use danube_core::{Fault, NodeId};
use std::cell::Cell;
use std::rc::Rc;

/// How long a request to the leader waits before it fails.
const LEADER_TIMEOUT_MS: u64 = 2_000;
/// How late a proposal or a peer request that timed out may still take effect.
const LATE_MS: u64 = 8_000;

fn timed_out() -> Fault {
    Fault::retry("the request timed out")
}

impl Broker {
    /// Returns this broker's replica of the catalog.
    pub fn view(&self) -> Rc<Catalog> {
        let applied = self.machine.disk.borrow().applied;
        self.world.clusters.borrow()[self.cluster].history[applied].clone()
    }

    /// Returns whether the other members expect this broker on its machine.
    pub(super) fn has_address(&self) -> bool {
        let clusters = self.world.clusters.borrow();
        let member = clusters[self.cluster].members.get(&self.node);
        member
            .and_then(|member| member.machine.as_ref())
            .is_some_and(|at| Rc::ptr_eq(at, &self.machine))
    }

    fn has_network(&self) -> bool {
        self.machine.isolated_until.get() <= self.world.now() && self.has_address()
    }

    pub(super) fn reaches_leader(&self) -> bool {
        let clusters = self.world.clusters.borrow();
        let cluster = &clusters[self.cluster];
        let now = self.world.now();
        let leader = cluster.leader.and_then(|leader| cluster.members.get(&leader));
        leader.is_some_and(|leader| leader.is_reachable(now)) && self.has_network()
    }

    /// Applies all committed changes to the replica.
    pub(super) fn apply_committed(&self) {
        let committed = self.world.clusters.borrow()[self.cluster].history.len() - 1;
        self.machine.disk.borrow_mut().applied = committed;
    }

    async fn reach_leader(&self) -> Result<(), Fault> {
        self.world.latency().await;
        let reached =
            self.world.wait_for(LEADER_TIMEOUT_MS, || self.reaches_leader().then_some(()));
        reached.await.ok_or_else(timed_out)
    }

    pub(super) async fn catch_up(&self) -> Result<(), Fault> {
        self.reach_leader().await?;
        self.apply_committed();
        self.world.latency().await;
        Ok(())
    }

    pub(super) async fn commit(
        self: &Rc<Self>,
        change: impl Into<Change>,
    ) -> Result<Outcome, Fault> {
        let world = &self.world;
        let change = change.into();
        self.reach_leader().await?;
        if world.is_flaky() && world.one_in(4) {
            world.spawn(self.clone().commit_late(change, world.below(LATE_MS)));
            world.sleep(LEADER_TIMEOUT_MS).await;
            return Err(timed_out());
        }
        let outcome = commit(world, self.cluster, self.node, change);
        self.reach_leader().await?;
        self.apply_committed();
        outcome
    }

    /// Commits a proposal that has timed out, possibly after its broker has died. Drops it if that
    /// broker has restarted and may have committed a newer change.
    pub(super) async fn commit_late(self: Rc<Self>, change: Change, delay_ms: u64) {
        self.world.sleep(delay_ms).await;
        let is_last_process = {
            let clusters = self.world.clusters.borrow();
            let member = clusters[self.cluster].members.get(&self.node);
            member.and_then(|member| member.broker.as_ref()).is_some_and(|last| {
                Rc::ptr_eq(last, &self) || (!last.is_serving() && self.incarnation.get().is_some())
            })
        };
        if is_last_process && self.world.clusters.borrow()[self.cluster].leader.is_some() {
            let _ = commit(&self.world, self.cluster, self.node, change);
        }
    }

    /// Registers this broker as alive.
    pub(super) async fn register(self: &Rc<Self>) -> Result<(), Fault> {
        let url = || format!("http://host{}", self.machine.address.get());
        let at =
            BrokerAddresses { broker: url(), admin: url(), http: url(), raft: url(), proxy: None };
        self.commit(RegisterBroker { at, level: LEVEL, drained: false }).await.map(drop)
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Rc<Broker>> {
        serving(&self.world, self.cluster, node)
            .filter(|peer| self.has_network() && peer.has_network())
    }

    /// Runs `handler` in the process of the broker `node`. It may run although the call fails.
    pub(super) async fn call<T: 'static, F: Future<Output = Result<T, Fault>> + 'static>(
        &self,
        node: NodeId,
        handler: impl FnOnce(Rc<Broker>) -> F + 'static,
    ) -> Result<T, Fault> {
        let world = &self.world;
        world.latency().await;
        let peer = self.peer(node).ok_or_else(timed_out)?;
        let is_late = world.is_flaky() && world.one_in(5);
        let delay = u64::from(is_late) * world.below(LATE_MS);
        let response = Rc::new(Cell::new(None));
        let handling = peer.clone();
        let tx = response.clone();
        peer.spawn(async move {
            handling.world.sleep(delay).await;
            tx.set(Some(handler(handling).await));
        });
        let is_broken = || is_late || !peer.is_serving() || !self.has_network();
        let poll = || response.take().or_else(|| is_broken().then(|| Err(timed_out())));
        world.wait_for(CALL_TIMEOUT_MS, poll).await.unwrap_or_else(|| Err(timed_out()))
    }
}
