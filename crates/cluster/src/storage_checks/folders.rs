//! Checks that every broker can use every broker's folder in a shared directory, as failover
//! requires.
//!
//! Each broker checks for itself when the cluster status is requested: uid, mounts and sandbox
//! differ from one machine to the next. An idle cluster therefore writes nothing.

use super::StorageChecks;
use crate::background::blocking;
use danube_broker_node::storage;
use danube_catalog::{Catalog, RaftMemberStatus};
use danube_core::{Fault, NodeId};
use danube_tier::{RemoteBackend, check_folder};
use danube_wire::peer::Empty;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// How long a status request waits for a broker's check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a passed check is reused. The console polls the status.
const PASS_TTL: Duration = Duration::from_secs(5);

/// The folder of each broker.
type Folders = BTreeMap<NodeId, PathBuf>;

/// The cause for each folder that a broker cannot use, by the folder's owner.
type Unusable = BTreeMap<NodeId, String>;

/// The folders and time of the last check, if it passed. The lock is held during a check, so a hung
/// mount blocks at most one thread.
pub(super) type LastPass = Arc<Mutex<Option<(Folders, Instant)>>>;

/// Returns each broker's folder, or nothing if remote storage is not a shared directory.
fn folders(view: &Catalog) -> Folders {
    let folder = |node| {
        let location = storage::log_location(view.storage()?, node).ok()?;
        (location.backend() == RemoteBackend::Filesystem).then(|| (node, location.root().into()))
    };
    view.brokers().filter_map(|(node, _)| folder(node)).collect()
}

impl StorageChecks {
    /// Collects the checks of all live brokers; `None` for one that does not report in time.
    pub async fn check_all_folders(
        &self,
        members: &[RaftMemberStatus],
    ) -> BTreeMap<NodeId, Option<Unusable>> {
        let folders = folders(&self.catalog.view());
        let live =
            members.iter().filter(|member| member.is_alive && folders.contains_key(&member.node));
        let requests: Vec<_> = live.map(|member| self.request(member.node)).collect();
        join_all(requests).await.into_iter().collect()
    }

    async fn request(&self, node: NodeId) -> (NodeId, Option<Unusable>) {
        let unusable = async {
            if node == self.catalog.node() {
                return self.unusable_folders().await.ok();
            }
            let response =
                self.peers.call(node, |mut peer| async move { peer.check_folders(Empty {}).await });
            let causes = response.await.ok()?.causes.into_iter();
            Some(causes.map(|(owner, cause)| (NodeId(owner), cause)).collect())
        };
        (node, timeout(CHECK_TIMEOUT, unusable).await.ok().flatten())
    }

    /// Checks this broker's access to every broker's folder, and returns the failures.
    pub(crate) async fn unusable_folders(&self) -> Result<Unusable, Fault> {
        let folders = folders(&self.catalog.view());
        let Some(own) = folders.get(&self.catalog.node()).cloned() else {
            return Err(Fault::retry("this broker's catalog has no shared directory yet"));
        };
        let mut last_pass = Arc::clone(&self.folders_passed).lock_owned().await;
        blocking(move || {
            if last_pass
                .as_ref()
                .is_some_and(|(last, at)| *last == folders && at.elapsed() < PASS_TTL)
            {
                return Unusable::new();
            }
            let failures = folders.iter().filter_map(|(owner, folder)| {
                Some((*owner, check_folder(folder, &own).err()?.to_string()))
            });
            let failures: Unusable = failures.collect();
            *last_pass = failures.is_empty().then(|| (folders, Instant::now()));
            failures
        })
        .await
    }
}
