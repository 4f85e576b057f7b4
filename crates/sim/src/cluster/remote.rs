//! The contents of an object store, and what a reader finds in them.

use super::disk::Frame;
use danube_catalog::Catalog;
use danube_core::upload::{CreateOutcome, ObjectContent, WriteId};
use danube_core::{Incarnation, NodeId};
use danube_protocol::claim::Claim;
use danube_protocol::startup::RemoteEnd;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;

#[derive(Debug, Default)]
pub(super) struct Store {
    /// The clusters' claims. The last one applies.
    pub claims: Vec<StoredClaim>,
    pub logs: BTreeMap<NodeId, RemoteLog>,
}

#[derive(Debug, Clone)]
pub(super) struct StoredClaim {
    /// Counted from 1.
    pub number: usize,
    pub cluster: String,
    pub is_superseding: bool,
}

impl StoredClaim {
    pub fn as_claim(&self) -> Claim<'_> {
        Claim { cluster: &self.cluster, is_superseding: self.is_superseding }
    }
}

/// One broker's log.
#[derive(Debug, Default)]
pub(super) struct RemoteLog {
    /// By generation and number. Object 0 is the generation's claim.
    pub objects: BTreeMap<(u64, u64), Object>,
    /// The checkpoint that each generation of the log has uploaded, by generation number.
    pub checkpoints: BTreeMap<u64, Checkpoint>,
    pub marker: Option<Marker>,
    /// How many restores and forced recoveries have led to the cluster that writes each generation.
    pub recoveries: BTreeMap<u64, usize>,
    /// For each log generation, the rollback that has cut it short of the end recorded in the
    /// catalog.
    pub rollbacks: BTreeMap<u64, Rollback>,
}

/// What the checker knows about a log that went back in time. No broker reads it.
#[derive(Debug)]
pub(super) struct Rollback {
    pub recorded_end: usize,
    /// The lost frames beyond the log end that the catalog records.
    pub unrecorded: Vec<Frame>,
}

/// A commit marker: the log generation is committed up to object number `objects`, which covers the
/// frames before `end`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Marker {
    pub generation: u64,
    pub objects: u64,
    pub end: u64,
}

#[derive(Debug, Clone)]
pub(super) struct Object {
    pub id: u64,
    /// The last object that was committed when this one was sent.
    pub committed_before: u64,
    pub body: Body,
}

#[derive(Debug, Clone)]
pub(super) enum Body {
    Claim,
    Fence,
    Catalog(StoredCatalog),
    Chunk { frames: Vec<Frame>, end: u64, start: Incarnation },
}

#[derive(Debug, Clone)]
pub(super) struct StoredCatalog {
    pub at: u64,
    pub catalog: Rc<Catalog>,
}

#[derive(Debug, Clone)]
pub(super) struct Checkpoint {
    pub frames: Vec<Frame>,
    pub start: Incarnation,
    pub catalog: StoredCatalog,
}

/// The result of reading a log.
#[derive(Debug, Default)]
pub(super) struct Restored {
    pub frames: Vec<Frame>,
    pub catalog: Option<StoredCatalog>,
    /// Whether an object that was part of the log is missing, or there is no log at all.
    pub is_damaged: bool,
}

impl RemoteLog {
    pub fn create(&mut self, generation: u64, number: u64, object: Object) -> CreateOutcome {
        match self.objects.entry((generation, number)) {
            Entry::Occupied(_) => CreateOutcome::Exists,
            Entry::Vacant(free) => {
                free.insert(object);
                CreateOutcome::Created
            }
        }
    }

    /// Stores `marker`, unless a later generation has stored one.
    pub fn mark(&mut self, marker: Marker) {
        self.marker =
            self.marker.filter(|found| found.generation > marker.generation).or(Some(marker));
    }

    pub fn identify(&self, generation: u64, number: u64) -> Option<ObjectContent> {
        self.objects.get(&(generation, number)).map(|object| match object.body {
            Body::Fence => ObjectContent::Fence,
            _ => ObjectContent::Batch(WriteId(object.id.into())),
        })
    }

    pub fn newest_generation(&self) -> Option<u64> {
        self.objects.keys().next_back().map(|(generation, _)| *generation)
    }

    /// Returns the last object of `generation` that is known to have been committed, and the first
    /// free number after it.
    pub fn find_end(&self, generation: u64) -> (u64, u64) {
        let objects = self.objects.range((generation, 1)..(generation + 1, 0));
        let marked = self.marker.filter(|marker| marker.generation == generation);
        let committed = objects.map(|(_, object)| object.committed_before);
        let committed = committed.chain(marked.map(|marker| marker.objects)).max().unwrap_or(0);
        let mut next = committed + 1;
        while self.objects.contains_key(&(generation, next)) {
            next += 1;
        }
        (committed, next)
    }

