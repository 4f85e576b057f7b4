//! Chooses how this broker reaches each address of another member: directly, or through relays.
//!
//! Each address that has been called is probed on a connection of its own. If a link is cut while
//! other brokers
//! connect both ends, all calls go through those brokers, and no topic needs to fail over. Calls
//! between brokers can therefore do without deadlines: a dead link closes its connections.

use super::dialer::{Dialer, Path};
use super::probe::{Probe, Probed};
use super::search::Search;
use danube_core::NodeId;
use danube_meta::MemberAddresses;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::Status;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a probe may take before other paths are tried.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The least time that the current path still gets to answer its probe once an alternative path has
/// answered.
const LAST_CHANCE: Duration = Duration::from_millis(400);
/// How long a path may be silent before its connections are closed although there is no other one.
/// After an outage, TCP would retransmit on them only after a long backoff.
const SILENCE_MAX: Duration = Duration::from_secs(6);
/// The pause between searches for a path to a broker that is down.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a path that has missed a probe is kept if no other one is found.
const MISSED_PATH_KEPT: Duration = Duration::from_secs(9);
/// The shortest time between two path searches for one address that try every broker as a relay.
const FULL_SEARCH_INTERVAL: Duration = Duration::from_secs(4);
/// Consecutive probes that the direct link must answer before a relay is given up.
const PROBES_BEFORE_RETURN: u32 = 10;
/// How long calls may continue on a relay after the direct link has returned.
const DRAIN_TIME: Duration = Duration::from_mins(2);

#[derive(Default)]
pub(crate) struct Routes {
    members: Mutex<Vec<MemberAddresses>>,
    /// The route to each member address that this broker has called.
    in_use: Mutex<HashMap<String, Route>>,
    /// The member addresses at which a broker is known to answer, so that this broker may relay
    /// connections to them.
    confirmed: Mutex<HashSet<String>>,
    /// The direct path, for all addresses that have no monitored route.
    direct: Arc<Path>,
}

struct Route {
    path: Arc<Path>,
    is_monitored: bool,
}

impl Routes {
    /// Returns the path on which new calls to `address` must go.
    pub(super) fn path(&self, address: &str) -> Arc<Path> {
        let mut in_use = self.in_use.lock();
        if let Some(route) = in_use.get(address) {
            return Arc::clone(&route.path);
        }
        if self.member_at(address).is_none() {
            return Arc::clone(&self.direct);
        }
        let path = Arc::new(Path::default());
        let route = Route { path: Arc::clone(&path), is_monitored: false };
        in_use.insert(address.to_owned(), route);
        path
    }

    /// Returns the other member that has this Raft address or client URL.
    pub(crate) fn member_at(&self, address: &str) -> Option<NodeId> {
        let is_there = |member: &&MemberAddresses| {
            member.raft == address || member.broker.as_deref() == Some(address)
        };
        self.members.lock().iter().find(is_there).map(|member| member.node)
    }

    /// Checks that this broker may relay a connection to `address`. It must be a member's address
    /// at which a broker responds. Membership is not enough, because anyone can add any address to
    /// an unsecured cluster.
    pub(super) async fn check_relay_target(
        &self,
        dialer: &Arc<Dialer>,
        address: &str,
    ) -> Result<(), Status> {
        if self.member_at(address).is_none() {
            let why = "a broker relays only to members of its cluster";
            return Err(Status::permission_denied(why));
        }
        if !self.confirmed.lock().contains(address) {
            if !Probe::new(dialer, address, Arc::default()).answers(SILENCE_MAX).await {
                return Err(Status::unavailable("the relay finds no broker at that address"));
            }
            let mut confirmed = self.confirmed.lock();
            confirmed.retain(|address| self.member_at(address).is_some());
            confirmed.insert(address.to_owned());
        }
        Ok(())
    }

    /// Returns the brokers that this one reaches only through relays, with those relays.
    pub(crate) fn relayed(&self) -> BTreeMap<NodeId, Vec<NodeId>> {
        let in_use = self.in_use.lock();
        let relays_of = |(address, route): (&String, &Route)| {
            let relays = route.path.relays.iter().map(|relay| self.member_at(relay));
            Some((self.member_at(address)?, relays.collect::<Option<_>>()?))
        };
        in_use.iter().filter(|(_, route)| !route.path.is_direct()).filter_map(relays_of).collect()
    }

    /// Follows the cluster's members, and monitors the addresses that are in use.
    pub(super) async fn run(
        self: Arc<Self>,
        dialer: Arc<Dialer>,
        members: impl Fn() -> Vec<MemberAddresses>,
    ) -> Infallible {
        let mut monitors = JoinSet::new();
        loop {
            *self.members.lock() = members();
            for (address, route) in self.in_use.lock().iter_mut() {
                if !std::mem::replace(&mut route.is_monitored, true) {
                    let monitor = Monitor {
                        routes: Arc::clone(&self),
                        dialer: Arc::clone(&dialer),
                        address: address.clone(),
                        searches: 0,
                        next_full_search: Instant::now(),
                    };
                    monitors.spawn(monitor.run(Arc::clone(&route.path)));
                }
            }
            while monitors.try_join_next().is_some() {}
            sleep(PROBE_INTERVAL).await;
        }
    }
}

