//! Checks periodically that remote storage still has everything that a restore of this broker's log
//! needs, and schedules the repair of what is lost.
//!
//! A lost checkpoint or segment is repaired by a new checkpoint. A lost log object is repaired by a
//! new generation, which uploads the unsealed journal again.
//!
//! Invariant: damage is reported from the pass that finds it until a pass finds none.

mod needed;
mod pass;

use crate::location::RemoteBackend;
use crate::monitored::RemoteStoreHealth;
use crate::remote_checkpoint::UploadedCheckpoint;
use crate::remote_store::RemoteStore;
use needed::{NeededObjects, Repair};
use object_store::path::Path;
use pass::{Pass, PassOutcome};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Time between two passes over a shared directory.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two passes over a bucket, where each request is billed.
const BUCKET_INTERVAL: Duration = Duration::from_mins(1);
/// After a failed scrub pass, the interval until the next one is divided by this factor.
const RETRY_SPEEDUP: u32 = 6;

/// Why the uploader must end its generation.
pub(crate) enum ScrubStop {
    /// Objects are lost, and another broker has taken the log over.
    Fenced,
    /// Only a new generation can repair this damage.
    Lost(String),
}

enum CheckpointRepair {
    Idle,
    /// The next checkpoint must upload these segments again.
    Due(Vec<Path>),
    Uploading,
}

/// Tracks the objects of one generation, and runs one pass over them at a time.
pub(crate) struct Scrubber {
    store: RemoteStore,
    health: Arc<RemoteStoreHealth>,
    is_directory: bool,
    interval: Duration,
    needed: NeededObjects,
    running: JoinSet<PassOutcome>,
    /// The end of the last pass, or the start of the generation.
    last_pass: Instant,
    has_last_pass_failed: bool,
    /// Whether the next pass follows a repair, and so starts at once.
    is_verifying: bool,
    repair: CheckpointRepair,
}

impl Scrubber {
    /// Creates the scrubber of `generation`. `interval` replaces the default time between passes.
    pub(crate) fn new(
        store: RemoteStore,
        generation: u64,
        backend: RemoteBackend,
        health: Arc<RemoteStoreHealth>,
        interval: Option<Duration>,
    ) -> Scrubber {
        let is_directory = backend == RemoteBackend::Filesystem;
        let default_interval = if is_directory { DIRECTORY_INTERVAL } else { BUCKET_INTERVAL };
        Scrubber {
            store,
            is_directory,
            interval: interval.unwrap_or(default_interval),
            needed: NeededObjects::new(generation),
            running: JoinSet::new(),
            last_pass: Instant::now(),
            has_last_pass_failed: false,
            is_verifying: health.damage().is_some(),
            repair: CheckpointRepair::Idle,
            health,
        }
    }

    /// Records the next committed log object.
    pub(crate) fn add_log_object(&mut self, number: u64, len: u64) {
        self.needed.add_log_object(number, len);
    }

    pub(crate) fn needs_checkpoint(&self) -> bool {
        matches!(self.repair, CheckpointRepair::Due(_))
    }

    /// Returns the segments that the checkpoint which starts now must upload again.
    pub(crate) fn begin_checkpoint(&mut self) -> Vec<Path> {
        let CheckpointRepair::Due(segments) = &mut self.repair else { return Vec::new() };
        let segments = std::mem::take(segments);
        self.repair = CheckpointRepair::Uploading;
        segments
    }

    pub(crate) fn finish_checkpoint(&mut self, checkpoint: &UploadedCheckpoint) {
        if matches!(self.repair, CheckpointRepair::Uploading) {
            self.repair = CheckpointRepair::Idle;
            self.is_verifying = true;
        }
        self.is_verifying |= checkpoint.lost != self.needed.irreplaceable;
        self.needed.set_checkpoint(checkpoint);
    }

    /// Starts a pass if one is due. `packs` has the size of each pack that was uploaded.
    pub(crate) fn start_if_due(&mut self, packs: &BTreeMap<Path, u64>) {
        let is_idle = self.running.is_empty() && matches!(self.repair, CheckpointRepair::Idle);
        let interval = self.interval / if self.has_last_pass_failed { RETRY_SPEEDUP } else { 1 };
        if is_idle && (self.is_verifying || self.last_pass.elapsed() >= interval) {
            let pass = Pass {
                store: self.store.clone(),
                is_directory: self.is_directory,
                needed: self.needed.clone(),
                packs: packs.clone(),
            };
            self.running.spawn(pass.run());
        }
    }

    /// Waits for the running pass, and reports what it found. Never returns while none is running.
    /// Cancel safe.
    pub(crate) async fn finish_pass(&mut self) -> Result<(), ScrubStop> {
        let Some(outcome) = self.running.join_next().await else {
            return std::future::pending().await;
        };
        self.last_pass = Instant::now();
        let was_verifying = std::mem::take(&mut self.is_verifying);
        let outcome = outcome.expect("a scrub pass does not panic");
        self.has_last_pass_failed = matches!(outcome, PassOutcome::Failed(_));
        let losses = match outcome {
            PassOutcome::Checked(losses) => losses,
            PassOutcome::Fenced => return Err(ScrubStop::Fenced),
            PassOutcome::Failed(why) => {
                tracing::warn!(why, "failed to check the log in remote storage; retrying later");
                return Ok(());
            }
        };
        let finding = self.needed.assess(losses);
        let damage = finding.as_ref().map(|finding| finding.text.clone());
        if self.health.replace_damage(damage.clone()) != damage {
            match damage {
                Some(damage) => tracing::error!(damage, "the log in remote storage is damaged"),
                None => tracing::info!("the log in remote storage is complete again"),
            }
        }
        let Some(finding) = finding else { return Ok(()) };
        match finding.repair {
            Repair::NewGeneration => return Err(ScrubStop::Lost(finding.text)),
            // A repair that did not help is repeated only after the next regular pass.
            Repair::Checkpoint(segments) if !was_verifying => {
                self.repair = CheckpointRepair::Due(segments);
            }
            Repair::Checkpoint(_) | Repair::Impossible => {}
        }
        Ok(())
    }
}
