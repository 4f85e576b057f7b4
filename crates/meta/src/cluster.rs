//! This broker's side of the Raft cluster: sends and handles peer RPCs, forwards requests to the
//! leader, and tracks when each peer last responded.
//!
//! Invariant: a forwarded write is retried only if it is certain that the leader did not execute
//! it.

mod members;

pub use members::Member;

use crate::file::{File, Identity};
use crate::peers::{Answer, Ask, Letter, Part, Peers, Refusal, Unsent, Who, Written, pack, unpack};
use crate::published::Published;
use crate::types::{Batch, EngineMetrics, Raft};
use danube_core::Fault;
use danube_core::liveness::lease_ms;
use openraft::error::{Fatal, RaftError};
use openraft::raft::InstallSnapshotRequest;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Time limit for finding the Raft leader, and for the local catalog to apply an entry that the
/// leader has committed.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a leader change before retrying a request that was rejected with `NotLeader`.
const AGAIN: Duration = Duration::from_millis(50);

/// Handles Raft and catalog RPCs from other brokers. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Post(pub(crate) Arc<Cluster>);

impl Post {
    /// Handles one encoded peer RPC and returns the encoded response. Errors are encoded in the
    /// response.
    pub async fn answer(&self, letter: &[u8]) -> Vec<u8> {
        match unpack::<Letter>(letter) {
            Ok((letter, rest)) => self.0.answer(letter, rest).await,
            Err(why) => {
                let fault = Fault::invalid(format!("malformed peer RPC: {why}"));
                pack(&Answer::<()>::Err(Refusal::Fault(fault)), &[])
            }
        }
    }
}

/// State shared by the Raft node, the peer RPC handler and the peer RPC client of this broker.
pub(crate) struct Cluster {
    pub(crate) node: u64,
    /// This broker's advertised Raft address. Empty in standalone mode.
    pub(crate) address: String,
    pub(crate) seeds: Vec<String>,
    peers: Option<Arc<dyn Peers>>,
    file: Arc<File>,
    identity: Mutex<Identity>,
    raft: OnceLock<Raft>,
    heard: Mutex<BTreeMap<u64, Heard>>,
    /// Brokers that exceeded the silence limit at the last liveness check. They may be declared
    /// dead at any moment, so they get no lease.
    doubted: Mutex<Vec<u64>>,
    /// Notified on every AppendEntries RPC from a leader, including heartbeats.
    pub(crate) led: tokio::sync::watch::Sender<()>,
    pub(crate) published: Arc<Published>,
}

/// When a peer last responded, and how many consecutive connection attempts it has refused since.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Heard {
    pub(crate) at: Instant,
    pub(crate) refused: u32,
}

impl Cluster {
    /// Creates the cluster state. `peers` is `None` in standalone mode.
    pub(crate) fn new(
        node: u64,
        (address, seeds): (String, Vec<String>),
        peers: Option<Arc<dyn Peers>>,
        (file, identity): (Arc<File>, Identity),
        published: Arc<Published>,
    ) -> Arc<Cluster> {
        Arc::new(Cluster {
            node,
            address,
            seeds,
            peers,
            file,
            identity: Mutex::new(identity),
            raft: OnceLock::new(),
            heard: Mutex::default(),
            doubted: Mutex::default(),
            led: tokio::sync::watch::Sender::new(()),
            published,
        })
    }

    pub(crate) fn runs(&self, raft: Raft) {
        let _ = self.raft.set(raft);
    }

    /// Returns the Raft handle, or a retryable error while Raft is still starting.
    pub(crate) fn raft(&self) -> Result<&Raft, Refusal> {
        let starting = || Refusal::Fault(Fault::retry("this broker is starting; try again"));
        self.raft.get().ok_or_else(starting)
    }

    /// Returns an error if Raft has stopped or failed. A failed instance never gets a leader again
    /// and would log an error for every call.
    fn check_engine(&self) -> Answer<()> {
        let failed = self.metrics()?.borrow().running_state.clone();
        match failed {
            Ok(()) => Ok(()),
            Err(Fatal::Stopped) => {
                Err(Refusal::Fault(Fault::retry("the catalog is closing; try another broker")))
            }
            Err(fatal) => {
                self.published.stop(crate::machine::stopped_without_reason(fatal));
                Err(Refusal::Fault(
                    self.published.stopped().expect("the stop reason was just set").clone(),
                ))
            }
        }
    }

    pub(crate) fn identity(&self) -> MutexGuard<'_, Identity> {
        // No update can panic halfway, so a poisoned lock still holds a valid value.
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Persists `new` as this broker's cluster identity, unless the broker already belongs to a
    /// cluster.
    pub(crate) fn join(&self, new: Identity) -> Result<(), Fault> {
        let mut identity = self.identity();
        if identity.cluster.is_none() {
            let new = Identity { recovered: identity.recovered.clone(), ..new };
            let saved = self.file.save_identity(&new);
            saved.map_err(|error| {
                Fault::internal(format!(
                    "failed to save the cluster identity in the catalog file: {error}"
                ))
            })?;
            *identity = new;
        }
        Ok(())
    }