/// Keeps the route to one address working.
struct Monitor {
    routes: Arc<Routes>,
    dialer: Arc<Dialer>,
    address: String,
    searches: usize,
    next_full_search: Instant,
}

impl Monitor {
    async fn run(mut self, path: Arc<Path>) {
        let mut current = Probe::new(&self.dialer, &self.address, path);
        // While a relay is in use, keep probing the direct link, and count its consecutive answers.
        let mut direct = self.direct_probe();
        let mut answered = 0;
        let mut retiring = JoinSet::new();
        while self.is_needed() {
            if !current.answers(PROBE_TIMEOUT).await {
                answered = 0;
                if let Some(next) = self.successor(&mut current).await {
                    current.path.closed.cancel();
                    self.switch(&current.path, &next.path);
                    current = next;
                }
            } else if !current.path.is_direct() {
                match direct.wait(PROBE_INTERVAL).await {
                    Probed::Answered => answered += 1,
                    Probed::Pending if direct.silence() < 2 * PROBE_TIMEOUT => {}
                    Probed::Pending | Probed::Failed => answered = 0,
                }
                if answered >= PROBES_BEFORE_RETURN {
                    answered = 0;
                    let next = std::mem::replace(&mut direct, self.direct_probe());
                    self.switch(&current.path, &next.path);
                    retiring.spawn(retire(std::mem::replace(&mut current, next)));
                }
            }
            while retiring.try_join_next().is_some() {}
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns a probe on a new, direct path.
    fn direct_probe(&self) -> Probe {
        Probe::new(&self.dialer, &self.address, Arc::default())
    }

    /// Forgets the route if its address no longer belongs to a member.
    fn is_needed(&self) -> bool {
        let is_needed = self.routes.member_at(&self.address).is_some();
        if !is_needed {
            self.routes.in_use.lock().remove(&self.address);
        }
        is_needed
    }

    /// Looks for another network path after the current one has missed a probe. Returns the new
    /// path's probe, or `None` to keep the current path, for example if it is only slow.
    async fn successor(&mut self, current: &mut Probe) -> Option<Probe> {
        let begun = Instant::now();
        if let Some(other) = self.search(&current.path).await {
            // Probe the current path once more before switching. The remote broker may just have
            // started or resumed, and then responds on this path too.
            let last_chance = begun.elapsed().clamp(LAST_CHANCE, PROBE_TIMEOUT);
            return (!current.answers(last_chance).await).then_some(other);
        }
        match current.wait(MISSED_PATH_KEPT.saturating_sub(begun.elapsed()).min(SILENCE_MAX)).await
        {
            Probed::Answered => None,
            Probed::Failed if current.path.is_direct() && current.silence() < SILENCE_MAX => {
                sleep(SEARCH_INTERVAL).await;
                None
            }
            Probed::Failed | Probed::Pending => Some(self.direct_probe()),
        }
    }

    /// Returns the first new path that answers.
    async fn search(&mut self, failing: &Path) -> Option<Probe> {
        let target = self.routes.member_at(&self.address);
        let members = self.routes.members.lock().clone();
        let others = members.into_iter().filter(|member| Some(member.node) != target);
        let mut others: Vec<_> = others.map(|member| member.raft).collect();
        // Successive searches begin with different relays.
        let skipped = self.searches % others.len().max(1);
        others.rotate_left(skipped);
        self.searches += 1;
        let is_full = Instant::now() >= self.next_full_search;
        if is_full {
            self.next_full_search = Instant::now() + FULL_SEARCH_INTERVAL;
        }
        let search = Search { dialer: &self.dialer, address: &self.address, others, failing };
        search.run(is_full).await
    }

    fn switch(&self, from: &Path, to: &Arc<Path>) {
        let address = &self.address;
        if !to.is_direct() {
            tracing::warn!(
                address,
                relay = to.relays.join(", "),
                "cannot reach a broker directly; calling it through another broker"
            );
        } else if !from.is_direct() {
            tracing::info!(address, "calling a broker directly again");
        }
        if let Some(route) = self.routes.in_use.lock().get_mut(address) {
            route.path = Arc::clone(to);
        }
    }
}

/// Closes a path that new calls no longer use, once it fails or its calls have had time to finish.
async fn retire(mut probe: Probe) {
    let _close = probe.path.closed.clone().drop_guard();
    let begun = Instant::now();
    while begun.elapsed() < DRAIN_TIME && probe.answers(SILENCE_MAX).await {
        sleep(PROBE_INTERVAL).await;
    }
}
