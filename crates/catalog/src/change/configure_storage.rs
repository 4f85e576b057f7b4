//! Sets, replaces or removes the log's remote storage.

use super::{Outcome, Stamp};
use crate::{Catalog, Storage};
use danube_core::fault::Fault;

use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "replaced",
    "removed",
    "removed, downgrading topics",
    "in use by topics: precondition",
    "too long: invalid",
];

/// Configures the remote storage that brokers upload their logs to. The topics that name no
/// persistence level follow the change.
///
/// ```
/// # use danube_catalog::{Catalog, Storage, StorageMode, change::*};
/// # use danube_core::WallMs;
/// let storage = Storage {
///     mode: StorageMode::ObjectStore,
///     backend: "s3".into(),
///     root: "bucket/danube".into(),
///     options: Default::default(),
/// };
/// let configure = ConfigureStorage { storage: Some(storage.clone()), force: false };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(configure.into(), WallMs(5)))?;
/// assert_eq!(catalog.storage(), Some(&storage));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureStorage {
    /// The remote storage to use; `None` for local disks only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
    /// Proceed even if topics depend on the current remote storage for durability.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

impl ConfigureStorage {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        if let Some(storage) = &self.storage {
            storage.check()?;
        }
        let is_location_changed = match (&catalog.storage, &self.storage) {
            (Some(current), Some(next)) => {
                (&current.backend, &current.root) != (&next.backend, &next.root)
            }
            (Some(_), None) => true,
            (None, _) => false,
        };
        let names = if is_location_changed { catalog.topics_in_remote_logs() } else { Vec::new() };
        if let Some(first) = names.first()
            && !self.force
        {
            return Err(Fault::precondition(format!(
                "{} topics, such as `{first}`, depend on the current remote storage; forcing \
                 the change abandons that copy, and the new storage starts with only this \
                 broker's local data",
                names.len()
            )));
        }
        if self.storage.is_none() && is_location_changed {
            if catalog.has_safe_defaults() && catalog.why_not_replicating().is_none() {
                // The replicas take the place of the storage, and of its write buffer.
                catalog.replace_buffered_persistence();
            } else {
                catalog.lower_persistence_to_wal();
            }
        }
        if self.storage.is_some() && catalog.replicates() {
            catalog.check_replicas_unneeded()?;
            catalog.replication_mut().dissolve();
        }
        catalog.storage.clone_from(&self.storage);
        // A write buffer requires remote storage.
        catalog.write_buffer = catalog.write_buffer.take().filter(|_| self.storage.is_some());
        Ok(Outcome::StorageConfigured)
    }
}
