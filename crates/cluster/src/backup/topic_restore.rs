//! Restores one topic from a backup into a running cluster or standalone broker.
//!
//! The broker that gets the command reserves new topic ids, imports the backup's logs under them,
//! and uploads its log. One catalog change then makes them topics, which this broker owns.
//!
//! Invariant: no existing topic is altered before the restore's final catalog change. The imported
//! logs are deleted only once the catalog shows that this change can no longer be applied.

mod copy;
mod dead_letters;
mod report;

use super::{check_location, current_catalog, open};
use crate::background::{RETRY_DELAY, blocking};
use crate::client::Peers;
use crate::partitions::Partitions;
use crate::transfer::Transfers;
use danube_broker_node::CatalogClient;
use danube_broker_node::fault_points::reach;
use danube_broker_node::storage::{RemoteStorage, wait_while_uploading};
use danube_broker_telemetry::Clock;
use danube_broker_topics::{owner_down, reconcile};
use danube_catalog::change::{Command, RestoreTopics};
use danube_catalog::{Catalog, PlannedLog, RestorePlan, Storage, check_restore_clock};
use danube_core::{Fault, TopicName};
use danube_store::Store;
use danube_tier::{BackupManifest, BackupStore};
use danube_wire::peer::Empty;
use danube_wire::proto::control::RestoreTopicResponse;
use futures::future::join_all;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Maximum size of the settings, cancellations and schemas of one restore, which are one Raft
/// entry.
const RESTORED_RECORDS_LEN_MAX: usize = 16 << 20;
/// How long a restore waits for the other brokers to learn of its topics.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the restores of topics that this broker is asked for.
pub struct TopicRestorer {
    pub catalog: CatalogClient,
    pub store: Arc<Store>,
    pub storage: Arc<RemoteStorage>,
    pub transfers: Arc<Transfers>,
    pub partitions: Arc<Partitions>,
    pub peers: Arc<Peers>,
    /// The scratch directory for the journal of one of the backup's logs at a time.
    pub scratch_dir: PathBuf,
    pub stopping: CancellationToken,
    /// The lock that a restore holds until its outcome is known and its scratch files are removed.
    pub turn: Arc<Mutex<()>>,
}

pub struct RestoreRequest {
    pub location: Storage,
    /// `None` selects the newest backup.
    pub backup: Option<u64>,
    pub source: TopicName,
    pub target: TopicName,
    /// Whether topics that have stored messages may be replaced.
    pub replaces: bool,
    /// Who has requested the restore, as shown in the catalog's change history.
    pub by: String,
}

/// A topic restore in progress. It is created once the topic has been found in the backup.
struct Restore {
    restorer: Arc<TopicRestorer>,
    request: RestoreRequest,
    backups: BackupStore,
    manifest: BackupManifest,
    plan: RestorePlan,
    cancelled: CancellationToken,
}

impl TopicRestorer {
    /// Restores a topic, after any restore in progress. Dropping the future cancels it.
    ///
    /// # Errors
    /// Why nothing was restored, or `Retry` if the broker stops before the outcome is known.
    pub async fn restore(
        self: &Arc<Self>,
        request: RestoreRequest,
    ) -> Result<RestoreTopicResponse, Fault> {
        let restored = self.stopping.run_until_cancelled(self.run_command(request)).await;
        restored.unwrap_or_else(|| Err(stopping()))
    }

    /// Removes the files that a restore has left when the broker crashed.
    pub fn remove_leftovers(&self) {
        let _ = std::fs::remove_dir_all(&self.scratch_dir);
    }

    async fn remove_scratch_dir(&self) {
        let dir = self.scratch_dir.clone();
        let _ = blocking(move || std::fs::remove_dir_all(dir)).await;
    }

    async fn run_command(
        self: &Arc<Self>,
        request: RestoreRequest,
    ) -> Result<RestoreTopicResponse, Fault> {
        check_restore_clock(Clock::wall())?;
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let view = current_catalog(&self.catalog).await?;
        let backups = open(&request.location)?;
        let manifest = check_location(&request.location, backups.manifest(request.backup)).await?;
        let snapshot = manifest.catalog_snapshot.clone();
        let stored = blocking(move || Catalog::decode(&snapshot)).await??;
        let plan = RestorePlan::new(stored, &view, &request.source, &request.target)?;
        let cancelled = self.stopping.child_token();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let restorer = Arc::clone(self);
        let mut restore = Restore { restorer, request, backups, manifest, plan, cancelled };
        restore.check_existing().await?;
        // The spawned task outlives a cancelled command, because it must unblock the topic names
        // that the restore has reserved.
        let task = tokio::spawn(async move {
            let _turn = turn;
            restore.run().await
        });
        task.await.map_err(|error| Fault::internal(error.to_string()))?
    }

