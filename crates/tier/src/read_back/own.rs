//! Verifies this broker's newest remote checkpoint, so that garbage collection may delete what
//! that checkpoint replaces.
//!
//! Invariant: a checkpoint is deleted only after a later one has been verified. A segment that both
//! the oldest and the newest checkpoint list is therefore verified, unless the oldest is the log's
//! first. A restart needs no other record.

use super::{contents_of, object};
use crate::objects::{CHECKPOINTS, RemoteCheckpoint, decode_object, parse_checkpoint_path};
use crate::remote_store::RemoteStore;
use crate::segment_upload::upload_if_intact;
use danube_store::{LogSnapshotter, SegmentContents};
use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};

/// Reads each segment of one log back once, and replaces corrupt ones from the local disk.
pub(crate) struct SegmentVerifier {
    store: RemoteStore,
    snapshotter: Weak<LogSnapshotter>,
    /// The segments of the newest checkpoint that need no further read.
    verified: Mutex<BTreeSet<String>>,
}

impl SegmentVerifier {
    pub(crate) fn new(store: RemoteStore, snapshotter: Weak<LogSnapshotter>) -> SegmentVerifier {
        SegmentVerifier { store, snapshotter, verified: Mutex::default() }
    }

    /// Verifies the newest checkpoint and returns its name. Returns `None` and logs the reason if
    /// nothing may be deleted. Cancel safe.
    pub(crate) async fn verify_newest(&self) -> Option<Path> {
        self.try_verify_newest().await.unwrap_or_else(|error| {
            tracing::warn!(
                %error,
                "cannot verify the segments in the object store; garbage collection waits for that"
            );
            None
        })
    }

    async fn try_verify_newest(&self) -> io::Result<Option<Path>> {
        let listed = self.store.list(Some(&Path::from(CHECKPOINTS)));
        let mut names: BTreeSet<Path> =
            listed.map_ok(|object| object.location).try_collect().await?;
        names.retain(|name| parse_checkpoint_path(name).is_some());
        let (Some(oldest), Some(newest)) = (names.first(), names.last()) else { return Ok(None) };
        let checkpoint = self.read(newest).await?;
        self.trust_segments_of(oldest).await?;
        let listed: BTreeSet<&String> = checkpoint.files.values().collect();
        self.verified.lock().retain(|object| listed.contains(object));
        let contents = contents_of(&checkpoint)?;
        // An adopted segment replaces nothing in this log. Its former owner has it verified.
        let own = checkpoint.files.iter().filter(|(file, _)| !SegmentContents::is_adopted(**file));
        for (number, object) in own {
            if self.verified.lock().contains(object) {
                continue;
            }
            if let Some(damage) = self.verify(&Path::from(&**object), *number, &contents).await? {
                tracing::error!(
                    damage,
                    "the log is damaged, so garbage collection keeps its older objects in the \
                     object store; repair the log with danube doctor, or delete the damaged topic"
                );
                return Ok(None);
            }
            self.verified.lock().insert(object.clone());
        }
        Ok(Some(newest.clone()))
    }

    async fn read(&self, at: &Path) -> io::Result<RemoteCheckpoint> {
        let bytes = self.store.get(at).await?.bytes().await?;
        let checkpoint =
            decode_object(&bytes).and_then(|(_, body)| RemoteCheckpoint::decode(&body));
        checkpoint.ok_or_else(|| {
            io::Error::new(ErrorKind::InvalidData, format!("checkpoint `{at}` is damaged"))
        })
    }

    /// Records the segments that earlier runs have verified, as the `oldest` checkpoint shows.
    async fn trust_segments_of(&self, oldest: &Path) -> io::Result<()> {
        let checkpoint = match self.read(oldest).await {
            Ok(checkpoint) => checkpoint,
            // A damaged checkpoint must not stop its own deletion.
            Err(error) if error.kind() == ErrorKind::InvalidData => return Ok(()),
            Err(error) => return Err(error),
        };
        let is_first = checkpoint.from <= 1
            && parse_checkpoint_path(oldest).is_some_and(|(generation, _)| generation == 1);
        if !is_first {
            self.verified.lock().extend(checkpoint.files.into_values());
        }
        Ok(())
    }

    /// Describes the damage of a segment that another upload has not repaired.
    async fn verify(
        &self,
        at: &Path,
        number: u64,
        contents: &Arc<SegmentContents>,
    ) -> io::Result<Option<String>> {
        // The segment may lack messages that were found damaged before it was sealed.
        if let Some(damage) = contents.known_damage(|_| true) {
            return Ok(Some(damage));
        }
        let damage = object::find_damage(&self.store, at, number, contents).await?;
        if damage.is_some() && upload_if_intact(&self.store, at, &self.snapshotter).await? {
            return object::find_damage(&self.store, at, number, contents).await;
        }
        Ok(damage)
    }
}
