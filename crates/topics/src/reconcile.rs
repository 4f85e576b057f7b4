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
use crate::topics::Topics;
use danube_broker_node::CALL_TIMEOUT;
use danube_catalog::change::QueueEnd;
use danube_catalog::{Catalog, Topic};
use danube_core::name::NamespaceName;
use danube_core::ownership::DrainReason;
use danube_core::{Delivery, NodeId, TopicId, TopicName};
use danube_store::TopicLog;
use futures::FutureExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A reconcile pass runs after this many topics are created. New topics need no pass, but a large
/// backlog of them would delay the pass for the next failover.
const CREATIONS_PER_PASS: u32 = 512;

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
    let owned_topics = || view.topics_owned_by(node);
    topics.deps.store.register_topics(owned_topics().map(|(_, topic)| topic.id));
    owned_topics().for_each(|(_, topic)| topics.begin_log(topic));
    lost_tails::report(topics, &view);
    for (name, topic) in owned_topics() {
        topics.prepare_log(&view, name, topic);
        if topic.delivery == Delivery::Reliable {
            topics.register_log(topic);
        }
    }
    let branches = owned_topics().filter(|(_, topic)| topics.is_uninitialized_branch(topic));
    topics.note_branches(&view, branches.map(|(_, topic)| topic.id).collect());
    // Resume topic moves that a restart interrupted.
    if let Some(mover) = mover {
        for (_, topic) in view.topics_leaving(node) {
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
    let creations = topics.deps.catalog.meta().watch_topics();
    let mover = mover.map(Arc::downgrade);
    tokio::spawn(run(Arc::downgrade(topics), mover, revisions, creations, view));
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
    mut creations: watch::Receiver<TopicId>,
    mut before: Arc<Catalog>,
) {
    loop {
        let enough = TopicId(before.next_topic().0.saturating_add(CREATIONS_PER_PASS));
        let is_open = tokio::select! {
            changed = revisions.changed() => changed.is_ok(),
            created = creations.wait_for(|next| *next > enough) => created.is_ok(),
        };
        let Some(topics) = topics.upgrade().filter(|_| is_open) else { return };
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

/// The work that a reconcile pass defers until it has visited all changed topics.
#[derive(Default)]
struct Remaining {
    /// The topics that have moved to this broker with a log, and may need to be loaded.
    arrived: Vec<TopicId>,
    uninitialized_branches: Vec<TopicId>,
}

impl ReconcilePass<'_> {
    async fn apply(&self) {
        let ReconcilePass { topics, before, view, .. } = self;
        let mut stopping_topics = JoinSet::new();
        let mut deleted = Vec::new();
        let mut cancelled: BTreeMap<NamespaceName, Vec<Arc<str>>> = BTreeMap::new();
        let mut remaining = Remaining::default();
        for id in view.affected_since(before) {
            tokio::task::consume_budget().await;
            let Some((name, topic)) = view.topic_by_id(id) else {
                deleted.push(id);
                continue;
            };
            if !topic.cancelled.is_empty() {
                for tombstone in view.cancelled_since(before, name) {
                    let tasks = cancelled.entry(name.namespace()).or_default();
                    tasks.push(Arc::clone(&tombstone.root));
                }
            }
            if topic.owner == topics.deps.catalog.node() {
                self.apply_to_owned(name, topic, &mut remaining).await;
            } else {
                self.apply_to_foreign(topic, &mut stopping_topics);
            }
        }
        topics.note_branches(view, remaining.uninitialized_branches);
        if !remaining.arrived.is_empty() {
            let topics = Arc::clone(topics);
            tokio::spawn(async move { topics.load_those_with_work(remaining.arrived).await });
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
                // Report the deleted queues' end offsets to the catalog in the background, so that
                // reconciliation does not wait for a quorum.
                tokio::spawn(queue_ends::report(catalog, ends));
            });
        }
        for (namespace, tasks) in cancelled {
            topics.cancel_descendants(view, &namespace, &tasks).await;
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

    fn apply_to_foreign(&self, topic: &Topic, stopping_topics: &mut JoinSet<()>) {
        let ReconcilePass { topics, mover, view, .. } = self;
        let mut release =
            release_topic(Arc::clone(topics), mover.clone(), topic.id, topic.owner).boxed();
        // Poll `release_topic` once before spawning a task for it. It completes at once unless the
        // topic is loaded or is a newly created branch.
        if (&mut release).now_or_never().is_some() {
            return;
        }
        // After a failover the topic's last writes may be stuck waiting for upload, so do not wait
        // for its actor.
        match view.unreplicated_suffix(topics.deps.catalog.node(), topic.id) {
            Some(_) => drop(tokio::spawn(release)),
            None => drop(stopping_topics.spawn(release)),
        }
    }

    async fn apply_to_owned(&self, name: &TopicName, topic: &Topic, remaining: &mut Remaining) {
        let ReconcilePass { topics, mover, before, view } = self;
        if topic.moving_to.is_some()
            && let Some(mover) = mover
        {
            Arc::clone(mover).start_sending(topic.id);
        }
        topics.prepare_log(view, name, topic);
        // If the ownership epoch differs, the topic has left this broker and returned between two
        // passes.
        let earlier = before.topic_by_id(topic.id).map(|(_, earlier)| earlier);
        let previous = earlier.filter(|one| one.owner == topic.owner && one.epoch == topic.epoch);
        let is_reliable = topic.delivery == Delivery::Reliable;
        if previous.is_none() {
            mover.iter().for_each(|mover| mover.finish_receiving(topic.id));
            if mover.is_some() || is_reliable {
                topics.start_idle_timer(name, topic);
            }
        }
        if let Some(handle) = topics.if_served(topic.id).await {
            handle.apply_catalog(view, name, topic).await;
        } else if is_reliable && !self.apply_without_actor(name, topic, previous, remaining) {
            topics.configure_log(view, name, topic);
            // Ignore a failure to load the topic. Its subscriptions are registered with the log the
            // next time it is loaded.
            let _ = topics.get_by_id(topic.id).await;
        }
        if topics.is_uninitialized_branch(topic) {
            remaining.uninitialized_branches.push(topic.id);
        }
    }

    /// Applies catalog changes to an unloaded reliable topic. Returns false if the topic must be
    /// loaded for that.
    fn apply_without_actor(
        &self,
        name: &TopicName,
        topic: &Topic,
        previous: Option<&Topic>,
        remaining: &mut Remaining,
    ) -> bool {
        let ReconcilePass { topics, view, .. } = self;
        let log = topics.deps.store.topic(topic.id, topic.epoch);
        if previous.is_some_and(|previous| has_current_subscriptions(&log, previous, topic)) {
            topics.configure_log(view, name, topic);
            return true;
        }
        // Registering the log's subscriptions starts retention, which must not run while a branch
        // or a restore is still filling the log.
        let is_incomplete =
            topics.is_uninitialized_branch(topic) || view.check_not_restoring(name).is_err();
        if is_incomplete || topics.dormant_count(topic.id) > 0 {
            return false;
        }
        if log.is_recorded() {
            // Load the topic for a new subscription: only the topic's actor can give it the tasks'
            // stored signals and initial step logs.
            if previous.is_some() {
                return false;
            }
            remaining.arrived.push(topic.id);
        }
        topics.register_log(topic)
    }
}

/// Returns whether `log` has all current subscriptions of `topic`, and none that were removed since
/// `previous`.
fn has_current_subscriptions(log: &TopicLog, previous: &Topic, topic: &Topic) -> bool {
    let mut removed = previous.subscriptions.iter().filter(|(name, record)| {
        topic.subscriptions.get(*name).is_none_or(|current| current.id != record.id)
    });
    topic.subscriptions.values().all(|record| log.has_subscription(record.id))
        && !removed.any(|(_, record)| log.has_subscription(record.id))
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

/// Stops a deleted topic and deletes its local log. If `queue` is set, returns the topic's end
/// offset for the catalog to record.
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
