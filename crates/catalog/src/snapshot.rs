//! Encodes the whole catalog as a JSON snapshot and decodes it again; the `danube-meta` crate
//! stores the result. Large snapshots are compressed, because topics take hundreds of bytes each
//! and are very similar.
//!
//! Invariant: decoding an encoded catalog yields an equal catalog. Invalid input yields an error,
//! never a partial catalog.

mod delta;
mod gap;
mod outline;

use super::applied::Applied;
use super::dead_letter_sources::DeadLetterSources;
use super::deleted_queues::DeletedQueues;
use super::footprint::Footprints;
use super::groups::Groups;
use super::log_end::ContentToken;
use super::namespace::limits_before_level_4;
use super::owner_index::OwnerIndex;
use super::pattern_records::PatternRecords;
use super::pause::Pauses;
use super::recent_deletions::RecentDeletions;
use super::replication::Replication;
use super::retained_limits::RetainedLimits;
use super::subject_uses::SubjectUses;
use super::topic_table::TopicTable;
use super::{
    BackupState, Broker, Catalog, LoadManager, Map, Namespace, Storage, Subject, Template, Wal,
    WriteBuffer,
};
use crate::level::{LEVEL, too_new};
use crate::limits::Limits;
use crate::security::Security;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use danube_core::fault::Fault;
use danube_core::ids::{Incarnation, NodeId, SchemaId, TopicId};
use danube_core::name::{NamespaceName, TopicName};
use danube_core::pattern::TopicPattern;
use danube_core::schema::SubjectName;
use lz4_flex::frame::{FrameDecoder, FrameEncoder};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{Read, Write};

/// Snapshots are compressed from this format level on, if they have at least `PACKED_TOPICS`
/// topics.
const PACKED_LEVEL: u32 = 15;
const PACKED_TOPICS: usize = 1_000;

/// The serialized form of the catalog, described in `docs/formats/catalog.md`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Snapshot {
    level: u32,
    next_topic: TopicId,
    incarnation: Incarnation,
    namespaces: Map<NamespaceName, Namespace>,
    partitioned: Map<TopicName, u32>,
    topics: TopicTable,
    // Fields of later format levels are omitted while unused, so that older versions can read the
    // snapshot. Format level 3:
    #[serde(default = "first_schema", skip_serializing_if = "is_first_schema")]
    next_schema: SchemaId,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    subjects: Map<SubjectName, Subject>,
    #[serde(default, skip_serializing_if = "is_zero")]
    schema_changes: u64,
    // Format levels 4 and 5:
    #[serde(default, skip_serializing_if = "Applied::is_empty")]
    applied: Applied,
    #[serde(default = "no_start", skip_serializing_if = "is_no_start")]
    log_opened: Incarnation,
    #[serde(default, skip_serializing_if = "is_zero")]
    logs_lost: u64,
    // Format level 6:
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    templates: Map<TopicPattern, Template>,
    // Format level 8:
    #[serde(default, skip_serializing_if = "Security::is_empty")]
    security: Security,
    // Format level 9:
    #[serde(default, skip_serializing_if = "Option::is_none")]
    storage: Option<Storage>,
    // Format level 10:
    #[serde(default, skip_serializing_if = "Option::is_none")]
    write_buffer: Option<WriteBuffer>,
    // Format level 11:
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    brokers: Map<NodeId, Broker>,
    // Format level 12:
    #[serde(default, skip_serializing_if = "LoadManager::is_default")]
    load_manager: LoadManager,
    #[serde(default, skip_serializing_if = "Wal::is_default")]
    wal: Wal,
    // Format level 16:
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    retained_limits: RetainedLimits,
    // Format level 17:
    #[serde(default, skip_serializing_if = "Replication::is_default")]
    replication: Replication,
    // Fields added in format level 20:
    #[serde(default, skip_serializing_if = "DeletedQueues::is_empty")]
    deleted_queues: DeletedQueues,
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pauses: Pauses,
    #[serde(default, skip_serializing_if = "BackupState::is_default")]
    backups: BackupState,
    // Format level 22:
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pattern_records: PatternRecords,
    // Format level 23:
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log_id: Option<u64>,
}