    pub(crate) fn heard(&self) -> MutexGuard<'_, BTreeMap<u64, Heard>> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn doubted(&self) -> MutexGuard<'_, Vec<u64>> {
        self.doubted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a peer RPC to `address`. If the target's node id `to` is given, the receiver verifies
    /// it and the result updates that peer's liveness.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        (to, address): (Option<u64>, &str),
        ask: Ask,
        rest: &[u8],
    ) -> Result<Answer<T>, Unsent> {
        let unsent = |is_refused, why: String| Unsent { is_refused, why };
        let Some(peers) = &self.peers else {
            return Err(unsent(true, "a standalone broker has no peers".to_owned()));
        };
        let cluster = self.identity().cluster.clone();
        let is_for_engine = ask.is_for_members();
        let letter = pack(&Letter { cluster, from: self.node, to, ask }, rest);
        let damaged = |why| unsent(false, format!("malformed response from {address}: {why}"));
        let answer = peers.send(address, letter).await.and_then(|answer| {
            unpack::<Answer<T>>(&answer).map(|(answer, _)| answer).map_err(damaged)
        });
        if let Some(to) = to {
            let mut heard = self.heard();
            let known = heard.entry(to).or_insert(Heard { at: Instant::now(), refused: 0 });
            match &answer {
                // A different broker has this address, so the response says nothing about the
                // expected one.
                Ok(Err(Refusal::Stranger(_))) => known.refused = 0,
                // The peer's Raft has stopped, for example on a full disk. Do not count it as
                // alive: it would keep its topics without receiving catalog changes.
                Ok(Err(Refusal::Fault(_))) if is_for_engine => known.refused = 0,
                Ok(_) => *known = Heard { at: Instant::now(), refused: 0 },
                Err(Unsent { is_refused: true, .. }) => known.refused += 1,
                Err(_) => known.refused = 0,
            }
        }
        answer
    }

    async fn answer(&self, letter: Letter, rest: &[u8]) -> Vec<u8> {
        if let Err(refusal) = self.check(&letter) {
            return pack(&Answer::<()>::Err(refusal), &[]);
        }
        match letter.ask {
            Ask::Who => pack(&Answer::Ok(self.who()), &[]),
            Ask::Vote(request) => pack(&self.with_raft(|raft| raft.vote(request)).await, &[]),
            Ask::Append(request) => {
                self.led.send_replace(());
                pack(&self.with_raft(|raft| raft.append_entries(*request)).await, &[])
            }
            Ask::Snapshot(part) => pack(&self.take_snapshot(*part, rest).await, &[]),
            Ask::Propose(batch) => pack(&self.write_here(batch).await, &[]),
            Ask::Latest => pack(&self.latest_here().await, &[]),
            Ask::Lease => pack(&self.lease_here(letter.from).await, &[]),
            Ask::Members => pack(&self.members_here(), &[]),
            // A broker that is not yet a member does not know the leader, so forward the request
            // for it.
            Ask::Enrol(change) if letter.cluster.is_none() => {
                pack(&self.enrol(&change).await.map_err(Refusal::Fault), &[])
            }
            Ask::Enrol(change) => pack(&self.enrol_here(&change).await, &[]),
        }
    }

    fn who(&self) -> Who {
        let cluster = self.identity().cluster.clone();
        Who { node: self.node, cluster, seeds: self.seeds.clone() }
    }

    /// Checks that an RPC is addressed to this broker and its cluster. A broker without a cluster
    /// joins the first one that sends it a Raft RPC.
    fn check(&self, letter: &Letter) -> Result<(), Refusal> {
        let stranger = |why: String| Err(Refusal::Stranger(why));
        if let Some(to) = letter.to
            && to != self.node
        {
            return stranger(format!(
                "the RPC is addressed to broker {to}, but this is broker {}",
                self.node
            ));
        }
        let ours = self.identity().cluster.clone();
        let is_asked_to_join = matches!(letter.ask, Ask::Enrol(_)) && letter.cluster.is_none();
        match (&letter.cluster, ours) {
            _ if matches!(letter.ask, Ask::Who) || is_asked_to_join => Ok(()),
            (Some(theirs), None) if letter.ask.is_for_members() => self
                .join(Identity { cluster: Some(theirs.clone()), ..Identity::default() })
                .map_err(Refusal::Fault),
            (theirs, ours) if *theirs == ours => Ok(()),
            (theirs, ours) => {
                let name =
                    |name: &Option<String>| name.clone().unwrap_or_else(|| "none".to_owned());
                let (theirs, ours) = (name(theirs), name(&ours));
                stranger(format!(
                    "this broker belongs to cluster {ours}, not to the sender's cluster {theirs}"
                ))
            }
        }
    }

