//! Where a broker's log is uploaded: to remote storage, or to replicas on other brokers.

use super::location::log_location;
use danube_catalog::{Catalog, Storage};
use danube_core::NodeId;
use danube_meta::Meta;
use danube_replica::Replicas;
use danube_tier::{ProtectedTopics, RemoteStore, StorageLocationError};
use std::sync::Arc;

/// The place of one broker's remote log. An upload starts over when this value changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Storage(Storage),
    /// The broker's replica group in this epoch, or `None` while that group is being formed.
    Replicas(Option<u64>),
}

impl Destination {
    /// Returns the destination of the log of `owner`, or `None` if that log has no other copy.
    pub fn of(view: &Catalog, owner: NodeId) -> Option<Destination> {
        let formed = view.replica_set(owner).filter(|set| set.founder.is_none());
        match view.storage() {
            Some(storage) => Some(Destination::Storage(storage.clone())),
            None => view.replicates().then_some(Destination::Replicas(formed.map(|set| set.epoch))),
        }
    }

    /// Returns the URL of the log of `owner`, for messages and for its ownership file.
    ///
    /// # Errors
    /// Fails if the storage settings do not describe a valid location.
    pub fn url(&self, owner: NodeId) -> Result<String, StorageLocationError> {
        match self {
            Destination::Storage(storage) => Ok(log_location(storage, owner)?.to_string()),
            Destination::Replicas(_) => Ok(format!("replicas://broker-{owner}")),
        }
    }

    /// Opens the log of `owner`, without sending a request. `replicas` is `None` on a standalone
    /// broker.
    ///
    /// # Errors
    /// Fails if the storage cannot be opened, or the replica group is not formed.
    pub fn open(
        &self,
        owner: NodeId,
        replicas: Option<&Replicas>,
    ) -> Result<RemoteStore, StorageLocationError> {
        match (self, replicas) {
            (Destination::Storage(storage), _) => log_location(storage, owner)?.open(),
            (Destination::Replicas(Some(epoch)), Some(replicas)) => {
                Ok(replicas.store(owner, *epoch))
            }
            (Destination::Replicas(_), _) => Err(StorageLocationError::Invalid(format!(
                "the replicas of broker {owner} have not formed a group yet"
            ))),
        }
    }

    /// Removes the storage's secrets from an error text.
    pub fn redact(&self, text: &str) -> String {
        match self {
            Destination::Storage(storage) => storage.redact(text),
            Destination::Replicas(_) => text.to_owned(),
        }
    }
}

/// Selects the topics whose persistence level depends on the remote log.
pub fn protected_topics(meta: Meta) -> ProtectedTopics {
    Arc::new(move |id| {
        meta.view()
            .topic_by_id(id)
            .is_some_and(|(_, topic)| topic.persistence().needs_object_store())
    })
}
