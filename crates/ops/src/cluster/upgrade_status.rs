//! `cluster upgrade-status`: shows the progress of a rolling upgrade.

use crate::admin_client::AdminClient;
use crate::describe_cluster::describe;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use schemars::JsonSchema;
use serde::Serialize;

/// Show the cluster's format level (the version of its stored data and peer protocol), and the
/// steps that remain in a rolling upgrade
#[derive(Debug, clap::Args)]
pub struct UpgradeStatus {}

/// The progress of a rolling upgrade.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Upgrade {
    /// The version of the data and protocol formats that the cluster uses. Every member must
    /// support it.
    level: u32,
    /// The highest format level that any broker supports.
    newest_level: u32,
    /// The brokers that do not support the highest format level yet.
    older_brokers: Vec<u64>,
}

impl Operation for UpgradeStatus {
    type Output = Upgrade;
    const SPEC: Spec = Spec {
        path: ("cluster", "upgrade-status"),
        access: access::of("/danube.control.v1.Control/DescribeCluster"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<Upgrade, OpError> {
        let cluster = describe(admin).await?;
        let newest_level =
            cluster.members.iter().map(|member| member.level).fold(cluster.level, u32::max);
        let older = cluster.members.iter().filter(|member| member.level < newest_level);
        let older_brokers = older.map(|member| member.broker_id).collect();
        Ok(Upgrade { level: cluster.level, newest_level, older_brokers })
    }
}

impl Output for Upgrade {
    fn text(&self) -> String {
        let Upgrade { level, newest_level, older_brokers } = self;
        let next = match older_brokers.as_slice() {
            _ if level == newest_level => "no upgrade is under way".to_owned(),
            [] => format!(
                "all brokers support level {newest_level}, and can be downgraded until you \
                 run: danube ctl cluster finalize-upgrade"
            ),
            older => format!(
                "to reach level {newest_level}, restart these brokers with the new version, \
                 one at a time: {older:?}"
            ),
        };
        format!("the cluster is at format level {level}; {next}")
    }
}
