//! Decides whether remote storage belongs to this broker's cluster, and claims it.
//!
//! A cluster that supersedes another, after a restore or a forced recovery, has that cluster's name
//! with a suffix. It creates its claim, fences every log, and only then reads the stored catalogs. A
//! broker reads the claim after it has begun a log generation and before it acknowledges anything.
//!
//! Invariant: a broker of a superseded cluster either sees the new claim or has its generation fenced.

use super::location::{brokers, log_location};
use danube_catalog::{Catalog, Storage};
use danube_core::{Fault, NodeId};
use danube_tier::{
    ClusterClaim, RemoteBackend, RemoteStore, RestoreError, StorageLocation, StorageLocationError,
};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The name in the claim of a standalone broker that has been restored from a cluster's storage.
pub const STANDALONE_NAME: &str = "standalone";

/// Why a broker may not use remote storage.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error(
        "{0} belongs to another cluster; give each cluster a location of its own. If this cluster \
         was replaced by a restore or a forced recovery, stop its brokers, empty their data \
         directories and join them to the new cluster"
    )]
    Foreign(String),
    #[error(
        "{0} has topics, subscriptions or moves that the surviving brokers do not know of. Restore \
         the cluster from it with --restore-from, or give up their messages: stop this broker and \
         run `danube doctor --accept-lost-log` on its log directory"
    )]
    CatalogBehind(String),
    #[error(transparent)]
    Location(#[from] StorageLocationError),
    #[error("cannot find out which cluster owns the remote storage: {0}")]
    Store(#[from] RestoreError),
    #[error("cannot read a catalog snapshot in the remote storage: {0}")]
    Snapshot(#[from] Fault),
}

/// What a broker must do before it uses remote storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Proceed,
    Claim,
    Supersede,
    Refuse,
}

/// Decides the next step for a broker of `cluster`, which is `None` if it is standalone. `logs` are
/// the brokers that have a log in the storage.
fn next_step(
    cluster: Option<&str>,
    claim: Option<&ClusterClaim>,
    logs: &[NodeId],
    is_member: impl Fn(NodeId) -> bool,
) -> Step {
    let Some(own) = cluster else {
        // Its own generation claims protect a standalone broker's log from other standalone brokers.
        let is_free = claim.map_or_else(
            || logs.iter().all(NodeId::is_alone),
            |claim| claim.cluster == STANDALONE_NAME,
        );
        return if is_free { Step::Proceed } else { Step::Refuse };
    };
    let supersedes = |name: &str| own.strip_prefix(name).is_some_and(|rest| rest.starts_with('+'));
    match claim {
        Some(claim) if claim.cluster == own && !claim.is_superseding => Step::Proceed,
        Some(claim) if claim.cluster == own || supersedes(&claim.cluster) => Step::Supersede,
        Some(claim) if claim.cluster == STANDALONE_NAME && is_member(NodeId::STANDALONE) => {
            Step::Claim
        }
        Some(_) => Step::Refuse,
        // Release 5f07a24 wrote logs without a claim.
        None if logs.is_empty() || logs.iter().any(|node| is_member(*node)) => Step::Claim,
        None => Step::Refuse,
    }
}

/// The root of remote storage, which holds the cluster's claim and the logs of all its brokers.
pub struct StorageRoot {
    storage: Storage,
    location: StorageLocation,
    store: RemoteStore,
}

/// Permission to begin a log generation. [`StorageRoot::confirm`] must follow.
#[derive(Debug)]
pub struct Admission(Step);

impl StorageRoot {
    /// # Errors
    /// Fails if the storage cannot be opened.
    pub fn open(storage: &Storage) -> Result<StorageRoot, StorageLocationError> {
        let location = log_location(storage, NodeId::STANDALONE)?;
        Ok(StorageRoot { storage: storage.clone(), store: location.open()?, location })
    }

    /// Reads the claim that applies.
    ///
    /// # Errors
    /// Fails if the storage cannot be read.
    pub async fn claim(&self) -> Result<Option<ClusterClaim>, RestoreError> {
        Ok(ClusterClaim::read(&self.store).await?)
    }

    /// Returns the brokers that have a log here.
    ///
    /// # Errors
    /// Fails if the storage cannot be listed.
    pub async fn logs(&self) -> Result<Vec<NodeId>, RestoreError> {
        let prefixes = danube_tier::prefixes(&self.store).await?;
        let at_root = prefixes.iter().any(|prefix| prefix == "log").then_some(NodeId::STANDALONE);
        Ok(brokers(&prefixes).into_iter().chain(at_root).collect())
    }

    /// Checks, without writing, that the storage is free or belongs to `cluster`.
    ///
    /// # Errors
    /// `Foreign` if it belongs to another cluster, or an error from reading it.
    pub async fn admit(
        &self,
        cluster: Option<&str>,
        view: &Catalog,
    ) -> Result<Admission, ClaimError> {
        let (logs, claim) = (self.logs().await?, self.claim().await?);
        match next_step(cluster, claim.as_ref(), &logs, |node| view.broker(node).is_some()) {
            Step::Refuse => Err(ClaimError::Foreign(self.location.to_string())),
            step => Ok(Admission(step)),
        }
    }

    /// Claims the storage if necessary, and checks that it belongs to `cluster`. The broker `node`
    /// calls this after it has begun a log generation.
    ///
    /// # Errors
    /// See [`ClaimError`]. With `accepts_loss`, `CatalogBehind` does not occur.
    pub async fn confirm(
        &self,
        Admission(admitted): Admission,
        cluster: Option<&str>,
        node: NodeId,
        view: &Catalog,
        accepts_loss: bool,
    ) -> Result<(), ClaimError> {
        let name = cluster.unwrap_or(STANDALONE_NAME);
        loop {
            let claim = self.claim().await?;
            match next_step(cluster, claim.as_ref(), &[], |node| view.broker(node).is_some()) {
                Step::Proceed => {
                    self.share_claims().await;
                    return Ok(());
                }
                Step::Claim if admitted != Step::Supersede => {
                    self.create_claim(claim.as_ref(), name, false).await?
                }
                Step::Claim | Step::Refuse => {
                    return Err(ClaimError::Foreign(self.location.to_string()));
                }
                Step::Supersede => {
                    let (claim, latest) = self.supersede(claim, name, Some(node)).await?;
                    if !accepts_loss && latest.is_some_and(|latest| latest.is_ahead_of(view)) {
                        return Err(ClaimError::CatalogBehind(self.location.to_string()));
                    }
                    self.create_claim(Some(&claim), name, false).await?;
                }
            }
        }
    }

    /// Takes the storage from the cluster that has it, for a restored cluster called `name`. Returns
    /// the latest catalog in it.
    ///
    /// # Errors
    /// `Foreign` if another restore or recovery has claimed it meanwhile, or an I/O error.
    pub async fn take_over(
        &self,
        previous: Option<ClusterClaim>,
        name: &str,
    ) -> Result<Option<Catalog>, ClaimError> {
        let (claim, latest) = self.supersede(previous, name, None).await?;
        self.create_claim(Some(&claim), name, false).await?;
        Ok(latest)
    }

    /// Claims the storage for `name` and fences all logs but that of `own`. Returns the claim and the
    /// latest stored catalog.
    async fn supersede(
        &self,
        previous: Option<ClusterClaim>,
        name: &str,
        own: Option<NodeId>,
    ) -> Result<(ClusterClaim, Option<Catalog>), ClaimError> {
        if previous.as_ref().is_none_or(|previous| previous.cluster != name) {
            self.create_claim(previous.as_ref(), name, true).await?;
        }
        let claim = self.claim().await?.filter(|claim| claim.cluster == name);
        let claim = claim.ok_or_else(|| ClaimError::Foreign(self.location.to_string()))?;
        let mut catalogs = Vec::new();
        for node in self.logs().await?.into_iter().filter(|node| Some(*node) != own) {
            let log = log_location(&self.storage, node)?.open()?;
            danube_tier::fence_log(&log).await.map_err(RestoreError::from)?;
            if let Some((at, snapshot)) = danube_tier::newest_catalog_snapshot(&log).await? {
                catalogs.push((at, Catalog::decode(&snapshot)?));
            }
        }
        catalogs.sort_by_key(|(at, _)| *at);
        Ok((claim, Catalog::latest(catalogs.into_iter().map(|(_, catalog)| catalog))))
    }

    /// Makes the claims in a shared directory readable to all users, whatever the umask. Brokers
    /// with different uids cannot fail over, but each must still be able to upload its own log.
    async fn share_claims(&self) {
        if self.location.backend() != RemoteBackend::Filesystem {
            return;
        }
        let dir = Path::new(self.location.root()).join(ClusterClaim::PREFIX);
        // Only the broker that created a claim can change its mode, so errors are expected.
        let share = move || {
            for claim in fs::read_dir(&dir).into_iter().flatten().flatten() {
                let _ = fs::set_permissions(claim.path(), Permissions::from_mode(0o644));
            }
            let mode = fs::metadata(&dir)?.permissions().mode();
            fs::set_permissions(&dir, Permissions::from_mode(mode | 0o055))
        };
        let _ = tokio::task::spawn_blocking(share).await;
    }

    async fn create_claim(
        &self,
        previous: Option<&ClusterClaim>,
        name: &str,
        is_superseding: bool,
    ) -> Result<(), RestoreError> {
        Ok(ClusterClaim::create(&self.store, previous, name, is_superseding).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_is_used_only_by_its_cluster_or_by_one_that_supersedes_it() {
        let step = |cluster, claimed: Option<&str>, logs: &[u64], is_superseding| {
            let claim = claimed.map(|name| ClusterClaim {
                generation: 1,
                cluster: name.to_owned(),
                id: String::new(),
                is_superseding,
            });
            let logs: Vec<_> = logs.iter().copied().map(NodeId).collect();
            next_step(cluster, claim.as_ref(), &logs, |node| node.0 == 7)
        };
        for (cluster, claimed, logs, expected) in [
            (Some("a"), None, &[][..], Step::Claim),
            (Some("a"), None, &[7, 8], Step::Claim),
            (Some("a"), None, &[8], Step::Refuse),
            (Some("a"), None, &[1], Step::Refuse),
            (Some("a"), Some("a"), &[], Step::Proceed),
            (Some("a"), Some("b"), &[7], Step::Refuse),
            (Some("ab"), Some("a"), &[7], Step::Refuse),
            (Some("a"), Some("a+x"), &[7], Step::Refuse),
            (Some("a+y"), Some("a+x"), &[7], Step::Refuse),
            (Some("a+x+y"), Some("a"), &[7], Step::Supersede),
            (Some("a"), Some(STANDALONE_NAME), &[1], Step::Refuse),
            (None, None, &[1], Step::Proceed),
            (None, None, &[8], Step::Refuse),
            (None, Some("a"), &[], Step::Refuse),
            (None, Some(STANDALONE_NAME), &[1], Step::Proceed),
        ] {
            assert_eq!(
                step(cluster, claimed, logs, false),
                expected,
                "{cluster:?} {claimed:?} {logs:?}"
            );
        }
        assert_eq!(
            step(Some("a+x"), Some("a+x"), &[], true),
            Step::Supersede,
            "it was interrupted"
        );
    }
}
