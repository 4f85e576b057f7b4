//! An LRU cache of parsed schema versions, bounded by [`ENTRIES_MAX`] and [`DEFINITIONS_LEN_MAX`].
//! Parsing happens outside the lock.

use crate::references::PinnedReferences;
use danube_catalog::{Catalog, Subject};
use danube_core::{Fault, SchemaId};
use danube_schema::Schema;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of parsed schemas in the cache.
const ENTRIES_MAX: usize = 2_048;
/// Maximum total size of the cached schemas' definitions, in bytes. Parsed schemas take several
/// times as much.
const DEFINITIONS_LEN_MAX: usize = 32 << 20;

/// A thread-safe LRU cache of parsed schemas, keyed by schema id and version.
#[derive(Default)]
pub(crate) struct SchemaCache {
    lru: Mutex<SchemaLru>,
}

#[derive(Default)]
struct SchemaLru {
    entries: HashMap<(SchemaId, u32), Entry>,
    definitions_len: usize,
    access_count: u64,
}

struct Entry {
    schema: Arc<Schema>,
    len: usize,
    last_access: u64,
}

impl SchemaCache {
    /// Returns the parsed schema of a version of `subject`, parsing it on a cache miss.
    ///
    /// # Errors
    /// `NotFound` if the version does not exist; `Internal` if its stored definition no longer
    /// parses.
    pub(crate) fn get(
        &self,
        catalog: &Catalog,
        name: &str,
        subject: &Subject,
        version: u32,
    ) -> Result<Arc<Schema>, Fault> {
        let key = (subject.id, version);
        if let Some(schema) = self.lru.lock().take(key) {
            return Ok(schema);
        }
        let stored = subject.versions.get(&version).ok_or_else(|| {
            Fault::not_found(format!("schema subject `{name}` has no version `{version}`"))
        })?;
        let references = PinnedReferences { catalog, version: stored };
        let parsed =
            Schema::parse_stored(stored.schema_type, stored.definition.as_bytes(), &references);
        let schema = Arc::new(parsed.map_err(|error| {
            Fault::internal(format!("version {version} of schema subject `{name}`: {error}"))
        })?);
        self.lru.lock().put(key, Arc::clone(&schema), stored.definition.len());
        Ok(schema)
    }

    /// Caches a newly registered schema; `len` is the size of its definition in bytes.
    pub(crate) fn put(&self, id: SchemaId, version: u32, schema: Arc<Schema>, len: usize) {
        self.lru.lock().put((id, version), schema, len);
    }
}

impl SchemaLru {
    fn take(&mut self, key: (SchemaId, u32)) -> Option<Arc<Schema>> {
        self.access_count += 1;
        let now = self.access_count;
        self.entries.get_mut(&key).map(|entry| {
            entry.last_access = now;
            Arc::clone(&entry.schema)
        })
    }

    fn put(&mut self, key: (SchemaId, u32), schema: Arc<Schema>, len: usize) {
        self.access_count += 1;
        let entry = Entry { schema, len, last_access: self.access_count };
        self.definitions_len += len;
        if let Some(before) = self.entries.insert(key, entry) {
            self.definitions_len -= before.len;
        }
        while self.entries.len() > ENTRIES_MAX || self.definitions_len > DEFINITIONS_LEN_MAX {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.last_access);
            let Some(key) = oldest.map(|(key, _)| *key) else { break };
            if let Some(evicted) = self.entries.remove(&key) {
                self.definitions_len -= evicted.len;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_schema::{NoReferences, SchemaType};

    #[test]
    fn the_least_recently_used_schema_is_evicted() {
        let schema =
            Arc::new(Schema::parse(SchemaType::Bytes, b"", &NoReferences).expect("a plain type"));
        let mut lru = SchemaLru::default();
        let key = |version| (SchemaId(1), version);
        for version in 1..=4 {
            lru.put(key(version), Arc::clone(&schema), DEFINITIONS_LEN_MAX / 4);
        }
        assert!(lru.take(key(1)).is_some());
        lru.put(key(5), Arc::clone(&schema), 1);
        assert!(lru.take(key(2)).is_none() && lru.take(key(1)).is_some());
        lru.put(key(5), Arc::clone(&schema), 2);
        assert_eq!(lru.definitions_len, 3 * (DEFINITIONS_LEN_MAX / 4) + 2);
        for version in 10..10 + 2 * ENTRIES_MAX as u32 {
            lru.put(key(version), Arc::clone(&schema), 0);
        }
        assert_eq!(lru.entries.len(), ENTRIES_MAX);
        assert!(lru.definitions_len <= 2);
    }
}
