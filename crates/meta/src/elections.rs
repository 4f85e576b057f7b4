//! The timing of the catalog's elections, and an early election after the leader's process exits.

use crate::cluster::addresses::IDENTIFY_TIMEOUT;
use crate::cluster::{PeerContact, RaftCluster};
use crate::peers::{NodeInfo, PeerRpc};
use crate::raft_guard::end_leader_lease;
use crate::state_machine::Raft;
use openraft::Config;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};

const HEARTBEAT_MS: u64 = 250;
const ELECTION_TIMEOUT_MIN_MS: u64 = 600;
/// The longest election timeout, which is also the leader's lease. A silent leader is replaced
/// after its lease plus one election timeout. A leader accepts changes only within this time of
/// sending a heartbeat that a quorum has answered, so it is also the longest round trip that the
/// catalog tolerates.
const ELECTION_TIMEOUT_MAX_MS: u64 = 1_200;
/// How long a follower misses heartbeats before it probes the leader's address.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(400);
/// Interval between the two connection attempts with which a follower probes a silent leader. An
/// early election starts if the second is refused.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// Delay between successive voters' early elections, to avoid split votes.
const ELECTION_STAGGER: Duration = Duration::from_millis(75);

/// Returns `base` with the settings of a cluster member.
pub(crate) fn config(base: Config) -> Config {
    Config {
        heartbeat_interval: HEARTBEAT_MS,
        election_timeout_min: ELECTION_TIMEOUT_MIN_MS,
        election_timeout_max: ELECTION_TIMEOUT_MAX_MS,
        enable_tick: true,
        enable_pre_vote: Some(true),
        // A leader that gets no responses pauses its heartbeats, so that the others can replace it.
        quorum_loss_probe_interval: Some(2 * ELECTION_TIMEOUT_MAX_MS),
        // A follower's log can shrink, because its directory may be restored from an older copy.
        allow_log_reversion: Some(true),
        ..base
    }
}

/// Starts an election early when the leader's address refuses connections. openraft cannot tell a
/// dead leader from a slow one and would wait about three times as long.
pub(crate) async fn elect_early_on_leader_exit(cluster: Arc<RaftCluster>, raft: Raft) {
    let mut heartbeats = cluster.leader_heartbeat.subscribe();
    loop {
        if timeout(FIRST_PROBE_DELAY, heartbeats.changed()).await.is_ok() {
            continue;
        }
        let state = raft.metrics().borrow_watched().clone();
        if state.running_state.is_err() {
            return;
        }
        let Some(leader) = state.current_leader else { continue };
        let mut others = state.membership_config.voter_ids().filter(|voter| *voter != leader);
        // Within one term openraft prefers the candidate with the higher node id, so that one
        // starts later.
        let rank = others.position(|voter| voter == cluster.node);
        let (Some(rank), Some(at)) = (rank, state.membership_config.get_node(&leader)) else {
            continue;
        };
        let is_refusing = async || {
            let response = cluster.call_peer::<NodeInfo>(None, &at.addr, PeerRpc::Identify);
            let response = timeout(IDENTIFY_TIMEOUT, response).await;
            response.is_ok_and(|response| response.is_err_and(|error| error.is_refused))
        };
        let since = Instant::now();
        let was_refusing = is_refusing().await;
        if timeout_at(since + PROBE_INTERVAL, heartbeats.changed()).await.is_ok()
            || !is_refusing().await
        {
            continue;
        }
        end_leader_lease(&raft, state.vote).await;
        sleep(ELECTION_STAGGER * (rank as u32 + 1)).await;
        if raft.metrics().borrow_watched().vote != state.vote {
            continue;
        }
        // An error means that Raft has stopped, which is already logged.
        let _ = raft.trigger().elect(true).await;
        let elected = raft.wait(Some(PROBE_INTERVAL)).current_leader(cluster.node, "to lead").await;
        if elected.is_ok() && was_refusing {
            // Count the two refused probes, so that detecting the old leader's failure does not
            // start from zero.
            cluster.contacts().insert(leader, PeerContact { refused: 2, ..PeerContact::at(since) });
        }
    }
}