    /// Returns the objects after the newest checkpoint, with `None` for each lost one.
    fn tail(&self) -> Option<(&Checkpoint, impl Iterator<Item = Option<&Body>>)> {
        let (&generation, checkpoint) = self.checkpoints.last_key_value()?;
        let (committed, next) = self.find_end(generation);
        let bodies = (1..next).map(move |number| {
            let body = self.objects.get(&(generation, number)).map(|object| &object.body);
            // A fence in the place of a committed object does not end the log.
            body.filter(|body| number > committed || !matches!(body, Body::Fence))
        });
        Some((checkpoint, bodies.take_while(|body| !matches!(body, Some(Body::Fence)))))
    }

    /// Reads the log up to its end or its first lost object.
    pub fn restore(&self) -> Restored {
        let Some((checkpoint, tail)) = self.tail() else {
            return Restored { is_damaged: true, ..Restored::default() };
        };
        let mut restored = Restored {
            frames: checkpoint.frames.clone(),
            catalog: Some(checkpoint.catalog.clone()),
            is_damaged: self.lacks_checkpoint(),
        };
        for body in tail {
            match body {
                Some(Body::Chunk { frames, .. }) => restored.frames.extend(frames),
                Some(Body::Catalog(catalog)) => restored.catalog = Some(catalog.clone()),
                _ => return Restored { is_damaged: true, ..restored },
            }
        }
        restored
    }

    /// Returns the uploaded frames that a local log ending at `local_end` lacks because they were
    /// never fsynced. Only the last WAL chunk can have them, even if it was written after a fence.
    /// Returns `None` if the remote log shows that they had been fsynced.
    pub fn unsynced_frames(&self, local_end: u64) -> Option<Vec<Frame>> {
        let (&generation, checkpoint) = self.checkpoints.last_key_value()?;
        let marked_end = self.marker.map_or(0, |marker| marker.end);
        let objects =
            self.objects.range((generation, 1)..(generation, self.find_end(generation).1));
        let (frames, end) = objects.rev().find_map(|(_, object)| match &object.body {
            Body::Chunk { frames, end, .. } => Some((frames, *end)),
            _ => None,
        })?;
        let begin = end - frames.len() as u64;
        let synced_end = begin.max(marked_end).max(checkpoint.frames.len() as u64);
        let is_continuation = (synced_end..end).contains(&local_end);
        is_continuation.then(|| frames[(local_end - begin) as usize..].to_vec())
    }

    /// Returns whether an object that a restore needs has been lost.
    pub fn has_lost_object(&self) -> bool {
        self.lacks_checkpoint()
            || self.tail().is_some_and(|(_, mut tail)| tail.any(|body| body.is_none()))
    }

    fn lacks_checkpoint(&self) -> bool {
        let newest = self.checkpoints.keys().next_back().copied();
        self.marker.is_some_and(|marker| Some(marker.generation) > newest)
    }

    /// Returns how far the log reaches, whether or not it is damaged.
    pub fn end(&self) -> Option<RemoteEnd> {
        let newest = self.checkpoints.keys().next_back().copied();
        let marked = self.marker.filter(|marker| Some(marker.generation) >= newest);
        let marked = marked.map(|marker| {
            let generation = marker.generation;
            let next = self.find_end(marker.generation).1;
            let mut objects = self.objects.range((generation, marker.objects)..(generation, next));
            let last_chunk = objects.rfind(|(_, object)| matches!(object.body, Body::Chunk { .. }));
            match last_chunk.map(|(_, object)| &object.body) {
                Some(Body::Chunk { end, start, .. }) => {
                    RemoteEnd { end: marker.end.max(*end), last_start: *start }
                }
                _ => RemoteEnd { end: marker.end, last_start: Incarnation(0) },
            }
        });
        let Some((checkpoint, tail)) = self.tail() else { return marked };
        let first = RemoteEnd { end: checkpoint.frames.len() as u64, last_start: checkpoint.start };
        let found = tail.flatten().fold(first, |reached, body| match body {
            Body::Chunk { end, start, .. } => RemoteEnd { end: *end, last_start: *start },
            _ => reached,
        });
        let marked = marked.unwrap_or(found);
        Some(RemoteEnd {
            end: found.end.max(marked.end),
            last_start: found.last_start.max(marked.last_start),
        })
    }

    /// Returns the recoveries of the generation with the newest checkpoint, if there was one.
    pub fn newest_recoveries(&self) -> Option<usize> {
        let marked = self.marker.map(|marker| marker.generation);
        let generation = marked.max(self.checkpoints.keys().next_back().copied())?;
        Some(self.recoveries.get(&generation).copied().unwrap_or(0))
    }

    /// Returns the last catalog snapshot that still exists, and whether a later one may be lost.
    pub fn newest_catalog(&self) -> (Option<StoredCatalog>, bool) {
        let Some((checkpoint, tail)) = self.tail() else { return (None, self.lacks_checkpoint()) };
        let (catalog, is_damaged) =
            tail.fold((&checkpoint.catalog, false), |newest, body| match body {
                Some(Body::Catalog(catalog)) => (catalog, false),
                Some(_) => newest,
                None => (newest.0, true),
            });
        (Some(catalog.clone()), is_damaged || self.lacks_checkpoint())
    }
}