/// Returns a copy of `namespaces` in which every namespace's limits are replaced by `policies`.
fn with_policies(
    namespaces: &Map<NamespaceName, Namespace>,
    policies: &Limits,
) -> Map<NamespaceName, Namespace> {
    let with =
        |namespace: &Namespace| Namespace { policies: policies.clone(), ..namespace.clone() };
    namespaces.iter().map(|(name, namespace)| (name.clone(), with(namespace))).collect()
}

fn first_schema() -> SchemaId {
    SchemaId(1)
}

fn is_first_schema(id: &SchemaId) -> bool {
    *id == first_schema()
}

fn no_start() -> Incarnation {
    Incarnation(0)
}

fn is_no_start(start: &Incarnation) -> bool {
    *start == no_start()
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The part of a snapshot that is decoded first, so that every version can read the format level.
/// `packed` holds the compressed snapshot in Base64.
#[derive(Serialize, Deserialize)]
struct SnapshotHeader {
    level: u32,
    packed: Option<String>,
}

/// A writer that counts the bytes that it passes on.
struct Counted<W> {
    inner: W,
    len: usize,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.inner.write(bytes).inspect(|written| self.len += written)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.inner.flush()
    }
}

/// Returns the JSON of `value` as one LZ4 frame in Base64, and the size of that JSON.
fn compress(value: &impl Serialize) -> Result<(String, usize), std::io::Error> {
    // Buffer the encoder, because the JSON serializer mostly writes a few bytes at a time.
    let mut buffered =
        std::io::BufWriter::new(Counted { inner: FrameEncoder::new(Vec::new()), len: 0 });
    serde_json::to_writer(&mut buffered, value)?;
    let Counted { mut inner, len } = buffered.into_inner()?;
    // Otherwise a short frame gets its content's size in the header, unlike in earlier releases.
    inner.flush()?;
    Ok((BASE64_STANDARD.encode(inner.finish()?), len))
}

fn pack(snapshot: &Snapshot) -> Result<(Vec<u8>, usize), std::io::Error> {
    let (packed, len) = compress(snapshot)?;
    Ok((serde_json::to_vec(&SnapshotHeader { level: snapshot.level, packed: Some(packed) })?, len))
}

fn unpack(packed: &str) -> Result<Vec<u8>, String> {
    let frame = BASE64_STANDARD.decode(packed).map_err(|e| e.to_string())?;
    let mut json = Vec::new();
    FrameDecoder::new(&*frame).read_to_end(&mut json).map_err(|e| e.to_string())?;
    Ok(json)
}

