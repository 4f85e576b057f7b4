//! `cluster status`: shows health, members and the Raft leader, or that the broker is standalone.

use crate::admin_client::AdminClient;
use crate::backup_status::BackupStatus;
use crate::brokers::{Broker, brokers};
use crate::channel::{self, call};
use crate::describe_cluster::describe;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::replication_status::ClusterReplication;
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{ClusterFinding, ClusterMember};
use danube_wire::proto::danube_admin::Empty;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::Code;

/// Show the cluster's health, which failures it can survive, recommended actions, and its brokers
#[derive(Debug, clap::Args)]
pub struct Status {}

/// The current status of the cluster.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterStatusReport {
    /// Deployment mode: `standalone` or `cluster`.
    mode: String,
    /// Overall health: `healthy`, `degraded` or `no quorum`.
    health: String,
    /// Observations about the cluster's health, problems first.
    findings: Vec<HealthFinding>,
    /// The state, role and topic count of each broker.
    members: Vec<MemberStatus>,
    /// Raft state; absent on a standalone broker.
    consensus: Option<Consensus>,
    /// The addresses of each broker.
    brokers: Vec<Broker>,
    /// Replication between brokers, with the copies of each log.
    replication: Option<ClusterReplication>,
    /// The last good backup, its age, and the schedule.
    backup: Option<BackupStatus>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct HealthFinding {
    what: String,
    /// The recommended action.
    next: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct MemberStatus {
    broker_id: u64,
    address: String,
    /// Broker state: `active`, `draining`, `drained`, `not_serving`, `silent` (unreachable) or
    /// `away` (declared dead).
    state: String,
    reason: String,
    /// Raft role: `leader`, `voter` or `learner`.
    role: String,
    topics: u64,
    /// Number of this broker's topics that cannot fail over because their data is only on its disk.
    pinned: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
struct Consensus {
    self_node_id: u64,
    raft_addr: String,
    leader_id: u64,
    current_term: u64,
    last_applied: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
}

impl Operation for Status {
    type Output = ClusterStatusReport;
    const SPEC: Spec = Spec {
        path: ("cluster", "status"),
        access: access::of("/danube_admin.ClusterAdmin/ClusterStatus"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<ClusterStatusReport, OpError> {
        let mut cluster = admin.cluster().await?;
        // Send the three RPCs concurrently: without a leader, each of them waits for an election.
        let (status, description, brokers) =
            tokio::join!(call(cluster.cluster_status(Empty {})), describe(admin), brokers(admin));
        let consensus = match status {
            Ok(status) => Some(Consensus {
                self_node_id: status.self_node_id,
                raft_addr: status.raft_addr,
                leader_id: status.leader_id,
                current_term: status.current_term,
                last_applied: status.last_applied,
                voters: status.voters,
                learners: status.learners,
            }),
            Err(status) if status.code() == Code::Unimplemented => None,
            Err(status) => {
                return Err(channel::error("status of the cluster cannot be read", &status));
            }
        };
        let mode = if consensus.is_some() { "cluster" } else { "standalone" };
        let description = description?;
        let finding = |ClusterFinding { what, next }| HealthFinding { what, next };
        let member =
            |ClusterMember { broker_id, address, state, reason, role, topics, pinned, .. }| {
                MemberStatus { broker_id, address, state, reason, role, topics, pinned }
            };
        Ok(ClusterStatusReport {
            mode: mode.to_owned(),
            health: description.health,
            findings: description.findings.into_iter().map(finding).collect(),
            members: description.members.into_iter().map(member).collect(),
            consensus,
            brokers: brokers?,
            replication: description.replication.map(Into::into),
            backup: description.backup.map(Into::into),
        })
    }
}

impl Output for ClusterStatusReport {
    fn text(&self) -> String {
        let mut text = format!("Mode: {}", self.mode);
        if let Some(raft) = &self.consensus {
            text += &format!(
                "\nNode: {} ({})\nLeader: {}\nTerm: {}\nLast Applied: {}\nVoters: {:?}\n\
                 Learners: {:?}",
                raft.self_node_id,
                raft.raft_addr,
                raft.leader_id,
                raft.current_term,
                raft.last_applied,
                raft.voters,
                raft.learners
            );
        }
        let mut table = Table::new(&["BROKER", "STATUS", "ADDRESS", "ROLE", "TOPICS"]);
        for MemberStatus { broker_id, address, state, role, topics, .. } in &self.members {
            let [id, topics] = [broker_id, topics].map(u64::to_string);
            table.row([id, state.clone(), address.clone(), role.clone(), topics]);
        }
        text += &format!("\n\n{}", table.render());
        text.extend(self.replication.iter().map(|state| format!("\n\n{}", state.text())));
        text.extend(self.backup.iter().map(|state| format!("\n\n{}", state.text())));
        text += &format!("\n\nHealth: {}", self.health);
        for HealthFinding { what, next } in &self.findings {
            text += &format!("\n{what}");
            text.extend(next.iter().map(|next| format!("\n  next: {next}")));
        }
        text
    }
}
