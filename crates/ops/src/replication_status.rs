//! The state of replication, as part of the output of the `cluster` and `topics` operations.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::Output;
use crate::view::Table;
use danube_core::TopicName;
use danube_wire::proto::control;
use schemars::JsonSchema;
use serde::Serialize;

/// The state of replication between brokers.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterReplication {
    /// The setting: false if replication has been turned off.
    enabled: bool,
    /// Whether the brokers replicate their logs now.
    pub(crate) active: bool,
    why_inactive: Option<String>,
    /// The log of each broker.
    logs: Vec<ReplicatedLog>,
    /// The replicas on each broker that responded.
    hosts: Vec<ReplicaHost>,
}

/// The copies of a topic.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct TopicReplication {
    /// The failures that the topic survives now.
    survives: String,
    /// Why the topic is not replicated, or not fully, although it stores messages.
    warning: Option<String>,
    /// The log of each broker that owns a partition; empty if the topic is not replicated.
    logs: Vec<ReplicatedLog>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ReplicatedLog {
    owner: u64,
    /// Upper bound on the age of the oldest write that a majority of the copies lacks; absent until
    /// the existing log is copied, and while its owner does not respond.
    lag_ms: Option<u64>,
    /// The failures that its replicated writes survive now.
    survives: String,
    copies: Vec<LogCopy>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct LogCopy {
    broker_id: u64,
    zone: Option<String>,
    /// `in_sync`, `catching_up`, `unavailable`, or `unknown` while the owner does not respond.
    state: String,
    /// Why it is unavailable; needs the permission `ManageCluster`.
    why: Option<String>,
    /// Committed Raft entries that it lacks.
    lag_entries: u64,
    /// Size of the large objects that it still has to fetch.
    missing_bytes: u64,
    /// Its size, with all topics of the log; needs the permission `ManageCluster`.
    disk_bytes: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ReplicaHost {
    broker_id: u64,
    zone: Option<String>,
    replicas: u32,
    disk_bytes: u64,
    /// Bytes whose checksums were verified since the broker started.
    scrubbed_bytes: u64,
    /// Damaged files that were repaired since the broker started.
    repairs: u64,
}

impl From<control::ClusterReplication> for ClusterReplication {
    fn from(wire: control::ClusterReplication) -> ClusterReplication {
        let host = |wire: control::ReplicaHost| ReplicaHost {
            broker_id: wire.broker_id,
            zone: wire.zone,
            replicas: wire.replicas,
            disk_bytes: wire.disk_bytes,
            scrubbed_bytes: wire.scrubbed_bytes,
            repairs: wire.repairs,
        };
        ClusterReplication {
            enabled: wire.enabled,
            active: wire.why_inactive.is_none(),
            why_inactive: wire.why_inactive,
            logs: wire.logs.into_iter().map(Into::into).collect(),
            hosts: wire.hosts.into_iter().map(host).collect(),
        }
    }
}

impl From<control::ReplicatedLog> for ReplicatedLog {
    fn from(wire: control::ReplicatedLog) -> ReplicatedLog {
        let copy = |wire: control::LogCopy| LogCopy {
            broker_id: wire.broker_id,
            zone: wire.zone,
            state: wire.state,
            why: wire.why,
            lag_entries: wire.lag_entries,
            missing_bytes: wire.missing_bytes,
            disk_bytes: wire.disk_bytes,
        };
        let copies = wire.copies.into_iter().map(copy).collect();
        ReplicatedLog { owner: wire.owner, lag_ms: wire.lag_ms, survives: wire.survives, copies }
    }
}

impl Output for ClusterReplication {
    fn text(&self) -> String {
        match &self.why_inactive {
            _ if !self.enabled => {
                "Replication: off; turn it on with danube ctl cluster replication --enable"
                    .to_owned()
            }
            Some(why) => format!("Replication: enabled, but nothing is replicated: {why}"),
            None => {
                let mut lines = vec!["Replication: on".to_owned()];
                for log in &self.logs {
                    lines.push(format!("{} survives {}", log.heading(), log.survives));
                    lines.push(log.copies_table());
                }
                lines.push(format!("Replicas on each broker:\n{}", hosts_table(&self.hosts)));
                lines.join("\n")
            }
        }
    }
}

impl TopicReplication {
    /// Fetches the copies of `topic`.
    pub(crate) async fn fetch(
        topic: &TopicName,
        admin: &AdminClient,
    ) -> Result<TopicReplication, OpError> {
        let request = control::DescribeTopicReplicationRequest { name: topic.to_string() };
        let response = call(admin.control().await?.describe_topic_replication(request)).await;
        let control::TopicReplication { survives, warning, logs } = response.map_err(|status| {
            channel::error(&format!("topic `{topic}` cannot be described"), &status)
        })?;
        let logs = logs.into_iter().map(Into::into).collect();
        Ok(TopicReplication { survives, warning, logs })
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("Survives: {}", self.survives)];
        lines.extend(self.warning.iter().map(|warning| format!("  the topic is {warning}")));
        lines.extend(
            self.logs.iter().map(|log| format!("{}:\n{}", log.heading(), log.copies_table())),
        );
        lines
    }
}

impl ReplicatedLog {
    fn heading(&self) -> String {
        let lag = self.lag_ms.map_or("unknown".to_owned(), |ms| format!("{ms} ms"));
        format!("Log of broker {} (replication lag {lag})", self.owner)
    }

    fn copies_table(&self) -> String {
        let mut table = Table::new(&["COPY ON", "ZONE", "BEHIND", "DISK", "STATE"]);
        for copy in &self.copies {
            let behind = match (copy.state.as_str(), copy.missing_bytes) {
                ("unavailable" | "unknown", _) => None,
                (_, 0) => Some(format!("{} entries", copy.lag_entries)),
                (_, bytes) => Some(format!("{} entries, {}", copy.lag_entries, megabytes(bytes))),
            };
            let mut state = copy.state.replace('_', " ");
            state.extend(copy.why.iter().map(|why| format!(": {why}")));
            table.row([
                copy.broker_id.to_string(),
                or_dash(copy.zone.clone()),
                or_dash(behind),
                or_dash(copy.disk_bytes.map(megabytes)),
                state,
            ]);
        }
        table.render_indented()
    }
}

fn hosts_table(hosts: &[ReplicaHost]) -> String {
    let mut table = Table::new(&["BROKER", "ZONE", "REPLICAS", "DISK", "SCRUBBED", "REPAIRS"]);
    for host in hosts {
        table.row([
            host.broker_id.to_string(),
            or_dash(host.zone.clone()),
            host.replicas.to_string(),
            megabytes(host.disk_bytes),
            megabytes(host.scrubbed_bytes),
            host.repairs.to_string(),
        ]);
    }
    table.render_indented()
}

fn or_dash(cell: Option<String>) -> String {
    cell.unwrap_or_else(|| "-".to_owned())
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn each_copy_stays_in_its_row() {
        let copy = |broker_id, state: &str| control::LogCopy {
            broker_id,
            state: state.to_owned(),
            ..Default::default()
        };
        let copies = vec![
            control::LogCopy {
                zone: Some("a\nb".into()),
                disk_bytes: Some(2_500_000),
                ..copy(7, "in_sync")
            },
            control::LogCopy { why: Some("disk\nfull".into()), ..copy(8, "unavailable") },
        ];
        let log =
            control::ReplicatedLog { owner: 7, lag_ms: Some(40), copies, ..Default::default() };
        let topic = TopicReplication {
            survives: "a restart".into(),
            warning: None,
            logs: vec![log.into()],
        };
        expect![[r#"
            Survives: a restart
            Log of broker 7 (replication lag 40 ms):
              COPY ON  ZONE  BEHIND     DISK    STATE
              7        a\nb  0 entries  2.5 MB  in sync
              8        -     -          -       unavailable: disk\nfull"#]]
        .assert_eq(&topic.lines().join("\n"));
    }
}