    fn command(&self, change: RestoreTopics) -> Command {
        Command::new(change.into(), Clock::wall()).from_node(self.catalog.node())
    }

    /// Abandons the restore with this `number` if it is still running, and waits until the catalog
    /// shows it as ended.
    async fn settle(&self, number: u64) -> Result<(), Fault> {
        let settled = async {
            while !self.catalog.view().topic_restores().has_ended(self.catalog.node(), number) {
                if let Err(fault) = self.catalog.commit(RestoreTopics::Abandon { number }).await {
                    tracing::warn!(%fault, "cannot record the end of a restore; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        };
        self.stopping.run_until_cancelled(settled).await.ok_or_else(stopping)
    }

    /// Waits briefly until every broker routes calls to the restored topics.
    async fn announce(&self) {
        reconcile::wait_until_applied(&self.partitions.topics).await;
        let view = self.catalog.view();
        let mut calls = Vec::new();
        for (node, _) in view.brokers().filter(|(node, _)| *node != self.catalog.node()) {
            calls.push(
                self.peers.call(node, |mut peer| async move { peer.apply_catalog(Empty {}).await }),
            );
        }
        let _ = timeout(ANNOUNCE_TIMEOUT, join_all(calls)).await;
    }
}

impl Restore {
    /// Decides whether existing topics under the restored names are replaced, are kept or make the
    /// restore fail, without stopping them.
    async fn check_existing(&mut self) -> Result<(), Fault> {
        if self.request.replaces {
            return self.restorer.partitions.drain_spawns(&self.request.target, None).await;
        }
        for name in self.plan.names() {
            if !self.prepare_replacement(&name).await? {
                continue;
            }
            if name == self.request.target {
                return Err(in_use(&name));
            }
            self.plan.keep_existing(&name);
        }
        Ok(())
    }

    /// Returns whether an existing topic has ever stored a message. Once the restore has begun, it
    /// stops the topic first.
    async fn prepare_replacement(&self, name: &TopicName) -> Result<bool, Fault> {
        let view = self.restorer.catalog.view();
        let mut is_used = false;
        for partition in view.partitions(name) {
            // If the partition's owner is down, assume that it has messages instead of asking. An
            // operator must be able to replace a topic whose broker is lost.
            is_used |= (self.request.replaces && owner_down(&view, &partition).is_some())
                || self.restorer.partitions.prepare_replacement(&partition).await?;
        }
        Ok(is_used)
    }

    async fn run(&self) -> Result<RestoreTopicResponse, Fault> {
        let restorer = &*self.restorer;
        let deferring = restorer.partitions.count_deferring(&self.request.target, None).await?;
        let number = self.begin().await?;
        let before = restorer.catalog.view();
        let running = before.topic_restores().running_on(restorer.catalog.node(), number);
        let logs = running.ok_or_else(interrupted);
        let mut logs = match logs.and_then(|_| self.plan.logs(&before, Clock::wall())) {
            Ok(logs) => logs,
            Err(fault) => return restorer.settle(number).await.and(Err(fault)),
        };
        let prepared = self.prepare(&mut logs).await;
        let topics = self.describe_topics(&before, &logs);
        let mut notes = self.content_notes(&logs);
        let finished = match prepared {
            Ok(()) => self.finish(&logs, number).await,
            Err(fault) => Err(fault),
        };
        restorer.settle(number).await?;
        let after = restorer.catalog.view();
        // A proposal that reported an error may have been applied.
        if let Err(fault) = finished
            && logs.iter().all(|log| after.was_deleted(log.restored.id))
        {
            logs.iter().for_each(|log| restorer.store.delete_topic(log.restored.id));
            return Err(fault);
        }
        restorer.announce().await;
        let backup = self.manifest.number;
        tracing::info!(topic = %self.request.target, backup, "restored a topic from a backup");
        notes.extend(self.notes(&before, &after));
        // Warn that the replaced queue's deferred clean-up tasks are dropped. Running them would
        // undo steps of the tasks that now resume from the backup.
        if deferring > 0 {
            let note = format!(
                "replaced tasks with deferred tasks: {deferring}. What they have deferred after \
                 the backup is lost; clean up after them"
            );
            tracing::warn!(topic = %self.request.target, "{note}");
            notes.push(note);
        }
        Ok(RestoreTopicResponse { backup, begun_at_ms: self.manifest.begun_at.0, topics, notes })
    }

    /// Waits for any other restore, begins this one in the catalog, and returns its number.
    async fn begin(&self) -> Result<u64, Fault> {
        let catalog = &self.restorer.catalog;
        loop {
            let is_free = |view: &Catalog| view.topic_restores().running.is_none();
            let freed = self.cancelled.run_until_cancelled(catalog.until(is_free)).await;
            freed.ok_or_else(interrupted)?;
            let view = catalog.view();
            if !is_free(&view) {
                continue;
            }
            let number = view.topic_restores().last_number + 1;
            let begin = self.plan.begin(&view, catalog.node(), number)?;
            self.rehearse(Catalog::clone(&view), begin.clone(), number)?;
            let Err(fault) = catalog.commit(begin).await else {
                catalog.until(|view| view.topic_restores().last_number >= number).await;
                return Ok(number);
            };
            catalog.catch_up().await;
            if !catalog.view().topic_restores().has_ended(catalog.node(), number) {
                return self.restorer.settle(number).await.and(Err(fault));
            }
        }
    }

    /// Applies the restore's `Begin` and `Finish` changes to a copy of the catalog, so that a
    /// refusal comes before any work.
    fn rehearse(&self, mut view: Catalog, begin: RestoreTopics, number: u64) -> Result<(), Fault> {
        view.apply(&self.restorer.command(begin))?;
        let logs = self.plan.logs(&view, Clock::wall())?;
        let finish =
            self.restorer.command(self.plan.finish(&view, &logs, number, Clock::wall())?);
        let len = finish.encode().to_string().len();
        if len > RESTORED_RECORDS_LEN_MAX {
            return Err(Fault::precondition(format!(
                "its settings, cancellations and schemas have {len} bytes, and the limit is \
                 {RESTORED_RECORDS_LEN_MAX}; restore the whole backup on a spare machine instead"
            )));
        }
        view.apply(&finish).map(drop)
    }

    /// Stops the topics that will be replaced, copies the logs from the backup, and makes the
    /// copies as durable as their topics' persistence requires.
    async fn prepare(&self, logs: &mut [PlannedLog]) -> Result<(), Fault> {
        let TopicRestorer { catalog, store, storage, .. } = &*self.restorer;
        for name in self.plan.names() {
            if self.prepare_replacement(&name).await? && !self.request.replaces {
                return Err(in_use(&name));
            }
        }
        let kept = self.kept_dead_letters().await?;
        let measured: Vec<_> = kept.iter().filter_map(|topic| topic.stored.clone()).collect();
        let ends = self.copy_logs(logs, &measured).await?;
        self.record_undone_failures(logs, &kept, &ends);
        let default = catalog.view().default_persistence();
        let needs_upload = logs.iter().any(|log| {
            let level = log.restored.overrides.persistence.or(default);
            level.unwrap_or_else(|| log.restored.persistence()).needs_object_store()
        });
        self.unless_cancelled(async {
            reach("restore.after_copy").await;
            if needs_upload && catalog.view().has_remote_logs() {
                wait_while_uploading(store, storage).await?;
            }
            self.restorer.transfers.log_end().record_import(needs_upload).await
        })
        .await
    }

    async fn finish(&self, logs: &[PlannedLog], number: u64) -> Result<(), Fault> {
        let catalog = &self.restorer.catalog;
        let finish = self.plan.finish(&catalog.view(), logs, number, Clock::wall())?;
        let command = Command::new(finish.into(), Clock::wall()).by(&self.request.by);
        catalog.commit_command(command).await.map(drop)
    }

    async fn unless_cancelled(
        &self,
        work: impl Future<Output = Result<(), Fault>>,
    ) -> Result<(), Fault> {
        self.cancelled.run_until_cancelled(work).await.ok_or_else(interrupted)?
    }
}

fn in_use(name: &TopicName) -> Fault {
    Fault::already_exists(format!(
        "topic `{name}` exists and has stored messages; restore beside it with --as NAME, or \
         discard it with --replace"
    ))
}

fn interrupted() -> Fault {
    Fault::retry("the restore was interrupted and has changed nothing; run it again")
}

fn stopping() -> Fault {
    Fault::retry("the broker is stopping; the topic is restored completely or not at all")
}
