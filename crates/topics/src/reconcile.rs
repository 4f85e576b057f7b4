//! The reconciler: applies catalog changes (ownership, settings, retention, deletions) to this
//! broker's topics and log.
//!
//! One task processes the catalog's revisions, so a change takes effect even if the caller that
//! made it disconnects. Callers that need to see the effect use the catalog client's
//! `commit_and_wait`.
//!
//! Invariant: absence from the catalog alone never deletes a topic's data. The catalog must have
//! contained the topic, or have assigned later topic ids.

use crate::cluster_hooks::TopicMover;
use crate::lost_tails;
use crate::queue_ends;
use crate::spawn_board::SpawnNews;
use crate::topic::FeatureMark;
use crate::topics::Topics;
use danube_broker_node::CALL_TIMEOUT;
use danube_catalog::change::QueueEnd;
use danube_catalog::settings::TopicSettings;
use danube_catalog::{Catalog, Topic};
use danube_core::name::NamespaceName;
use danube_core::ownership::DrainReason;
use danube_core::{Delivery, NodeId, TopicId, TopicName};
use danube_store::TopicLog;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Moves topics between brokers. A standalone broker has none.
type Mover = Arc<dyn TopicMover>;

/// Registers this broker's topics and their retention with the log, then starts the reconciler
/// task. Call this before serving any request.
pub fn start(topics: &Arc<Topics>, mover: Option<&Mover>) {
    let mut revisions = topics.deps.catalog.watch();
    topics.deps.catalog.set_reconciled(*revisions.borrow_and_update());
    let view = topics.deps.catalog.view();
    topics.deps.store.retain(&|topic| !view.was_deleted(topic));
    let node = topics.deps.catalog.node();
    let owned_topics = || view.topics().filter(|(_, topic)| topic.owner == node);
    topics.deps.store.register_topics(owned_topics().map(|(_, topic)| topic.id));
    owned_topics().for_each(|(_, topic)| topics.begin_log(topic));
    lost_tails::report(topics, &view);
    let with_first_offset = owned_topics().filter(|(_, topic)| topic.first_offset.0 > 0);
    topics
        .deps
        .store
        .set_min_offsets(with_first_offset.map(|(_, topic)| (topic.id, topic.first_offset)));
    for (name, topic) in owned_topics().filter(|(_, topic)| topic.delivery == Delivery::Reliable) {
        topics.hold_for_sweep(&view, name);
        let log = topics.deps.store.topic(topic.id, topic.epoch);
        let settings = topics.deps.catalog.settings(&view, name, topic);
        log.set_persistence(settings.persistence.value);
        log.set_subscriptions(
            topic.subscriptions.values().map(|subscription| (subscription.id, subscription.start)),
        );
        set_retention(&log, &settings, topic);
        topics.deps.count_stored_state(name, &log);
    }
    // Resume topic moves that a restart interrupted.
    if let Some(mover) = mover {
        for (_, topic) in owned_topics().filter(|(_, topic)| topic.moving_to.is_some()) {
            Arc::clone(mover).start_sending(topic.id);
        }
    }
    for (_, topic) in view
        .topics()
        .filter(|(_, topic)| topic.owner != node && topics.deps.store.has_topic(topic.id))
    {
        tokio::spawn(release_topic(Arc::clone(topics), mover.cloned(), topic.id, topic.owner));
    }
    topics.start_releasing_revoked();
    tokio::spawn(run(Arc::downgrade(topics), mover.map(Arc::downgrade), revisions, view));
}

fn set_retention(log: &TopicLog, settings: &TopicSettings, topic: &Topic) {
    let has_trees = FeatureMark::Trees.is_in(log);
    log.set_retention(settings.retention(topic, |id| log.has_subscription(id), has_trees));
}

/// Waits until this broker's topics reflect its current replica of the catalog.
pub async fn wait_until_applied(topics: &Topics) {
    let revision = *topics.deps.catalog.watch().borrow();
    topics.deps.catalog.until_reconciled(revision).await;
}

/// Applies each new catalog revision until the broker stops.
async fn run(
    topics: Weak<Topics>,
    mover: Option<Weak<dyn TopicMover>>,
    mut revisions: watch::Receiver<u64>,
    mut before: Arc<Catalog>,
) {
    while revisions.changed().await.is_ok() {
        let Some(topics) = topics.upgrade() else { return };
        let revision = *revisions.borrow_and_update();
        let view = topics.deps.catalog.view();
        let mover = mover.as_ref().and_then(Weak::upgrade);
        ReconcilePass { topics: &topics, mover, before: &before, view: &view }.apply().await;
        before = view;
        topics.deps.catalog.set_reconciled(revision);
    }
}

/// One reconciliation pass, from the catalog snapshot `before` to the later snapshot `view`.
struct ReconcilePass<'a> {
    topics: &'a Arc<Topics>,
    mover: Option<Mover>,
    before: &'a Catalog,
    view: &'a Catalog,
}

