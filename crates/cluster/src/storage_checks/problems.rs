//! Collects each broker's problems with remote storage and with failovers, for the cluster's health
//! report.

use super::StorageChecks;
use danube_broker_node::storage::StorageRoot;
use danube_catalog::{Catalog, Finding, RaftMemberStatus, Storage};
use danube_core::{Fault, NodeId};
use danube_wire::peer::{Empty, StorageReport};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// How long a broker waits for remote storage while it prepares its report.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a status request waits for a broker's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

impl StorageChecks {
    /// Records the outcome of an attempt to take over the topics of `owner`.
    pub(crate) fn record_failover(&self, owner: NodeId, failure: Option<&Fault>) {
        let mut problems = self.failover_problems.lock();
        match failure {
            Some(fault) => problems.insert(owner, fault.message.clone()),
            None => problems.remove(&owner),
        };
    }

    /// Returns this broker's report. It reads from remote storage, because an idle uploader would
    /// not notice an outage.
    pub(crate) async fn report(&self) -> StorageReport {
        let claim_id = match self.catalog.view().storage() {
            Some(storage) => read_claim_id(storage).await.map_err(|why| storage.redact(&why)),
            None => Ok(None),
        };
        let failovers = self.failover_problems.lock();
        StorageReport {
            upload_problem: self.storage.problem().or_else(|| claim_id.clone().err()),
            claim_id: claim_id.unwrap_or_default(),
            failover_problems: failovers
                .iter()
                .map(|(owner, why)| (owner.0, why.clone()))
                .collect(),
        }
    }

    /// Returns the problems that the live brokers report.
    pub async fn problems(&self, members: &[RaftMemberStatus]) -> Vec<Finding> {
        let view = self.catalog.view();
        let live = members.iter().filter(|member| member.is_alive && view.storage().is_some());
        let requests: Vec<_> = live.map(|member| self.request_report(member.node)).collect();
        let reports: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        findings(&view, &reports)
    }

    async fn request_report(&self, node: NodeId) -> Option<(NodeId, StorageReport)> {
        if node == self.catalog.node() {
            return Some((node, self.report().await));
        }
        let request =
            self.peers.call(node, |mut peer| async move { peer.check_storage(Empty {}).await });
        Some((node, timeout(REPORT_TIMEOUT, request).await.ok()?.ok()?))
    }
}

async fn read_claim_id(storage: &Storage) -> Result<Option<String>, String> {
    let root = StorageRoot::open(storage).map_err(|error| error.to_string())?;
    let claim = timeout(STORAGE_TIMEOUT, root.claim()).await;
    let claim =
        claim.map_err(|_| format!("it did not respond within {} s", STORAGE_TIMEOUT.as_secs()))?;
    Ok(claim.map_err(|error| error.to_string())?.map(|claim| claim.id))
}

fn findings(view: &Catalog, reports: &[(NodeId, StorageReport)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add =
        |description, remedy| findings.push(Finding { description, remedy: Some(remedy) });
    for (node, report) in reports {
        if let Some(why) = &report.upload_problem {
            add(
                format!("Broker {node} cannot upload its log to remote storage: {why}."),
                "run danube ctl cluster storage status against that broker".to_owned(),
            );
        }
        for (owner, why) in &report.failover_problems {
            let mut waiting = view.topics().filter(|(_, topic)| {
                topic.owner.0 == *owner
                    && topic.failover.is_some_and(|failover| failover.successor == *node)
            });
            let Some((first, _)) = waiting.next() else { continue };
            let topics = match waiting.count() {
                0 => format!("`{first}`"),
                others => format!("`{first}` and {others} more"),
            };
            add(
                format!("Broker {node} cannot take over {topics} from broker {owner}: {why}."),
                format!(
                    "start broker {owner} again or repair the storage; to continue without the \
                     missing messages: danube ctl topics force-move --accept-loss --broker-id {owner}"
                ),
            );
        }
    }
    let claims: BTreeSet<_> =
        reports.iter().filter_map(|(_, report)| report.claim_id.as_ref()).collect();
    if claims.len() > 1 {
        add(
            "The brokers do not see the same remote storage, so topics cannot fail over."
                .to_owned(),
            "mount the same directory on every machine, or give all brokers the same endpoint"
                .to_owned(),
        );
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_that_read_different_claims_do_not_share_their_storage() {
        let count = |ids: [Option<&str>; 3]| {
            let report = |id: Option<&str>| StorageReport {
                claim_id: id.map(Into::into),
                ..StorageReport::default()
            };
            findings(&Catalog::default(), &ids.map(|id| (NodeId(7), report(id)))).len()
        };
        assert_eq!(count([Some("a"), Some("a"), None]), 0);
        assert_eq!(count([Some("a"), Some("a"), Some("b")]), 1);
    }
}
