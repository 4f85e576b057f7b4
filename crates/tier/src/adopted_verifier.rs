//! Verifies the segments that another broker has adopted, in place of that broker.

use crate::read_back::{contents_of, object};
use crate::remote_checkpoint::newest_checkpoint;
use crate::remote_store::RemoteStore;
use danube_core::TopicId;
use danube_store::SegmentContents;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a corrupt segment is not read again. An operator may have replaced its object by then.
const REREAD_INTERVAL: Duration = Duration::from_mins(1);

enum Verdict {
    Intact,
    Corrupt { damage: String, found_at: Instant },
}

/// Verifies the adopted segments in one broker's remote log, and reads each intact one only once.
#[derive(Default)]
pub struct AdoptedSegmentVerifier {
    /// The segments of that log's newest checkpoint that have been read.
    verdicts: BTreeMap<String, Verdict>,
}

impl AdoptedSegmentVerifier {
    /// Reads the adopted segments of `topics` from the remote log `log`, and describes the damage
    /// of each topic that has any. The log's broker must own the topics.
    ///
    /// # Errors
    /// Fails if the log has no checkpoint, or if an object is missing or cannot be read.
    pub async fn find_damage(
        &mut self,
        log: &RemoteStore,
        topics: &[TopicId],
    ) -> io::Result<BTreeMap<TopicId, String>> {
        let Some((.., checkpoint)) = newest_checkpoint(log).await? else {
            return Err(io::Error::other("the remote log has no checkpoint"));
        };
        let listed: BTreeSet<&String> = checkpoint.files.values().collect();
        self.verdicts.retain(|object, verdict| match verdict {
            Verdict::Intact => listed.contains(object),
            Verdict::Corrupt { found_at, .. } => found_at.elapsed() < REREAD_INTERVAL,
        });
        let contents = contents_of(&checkpoint)?;
        let mut damaged = BTreeMap::new();
        for topic in topics {
            let mut damage = contents.known_damage(|id| id == *topic);
            for number in contents.adopted_segments(*topic) {
                if damage.is_none() {
                    let object = checkpoint.files.get(&number).ok_or(io::ErrorKind::InvalidData)?;
                    damage = self.verify(log, object, number, &contents).await?;
                }
            }
            damaged.extend(damage.map(|damage| (*topic, damage)));
        }
        Ok(damaged)
    }

    async fn verify(
        &mut self,
        log: &RemoteStore,
        object: &str,
        number: u64,
        contents: &Arc<SegmentContents>,
    ) -> io::Result<Option<String>> {
        if !self.verdicts.contains_key(object) {
            let damage = object::find_damage(log, &Path::from(object), number, contents).await?;
            let corrupt = |damage| Verdict::Corrupt { damage, found_at: Instant::now() };
            self.verdicts.insert(object.to_owned(), damage.map_or(Verdict::Intact, corrupt));
        }
        Ok(match &self.verdicts[object] {
            Verdict::Intact => None,
            Verdict::Corrupt { damage, .. } => Some(damage.clone()),
        })
    }
}