impl ReconcilePass<'_> {
    async fn apply(&self) {
        let ReconcilePass { topics, before, view, .. } = self;
        let mut stopping_topics = JoinSet::new();
        let mut deleted = Vec::new();
        let mut cancelled: BTreeMap<NamespaceName, Vec<Arc<str>>> = BTreeMap::new();
        for id in view.affected_since(before) {
            if let Some((name, _)) = view.topic_by_id(id) {
                for tombstone in view.cancelled_since(before, name) {
                    let tasks = cancelled.entry(name.namespace()).or_default();
                    tasks.push(Arc::clone(&tombstone.root));
                }
            }
            match view.topic_by_id(id) {
                Some((name, topic)) => self.apply_to_topic(&mut stopping_topics, name, topic).await,
                None => deleted.push(id),
            }
        }
        if !deleted.is_empty() {
            let queues: BTreeMap<TopicId, &TopicName> =
                view.ends_awaited_from(topics.deps.catalog.node(), before).collect();
            let mut deletions = JoinSet::new();
            for id in deleted {
                let queue = queues.get(&id).map(|name| TopicName::clone(name));
                deletions.spawn(delete(Arc::clone(topics), self.mover.clone(), id, queue));
            }
            let catalog = topics.deps.catalog.clone();
            stopping_topics.spawn(async move {
                let mut ends = Vec::new();
                while let Some(deletion) = deletions.join_next().await {
                    ends.extend(deletion.ok().flatten());
                }
                // The report may wait for a quorum, which must not hold up reconciliation.
                tokio::spawn(queue_ends::report(catalog, ends));
            });
        }
        for (namespace, tasks) in cancelled {
            self.cancel_descendants(&namespace, &tasks).await;
        }
        // A delete or move should complete only after the topic's actor has ended, but a stalled
        // disk must not block reconciliation forever.
        let ended = async { while stopping_topics.join_next().await.is_some() {} };
        if tokio::time::timeout(CALL_TIMEOUT, ended).await.is_err() {
            tracing::warn!(
                "the log has not confirmed the last writes of topics that are being unloaded"
            );
            stopping_topics.detach_all();
        }
    }

    /// Tells this broker's loaded queues in `namespace` that `tasks` were cancelled.
    async fn cancel_descendants(&self, namespace: &NamespaceName, tasks: &[Arc<str>]) {
        let mut loaded = Vec::new();
        for (_, queue) in self.view.queues_of_descendants(namespace) {
            if let Some(handle) = self.topics.if_loaded(queue.id) {
                loaded.push(handle);
            } else if self.topics.has_deferrals(queue) {
                self.topics.spawn_board().post(queue.id, SpawnNews::Cancelled);
            }
        }
        for handle in loaded {
            handle.cancel_descendants(tasks).await;
        }
    }

    /// Applies the catalog's changes to one topic.
    async fn apply_to_topic(
        &self,
        stopping_topics: &mut JoinSet<()>,
        name: &TopicName,
        topic: &Topic,
    ) {
        let ReconcilePass { topics, mover, before, view } = self;
        let node = topics.deps.catalog.node();
        if topic.owner != node {
            let release = release_topic(Arc::clone(topics), mover.clone(), topic.id, topic.owner);
            // After a failover the topic's last writes may be stuck waiting for upload, so do not
            // wait for its actor.
            match view.unreplicated_suffix(node, topic.id) {
                Some(_) => drop(tokio::spawn(release)),
                None => drop(stopping_topics.spawn(release)),
            }
            return;
        }
        if topic.moving_to.is_some()
            && let Some(mover) = mover
        {
            Arc::clone(mover).start_sending(topic.id);
        }
        topics.begin_log(topic);
        topics.hold_for_sweep(view, name);
        let previous = before.topic_by_id(topic.id).filter(|(_, earlier)| earlier.owner == node);
        if previous.is_none()
            && let Some(mover) = mover
        {
            mover.finish_receiving(topic.id);
            topics.start_idle_timer(name, topic);
        }
        if let Some(handle) = topics.if_served(topic.id).await {
            handle.apply_catalog(view, name, topic).await;
        } else if topic.delivery == Delivery::Reliable {
            let log = topics.deps.store.topic(topic.id, topic.epoch);
            let settings = topics.deps.catalog.settings(view, name, topic);
            set_retention(&log, &settings, topic);
            log.set_persistence(settings.persistence.value);
            let ids = |topic: &Topic| -> BTreeSet<_> {
                topic.subscriptions.values().map(|subscription| subscription.id).collect()
            };
            if previous.is_none_or(|(_, previous)| ids(previous) != ids(topic)) {
                // Load the topic: only its actor may update the log's subscription list, because
                // consumers may attach concurrently. If the load fails, the next one updates the
                // list.
                let _ = topics.get_by_id(topic.id).await;
            }
        }
    }
}

/// Stops a topic that now belongs to the broker `owner`, and deletes its local log.
async fn release_topic(topics: Arc<Topics>, mover: Option<Mover>, id: TopicId, owner: NodeId) {
    topics.assign(id, owner).await;
    topics.notify_moved(id);
    // A standalone broker has not transferred the log to another broker, so it keeps it.
    if let Some(mover) = mover
        && let Err(fault) = mover.forget_foreign(id).await
    {
        tracing::warn!(
            %id,
            %fault,
            "cannot delete the local log of a topic that another broker owns; it stays until the \
             next start"
        );
    }
}

/// Stops a deleted topic and deletes its local log. Returns where it ended if it is a `queue` whose
/// end the catalog awaits.
async fn delete(
    topics: Arc<Topics>,
    mover: Option<Mover>,
    id: TopicId,
    queue: Option<TopicName>,
) -> Option<QueueEnd> {
    topics.drain(id, DrainReason::Delete).await;
    if let Some(mover) = mover {
        mover.finish_receiving(id);
    }
    topics.forget(id);
    let Some(name) = queue else {
        topics.deps.store.delete_topic(id);
        return None;
    };
    let end = queue_ends::delete_log(&topics, id).await?;
    Some(QueueEnd { name, topic: id, end })
}
