//! Gives the log a write buffer, another one, or none.

use super::{Outcome, Stamp};
use crate::{Catalog, WriteBuffer};
use danube_core::fault::Fault;
use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &[
    "set",
    "taken away",
    "taken from its topics",
    "no shared store: precondition",
    "no server: invalid",
];

/// Says where what was published is until the shared store has it. Where it is taken away, topics that promised it
/// promise what the store does.
///
/// ```
/// # use danube_catalog::{Catalog, WriteBuffer, change::*};
/// # use danube_core::{FaultKind, WallMs};
/// let buffer = WriteBuffer::of_profile(vec!["redis://127.0.0.1:6379".into()], Some("dev"))?;
/// let configure = ConfigureWriteBuffer { buffer: Some(buffer) };
/// let fault = Catalog::default().apply(&Command::new(configure.into(), WallMs(5))).expect_err("no store");
/// assert_eq!(fault.kind, FaultKind::Precondition);
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigureWriteBuffer {
    /// Where; there is none if it is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buffer: Option<WriteBuffer>,
}

impl ConfigureWriteBuffer {
    pub(super) fn apply(&self, catalog: &mut Catalog, _: Stamp) -> Result<Outcome, Fault> {
        if let Some(buffer) = &self.buffer {
            buffer.check()?;
            if catalog.storage.is_none() {
                return Err(Fault::precondition(
                    "a write buffer has what was published only until the shared store has it, and there is none; \
                     give the log one first: danube ctl cluster storage object-store, or shared-fs",
                ));
            }
        }
        catalog.write_buffer.clone_from(&self.buffer);
        if self.buffer.is_none() {
            catalog.promise_less(Persistence::WalBuffered, Persistence::WalShipped);
        }
        Ok(Outcome::StorageConfigured)
    }
}

impl Catalog {
    /// What a storage mode promises here that promises `plain` without a write buffer.
    pub fn of_storage_mode(&self, plain: Persistence) -> Persistence {
        match plain {
            Persistence::WalShipped if self.write_buffer.is_some() => Persistence::WalBuffered,
            level => level,
        }
    }

    /// Has topics that promise `from` promise `to`.
    fn promise_less(&mut self, from: Persistence, to: Persistence) {
        let such = self.topics().filter(|(_, topic)| topic.persistence() == from);
        let names: Vec<TopicName> = such.map(|(name, _)| name.clone()).collect();
        for name in names {
            self.topic_mut(&name).expect("the catalog listed it").set_persistence(to);
        }
    }
}
