//! Summarizes the content of a remote storage location, mostly from object names and sizes.

use crate::objects::{DATA, HEAD, LOGS, STATES, entry, open, state_of};
use crate::owner::Who;
use crate::place::Store;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use std::collections::BTreeMap;

/// Summary of the log generations, segments and checkpoints at a storage location.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Log generations, oldest first.
    pub logs: Vec<LogNote>,
    /// Number and total size of the uploaded segments.
    pub files: Sum,
    /// Number and total size of the remote checkpoints.
    pub states: Sum,
    /// Upload time of the newest remote checkpoint in Unix milliseconds. `None` if the log cannot
    /// be restored.
    pub restorable_since: Option<u64>,
}

/// Summary of one log generation in remote storage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogNote {
    pub log: u64,
    /// Host name of the broker that began the generation.
    pub host: String,
    /// Start time of the generation in Unix milliseconds.
    pub begun_at: u64,
    /// Number and total size of the generation's remaining objects.
    pub objects: Sum,
    /// Whether the generation is fenced, so that no more objects can be appended.
    pub is_ended: bool,
}

/// A count of objects and their total size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sum {
    pub count: u64,
    pub bytes: u64,
}

impl Sum {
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
pub async fn survey(store: &Store) -> Result<Survey, Error> {
    let list = |prefix: &str| store.list(Some(&Path::from(prefix)));
    let mut found = Survey::default();
    let mut logs: BTreeMap<u64, LogNote> = BTreeMap::new();
    let mut objects = list(LOGS);
    while let Some(object) = objects.try_next().await? {
        let log = object.location.parts().nth(1).and_then(|part| part.as_ref().parse().ok());
        let Some(log) = log else { continue };
        let note = logs.entry(log).or_insert_with(|| LogNote { log, ..LogNote::default() });
        note.objects.add(&object);
        note.is_ended |= object.size == HEAD as u64;
    }
    for (log, note) in &mut logs {
        let Ok(claim) = store.get(&entry(*log, 0)).await else { continue };
        let who = open(&claim.bytes().await?).and_then(|(_, body)| Who::read(&body));
        (note.host, note.begun_at) = who.map_or_else(Default::default, |who| (who.host, who.at));
    }
    found.logs = logs.into_values().collect();
    let mut states = list(STATES);
    while let Some(state) = states.try_next().await? {
        if state_of(&state.location).is_some() {
            found.states.add(&state);
            let at = state.last_modified.timestamp_millis().try_into().unwrap_or(0);
            found.restorable_since = found.restorable_since.max(Some(at));
        }
    }
    let mut files = list(DATA);
    while let Some(file) = files.try_next().await? {
        found.files.add(&file);
    }
    Ok(found)
}
