//! Summarizes the content of a remote storage location, mostly from object names and sizes.

use crate::objects::{
    CHECKPOINTS, DATA, HEADER_BYTES, LOGS, decode_object, log_object_path, parse_checkpoint_path,
};
use crate::owner::ClaimBody;
use crate::remote_store::RemoteStore;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use std::collections::BTreeMap;

/// Summary of the log generations, segments and checkpoints at a storage location.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StorageInventory {
    /// Log generations, oldest first.
    pub generations: Vec<GenerationSummary>,
    /// Number and total size of the uploaded segments.
    pub files: ObjectTotals,
    /// Number and total size of the remote checkpoints.
    pub checkpoints: ObjectTotals,
    /// Upload time of the newest remote checkpoint in Unix milliseconds. `None` if the log cannot
    /// be restored.
    pub restorable_since: Option<u64>,
}

/// Summary of one log generation in remote storage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GenerationSummary {
    pub generation: u64,
    /// Host name of the broker that began the generation.
    pub host: String,
    /// Start time of the generation in Unix milliseconds.
    pub begun_at: u64,
    /// Number and total size of the generation's remaining objects.
    pub objects: ObjectTotals,
    /// Whether the generation is fenced, so that no more objects can be appended.
    pub is_fenced: bool,
}

/// A count of objects and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObjectTotals {
    pub count: u64,
    pub bytes: u64,
}

impl ObjectTotals {
    fn add(&mut self, object: &ObjectMeta) {
        self.count += 1;
        self.bytes += object.size;
    }
}

/// Lists the object store and summarizes its content. Downloads only the ownership claim of each
/// generation.
///
/// # Errors
/// Returns the first object store error.
pub async fn take_inventory(store: &RemoteStore) -> Result<StorageInventory, Error> {
    let list = |prefix: &str| store.list(Some(&Path::from(prefix)));
    let mut inventory = StorageInventory::default();
    let mut logs: BTreeMap<u64, GenerationSummary> = BTreeMap::new();
    let mut objects = list(LOGS);
    while let Some(object) = objects.try_next().await? {
        let log = object.location.parts().nth(1).and_then(|part| part.as_ref().parse().ok());
        let Some(log) = log else { continue };
        let summary = logs.entry(log).or_insert_with(|| GenerationSummary {
            generation: log,
            ..GenerationSummary::default()
        });
        summary.objects.add(&object);
        summary.is_fenced |= object.size == HEADER_BYTES as u64;
    }
    for (log, summary) in &mut logs {
        let Ok(claim) = store.get(&log_object_path(*log, 0)).await else { continue };
        let owner =
            decode_object(&claim.bytes().await?).and_then(|(_, body)| ClaimBody::read(&body));
        (summary.host, summary.begun_at) =
            owner.map_or_else(Default::default, |owner| (owner.host, owner.at));
    }
    inventory.generations = logs.into_values().collect();
    let mut listed = list(CHECKPOINTS);
    while let Some(checkpoint) = listed.try_next().await? {
        if parse_checkpoint_path(&checkpoint.location).is_some() {
            inventory.checkpoints.add(&checkpoint);
            let at = checkpoint.last_modified.timestamp_millis().try_into().unwrap_or(0);
            inventory.restorable_since = inventory.restorable_since.max(Some(at));
        }
    }
    let mut files = list(DATA);
    while let Some(file) = files.try_next().await? {
        inventory.files.add(&file);
    }
    Ok(inventory)
}
