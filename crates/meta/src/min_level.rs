//! Raises the catalog of a starting broker to [`MIN_LEVEL`], which all other code relies on. A
//! standalone broker has no peers to wait for, and raises it to [`LEVEL`].
//!
//! The raise is an ordinary command, so every replica migrates its catalog in the same way. It
//! needs only a quorum. A broker that cannot decode it stops its catalog, so the raise waits while
//! such a broker is running.

use crate::Meta;
use crate::cluster::RaftCluster;
use crate::peers::{NodeInfo, PeerRpc};
use danube_catalog::change::{Command, LEVEL, UseTasks};
use danube_catalog::{Catalog, MIN_LEVEL};
use danube_core::{Fault, FaultKind, NodeId, WallMs};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a member may take to respond before it counts as stopped.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(500);

impl Meta {
    /// Raises the catalog's format level to [`MIN_LEVEL`], or that of a standalone broker to
    /// [`LEVEL`]. Returns at once if it is there already.
    ///
    /// A cluster member waits without a time limit for a quorum, and for every running member to
    /// support that level. It calls `on_wait` whenever the reason changes.
    ///
    /// # Errors
    /// As [`Meta::propose`], except that a cluster member never returns `Retry`.
    pub async fn raise_to_min_level(
        &self,
        now: impl Fn() -> WallMs,
        mut on_wait: impl FnMut(String),
    ) -> Result<(), Fault> {
        let before = self.view();
        let mut reported = String::new();
        let level = if self.cluster_name().is_some() { MIN_LEVEL } else { LEVEL };
        while self.view().level() < level {
            match self.try_raise(level, now()).await {
                Ok(()) => {}
                Err(fault) if fault.kind == FaultKind::Retry && self.cluster_name().is_some() => {
                    if fault.message != reported {
                        reported.clone_from(&fault.message);
                        on_wait(fault.message);
                    }
                    sleep(RETRY_DELAY).await;
                }
                Err(fault) => return Err(fault),
            }
        }
        log_raise(&before, &self.view());
        Ok(())
    }

    async fn try_raise(&self, level: u32, at: WallMs) -> Result<(), Fault> {
        if self.cluster_name().is_some() {
            self.catch_up().await?;
            if self.view().level() >= level {
                return Ok(());
            }
            self.with_cluster(|cluster| async move { check_running_members(&cluster).await })
                .await??;
        }
        // Version 0.4.0 knows this change, and may be the leader.
        self.submit(Command { level, ..Command::new(UseTasks {}.into(), at) }).await.map(drop)
    }
}

/// Fails with `Retry` if a member responds that does not support [`MIN_LEVEL`].
async fn check_running_members(cluster: &RaftCluster) -> Result<(), Fault> {
    let members = cluster.members();
    let others = members.iter().filter(|member| member.node.0 != cluster.node);
    let checks = others.map(|member| async move {
        let call = cluster.call_peer(Some(member.node.0), &member.address, PeerRpc::Identify);
        let info = timeout(IDENTIFY_TIMEOUT, call).await.ok()?.ok()?.ok()?;
        is_too_old(cluster, &info).then(|| format!("broker {} at {}", member.node, member.address))
    });
    let too_old: Vec<String> = join_all(checks).await.into_iter().flatten().collect();
    if too_old.is_empty() {
        return Ok(());
    }
    Err(Fault::retry(format!(
        "a version before 0.4.0 cannot share a cluster with this one, and is running on {}; stop \
         all such brokers, and then start them with this version",
        too_old.join(" and ")
    )))
}

fn is_too_old(cluster: &RaftCluster, info: &NodeInfo) -> bool {
    // After a restore or a forced recovery, a former member may still run in the previous cluster.
    if info.cluster != cluster.identity().cluster {
        return false;
    }
    // Version 0.4.0 reports no level, but has registered it at its start.
    let view = cluster.published.view();
    let registered = view.broker(NodeId(info.node)).map_or(0, |broker| broker.level);
    info.level.max(registered) < MIN_LEVEL
}

fn log_raise(before: &Catalog, after: &Catalog) {
    // The first start of a standalone broker is already counted when it raises the level.
    let is_new = before.incarnation().0 <= 1;
    if is_new || before.level() == after.level() {
        return;
    }
    tracing::info!(
        from = before.level(),
        to = after.level(),
        "raised the catalog's format level; versions below that level can no longer open this data"
    );
    if after.replicates() && !before.replicates() {
        tracing::warn!(
            "the brokers now replicate their logs to each other, so each needs disk space for \
             three replicas in addition to its own log. To turn it off: danube ctl cluster \
             replication --disable --force"
        );
    }
}