impl Catalog {
    /// Encodes the whole catalog as a JSON snapshot, compressed if it is large.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with_len().0
    }

    /// Like [`Catalog::encode`], and also returns the snapshot's size before compression.
    pub fn encode_with_len(&self) -> (Vec<u8>, usize) {
        let snapshot = self.snapshot_with(self.topics.clone());
        if self.level >= PACKED_LEVEL && self.topics.size() >= PACKED_TOPICS {
            return pack(&snapshot).expect("plain data is written to memory");
        }
        let json = serde_json::to_vec(&snapshot).expect("plain data with text keys is JSON");
        let len = json.len();
        (json, len)
    }

    fn snapshot_with(&self, topics: TopicTable) -> Snapshot {
        Snapshot {
            level: self.level,
            next_topic: self.next_topic,
            incarnation: self.incarnation,
            // Below format level 4 limits cannot be set, but older versions expect a number for
            // each.
            namespaces: match self.level {
                0..4 => with_policies(&self.namespaces, &limits_before_level_4()),
                _ => self.namespaces.clone(),
            },
            partitioned: self.partitioned.clone(),
            topics,
            next_schema: self.next_schema,
            subjects: self.subjects.clone(),
            schema_changes: self.schema_changes,
            applied: self.applied.clone(),
            log_opened: self.log_opened,
            log_id: self.log_id,
            logs_lost: self.logs_lost,
            templates: self.templates.clone(),
            pauses: self.pauses.clone(),
            pattern_records: self.pattern_records.clone(),
            security: self.security.clone(),
            storage: self.storage.clone(),
            write_buffer: self.write_buffer.clone(),
            brokers: self.brokers.clone(),
            load_manager: self.load_manager().clone(),
            wal: self.wal,
            deleted_queues: self.deleted_queues.clone(),
            replication: Replication::clone(&self.replication),
            backups: self.backups().clone(),
            retained_limits: self.retained_limits.clone(),
        }
    }

    /// Decodes a snapshot written by [`Catalog::encode`], and the deltas that follow it. If some
    /// deltas may have been lost, [`Catalog::split_at_gap`] tells whether changes are missing.
    ///
    /// # Errors
    /// [`Unsupported`](crate::FaultKind::Unsupported), naming the required format level, if a later
    /// version wrote the snapshot; [`Internal`](crate::FaultKind::Internal) if it is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<Catalog, Fault> {
        Ok(Catalog::decode_with_len(bytes)?.0)
    }

    /// Like [`Catalog::decode`], and also returns the snapshot's size before compression.
    ///
    /// # Errors
    /// As [`Catalog::decode`].
    pub fn decode_with_len(bytes: &[u8]) -> Result<(Catalog, usize), Fault> {
        let damaged = |why: String| Fault::internal(format!("catalog snapshot is damaged: {why}"));
        let mut records = bytes.split(|byte| *byte == delta::SEPARATOR);
        let bytes = records.next().unwrap_or_default();
        // Check the level first: the rest of a later version's snapshot may be unreadable.
        let SnapshotHeader { level, packed } =
            serde_json::from_slice(bytes).map_err(|e| damaged(e.to_string()))?;
        if level > LEVEL {
            return Err(too_new("snapshot", level));
        }
        let unpacked = packed.as_deref().map(unpack).transpose().map_err(damaged)?;
        let bytes = unpacked.as_deref().unwrap_or(bytes);
        let read: Snapshot = serde_json::from_slice(bytes).map_err(|e| damaged(e.to_string()))?;
        let read = delta::apply_records(read, records).map_err(damaged)?;
        let mut owned = BTreeMap::new();
        for (name, topic) in read.topics.iter() {
            if topic.id >= read.next_topic {
                return Err(damaged(format!(
                    "topic `{name}` has id {}, which was never assigned",
                    topic.id
                )));
            }
            *owned.entry(topic.owner).or_insert(0_u64) += 1;
        }
        let mut schema_names = Map::new_sync();
        let mut definitions_len = 0_u64;
        for (name, subject) in read.subjects.iter() {
            if subject.id >= read.next_schema {
                return Err(damaged(format!(
                    "subject `{name}` has id {}, which was never assigned",
                    subject.id
                )));
            }
            if let Some(other) = schema_names.get(&subject.id) {
                let id = subject.id;
                return Err(damaged(format!("subjects `{other}` and `{name}` share id {id}")));
            }
            if subject.versions.keys().any(|version| *version >= subject.next_version) {
                return Err(damaged(format!(
                    "subject `{name}` has a version number that was never assigned"
                )));
            }
            schema_names.insert_mut(subject.id, name.clone());
            let lens = subject.versions.values().map(|version| version.definition.len() as u64);
            definitions_len = definitions_len.saturating_add(lens.sum());
        }
        let mut catalog = Catalog {
            groups: Groups::build(&read.topics),
            owner_index: OwnerIndex::default(),
            subject_uses: SubjectUses::build(read.topics.iter(), read.subjects.iter()),
            dead_letter_sources: DeadLetterSources::build(&read.topics, &read.templates),
            footprints: Footprints::build(&read.topics, &read.subjects),
            level: read.level,
            next_topic: read.next_topic,
            incarnation: read.incarnation,
            namespaces: match read.level {
                0..4 => with_policies(&read.namespaces, &Limits::default()),
                _ => read.namespaces,
            },
            partitioned: read.partitioned,
            topics: read.topics,
            next_schema: read.next_schema,
            subjects: read.subjects,
            schema_names,
            definitions_len,
            schema_changes: read.schema_changes,
            applied: read.applied,
            log_opened: read.log_opened,
            log_id: read.log_id,
            logs_lost: read.logs_lost,
            recent_deletions: RecentDeletions::default(),
            content: ContentToken::default(),
            templates: read.templates,
            pauses: read.pauses,
            pattern_records: read.pattern_records,
            security: read.security,
            storage: read.storage,
            write_buffer: read.write_buffer,
            brokers: read.brokers,
            load_manager: read.load_manager.into(),
            wal: read.wal,
            deleted_queues: read.deleted_queues,
            replication: read.replication.into(),
            backups: read.backups.into(),
            retained_limits: read.retained_limits,
            owned: owned.into_iter().collect(),
        };
        catalog.owner_index = OwnerIndex::build(&catalog);
        Ok((catalog, bytes.len()))
    }
}