    /// Runs `call` on the Raft handle and converts its error for a peer RPC response.
    async fn with_raft<'a, T, E: fmt::Display, F: Future<Output = Result<T, E>>>(
        &'a self,
        call: impl FnOnce(&'a Raft) -> F,
    ) -> Answer<T> {
        self.check_engine()?;
        let answer = call(self.raft()?).await;
        answer.map_err(|error| Refusal::Fault(Fault::internal(error.to_string())))
    }

    async fn take_snapshot(
        &self,
        Part { vote, meta, offset, done }: Part,
        data: &[u8],
    ) -> Answer<Result<crate::types::Vote, openraft::error::InstallSnapshotError>> {
        let request = InstallSnapshotRequest { vote, meta, offset, done, data: data.to_vec() };
        match self.raft()?.install_snapshot(request).await {
            Ok(taken) => Ok(Ok(taken.vote)),
            Err(RaftError::APIError(error)) => Ok(Err(error)),
            Err(RaftError::Fatal(error)) => Err(Refusal::Fault(Fault::internal(error.to_string()))),
        }
    }

    pub(crate) fn metrics(&self) -> Result<tokio::sync::watch::Receiver<EngineMetrics>, Refusal> {
        Ok(self.raft()?.metrics())
    }

    /// Returns whether this broker believes that it is the Raft leader.
    pub(crate) fn leads(&self) -> bool {
        let metrics = self.metrics();
        metrics.is_ok_and(|metrics| metrics.borrow().current_leader == Some(self.node))
    }

    /// Appends a batch to the Raft log as leader and waits until it is applied.
    async fn write_here(&self, batch: Batch) -> Answer<Written> {
        let raft = self.raft()?;
        let led = self.leads();
        match raft.client_write(batch).await {
            Ok(written) => Ok(Written { index: written.log_id.index, ends: written.data }),
            Err(RaftError::APIError(_)) if !led => Err(Refusal::NotLeader),
            // Leadership was lost during the write, so the entry may or may not be committed.
            Err(RaftError::APIError(_)) => Err(Refusal::Fault(unclear("the leader changed"))),
            Err(RaftError::Fatal(fatal)) => {
                self.published.stop(crate::machine::stopped_without_reason(fatal));
                let stopped = self.published.stopped().expect("the stop reason was just set");
                Err(Refusal::Fault(stopped.clone()))
            }
        }
    }

    async fn latest_here(&self) -> Answer<u64> {
        self.check_engine().map_err(|_| Refusal::NotLeader)?;
        match self.raft()?.get_read_log_id().await {
            Ok((latest, _)) => Ok(latest.map_or(0, |latest| latest.index)),
            Err(_) => Err(Refusal::NotLeader),
        }
    }

    async fn lease_here(&self, node: u64) -> Answer<(u64, u64)> {
        let committed = self.latest_here().await?;
        let member = self
            .members()
            .into_iter()
            .find(|it| it.node.0 == node && !self.doubted().contains(&node));
        // An uncommitted entry may declare the broker dead, so it must apply the whole log before
        // it trusts the lease.
        let written = self.metrics()?.borrow().last_log_index.unwrap_or_default();
        Ok((member.map_or(0, |it| lease_ms(it.silent_ms)), committed.max(written)))
    }

    /// Requests a liveness lease from the leader and returns its duration in milliseconds. See
    /// [`Meta::lease`](crate::Meta::lease).
    pub(crate) async fn lease(&self) -> Result<u64, Fault> {
        let (lease_ms, index) =
            self.at_leader(|| Ask::Lease, || self.lease_here(self.node)).await?;
        self.wait_applied(index).await.map(|()| lease_ms)
    }

    fn members_here(&self) -> Answer<Vec<Member>> {
        match self.leads() {
            true => Ok(self.members()),
            false => Err(Refusal::NotLeader),
        }
    }

    /// Commits a batch of commands through the leader, and returns their results once this broker
    /// has applied them.
    ///
    /// # Errors
    /// `Retry` if there is no leader or the outcome is unknown.
    pub(crate) async fn write(&self, batch: Batch) -> Result<Written, Fault> {
        let written = self
            .at_leader(|| Ask::Propose(batch.clone()), || self.write_here(batch.clone()))
            .await?;
        self.wait_applied(written.index).await?;
        Ok(written)
    }

    /// Waits until this broker has applied everything committed before the call (a linearizable
    /// read barrier).
    ///
    /// # Errors
    /// `Retry` if there is no leader or this broker lags too far behind.
    pub(crate) async fn catch_up(&self) -> Result<(), Fault> {
        let latest = self.at_leader(|| Ask::Latest, || self.latest_here()).await?;
        self.wait_applied(latest).await
    }

