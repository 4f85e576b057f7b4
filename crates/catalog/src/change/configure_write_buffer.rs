//! Sets, replaces or removes the write buffer.

use super::{Outcome, Stamp};
use crate::{Catalog, WriteBuffer};
use danube_core::fault::Fault;
use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "removed",
    "removed, downgrading topics",
    "no remote storage: precondition",
    "bad endpoint: invalid",
];

/// Configures the write buffer, which holds published messages until they reach remote storage.
/// Removing it changes `wal_buffered` topics to `tier`, or to `wal_shipped` below format level 23.
///
/// ```
/// # use danube_catalog::{Catalog, WriteBuffer, change::*};
/// # use danube_core::{FaultKind, WallMs};
/// let buffer = WriteBuffer::of_profile(vec!["redis://127.0.0.1:6379".into()], Some("dev"))?;
/// let configure = ConfigureWriteBuffer { buffer: Some(buffer) };
/// let applied = Catalog::default().apply(&Command::new(configure.into(), WallMs(5)));
/// let fault = applied.expect_err("no store");
/// assert_eq!(fault.kind, FaultKind::Precondition);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureWriteBuffer {
    /// The write buffer to use; `None` disables it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer: Option<WriteBuffer>,
}

impl ConfigureWriteBuffer {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        if let Some(buffer) = &self.buffer {
            buffer.check()?;
            if catalog.storage.is_none() {
                return Err(Fault::precondition(
                    "a write buffer requires remote storage, and none is configured; \
                     configure it first: danube ctl cluster storage object-store, or \
                     shared-fs",
                ));
            }
        }
        catalog.write_buffer.clone_from(&self.buffer);
        if self.buffer.is_none() && catalog.has_safe_defaults() {
            catalog.replace_buffered_persistence();
        } else if self.buffer.is_none() {
            catalog.downgrade_persistence(Persistence::WalBuffered, Persistence::WalShipped);
        }
        Ok(Outcome::StorageConfigured)
    }
}

impl Catalog {
    /// Returns the persistence level that an upstream `storage_mode` stands for in this cluster.
    /// This is `plain`, except that `WalShipped` becomes `WalBuffered` if a write buffer is
    /// configured, and otherwise `Tier` where the topic can fail over.
    pub fn of_storage_mode(&self, plain: Persistence) -> Persistence {
        let fails_over = self.has_safe_defaults() && !self.brokers.is_empty();
        match plain {
            Persistence::WalShipped if self.write_buffer.is_some() => Persistence::WalBuffered,
            Persistence::WalShipped if fails_over => Persistence::Tier,
            level => level,
        }
    }

    /// Changes every topic with persistence `from` to `to`.
    pub(crate) fn downgrade_persistence(&mut self, from: Persistence, to: Persistence) {
        let matching = self.topics().filter(|(_, topic)| topic.persistence() == from);
        let names: Vec<TopicName> = matching.map(|(name, _)| name.clone()).collect();
        let has_safe_defaults = self.has_safe_defaults();
        for name in names {
            let topic = self.topic_mut(&name).expect("the catalog listed it");
            // Below format level 23, a topic without an intent has no record of such a level.
            let is_recorded = has_safe_defaults || topic.settings.is_some();
            topic.set_persistence(if is_recorded { to } else { Persistence::Wal });
        }
    }
}