    /// Fetches the cluster's members and their liveness from the leader.
    ///
    /// # Errors
    /// `Retry` if there is no leader.
    pub(crate) async fn ask_members(&self) -> Result<Vec<Member>, Fault> {
        self.at_leader(|| Ask::Members, || async { self.members_here() }).await
    }

    async fn wait_applied(&self, index: u64) -> Result<(), Fault> {
        let mut metrics = self.metrics().map_err(fault)?;
        let applied = metrics.wait_for(|now| {
            now.running_state.is_err() || now.last_applied.is_some_and(|at| at.index >= index)
        });
        match timeout(LEADER_TIMEOUT, applied).await {
            Ok(_) => match self.published.stopped() {
                Some(stopped) => Err(stopped.clone()),
                None => Ok(()),
            },
            Err(_) => Err(Fault::retry(
                "the change was committed, but this broker is too far behind to report its \
                 result; check the current state before retrying",
            )),
        }
    }

    /// Runs a request on the Raft leader: calls `local` if this broker leads, and otherwise sends
    /// `rpc`. Retries until [`LEADER_TIMEOUT`], but only while the request is known to have had no
    /// effect.
    pub(crate) async fn at_leader<T: DeserializeOwned, F: Future<Output = Answer<T>>>(
        &self,
        ask: impl Fn() -> Ask,
        here: impl Fn() -> F,
    ) -> Result<T, Fault> {
        let until = Instant::now() + LEADER_TIMEOUT;
        let mut metrics = self.metrics().map_err(fault)?;
        loop {
            self.check_engine().map_err(fault)?;
            let (leader, address) = leader(&mut metrics, until).await?;
            let answer = if leader == self.node {
                here().await
            } else {
                let ask = ask();
                let only_reads = matches!(ask, Ask::Latest | Ask::Lease | Ask::Members);
                // Stop waiting for a deposed leader: it may be frozen, and would block all of this
                // broker's proposals. Membership changes are exempt, because a leader that steps
                // down for one still responds.
                let may_hand_over = matches!(ask, Ask::Enrol(_));
                let deposed = metrics.wait_for(|now| now.current_leader != Some(leader));
                let answer = tokio::select! {
                    answer = self.ask((Some(leader), &address), ask, &[]) => answer,
                    _ = deposed, if !may_hand_over => {
                        Err(Unsent { is_refused: only_reads, why: "the leader changed".to_owned() })
                    }
                };
                match answer {
                    Ok(answer) => answer,
                    Err(Unsent { is_refused: true, .. }) => Err(Refusal::NotLeader),
                    Err(Unsent { why, .. }) => return Err(unclear(&why)),
                }
            };
            match answer {
                Ok(done) => return Ok(done),
                Err(Refusal::Fault(fault)) => return Err(fault),
                Err(Refusal::NotLeader | Refusal::Stranger(_)) if Instant::now() < until => {
                    // Wait briefly to learn the new leader.
                    let other = metrics.wait_for(|now| now.current_leader != Some(leader));
                    let _ = timeout(AGAIN, other).await;
                }
                Err(_) => return Err(no_leader()),
            }
        }
    }
}

/// Waits until a Raft leader is known, and returns its node id and address.
async fn leader(
    metrics: &mut tokio::sync::watch::Receiver<EngineMetrics>,
    until: Instant,
) -> Result<(u64, String), Fault> {
    let known = metrics.wait_for(|now| now.current_leader.is_some() || now.running_state.is_err());
    let known = timeout_at(until, known).await.map_err(|_| no_leader())?;
    let known = known.map_err(|_| Fault::retry("the catalog is closing; try another broker"))?;
    let leader = known.current_leader.ok_or_else(no_leader)?;
    let mut members = known.membership_config.nodes();
    let address = members.find(|(node, _)| **node == leader).map(|(_, known)| known.addr.clone());
    Ok((leader, address.unwrap_or_default()))
}

fn no_leader() -> Fault {
    Fault::retry(
        "the catalog has no leader at the moment: more than half of the voting brokers must \
         be reachable; `danube ctl cluster status` shows which are missing",
    )
}

fn unclear(why: &str) -> Fault {
    Fault::retry(format!(
        "the catalog did not respond: {why}; the change may still happen, so check the \
         current state before retrying"
    ))
}

pub(crate) fn fault(refusal: Refusal) -> Fault {
    match refusal {
        Refusal::Fault(fault) => fault,
        Refusal::NotLeader => no_leader(),
        Refusal::Stranger(why) => Fault::precondition(why),
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftCluster")
            .field("node", &self.node)
            .field("address", &self.address)
            .finish()
    }
}
