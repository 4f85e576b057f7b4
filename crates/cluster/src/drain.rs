//! Drains a broker: moves some or all of its topics to other brokers. The catalog chooses the
//! targets, and the `transfer` module copies the data.
//!
//! A timeout only ends the wait. Moves that have started continue.

use danube_broker_node::storage::RemoteStorage;
use danube_broker_node::{Availability, CatalogClient};
use danube_broker_telemetry::Clock;
use danube_broker_topics::Topics;
use danube_catalog::change::{AssignTopic, SetBrokerState};
use danube_catalog::{Broker, BrokerState, Catalog, is_audit_topic};
use danube_core::{Fault, NodeId, TopicName};
use danube_meta::Meta;
use danube_store::Store;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum number of topic moves requested concurrently.
pub const MOVES_MAX: usize = 64;
/// Maximum number of moves that a broker requests concurrently when it must give up all its topics.
/// It exceeds what `transfer` runs at once, so that the next moves are already in the catalog.
const URGENT_MOVES_MAX: usize = 1_024;
/// How long a broker that is shutting down waits for its topics to move.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a draining broker waits for the catalog to record its new state.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// The drain reason recorded at shutdown, spelled as in the upstream Danube project.
const SHUTDOWN_REASON: &str = "sigterm_drain";
/// Seconds for which the local log must fail or stall before the broker gives up its topics.
const DISK_FAILURE_SECS: u32 = 10;

/// Chooses a target broker for each topic of `broker` that the filter selects.
///
/// # Errors
/// `Precondition` if no other broker accepts topics.
pub fn plan(
    view: &Catalog,
    broker: NodeId,
    is_selected: impl Fn(&TopicName) -> bool,
) -> Result<Vec<AssignTopic>, Fault> {
    // A companion is selected with its queue and moves next to it, or the queue would ask for
    // it back.
    let listed_as = |name: &TopicName| {
        if danube_catalog::is_companion_topic(name) {
            view.placement_group(name)
        } else {
            name.clone()
        }
    };
    let owned = view.topics().filter(|(_, topic)| topic.owner == broker);
    let mut topics: Vec<_> = owned.filter(|(name, _)| is_selected(&listed_as(name))).collect();
    topics.sort_by_cached_key(|(name, _)| listed_as(name));
    let selected = || topics.iter().copied();
    let targets =
        view.choose_successors(broker, selected().map(|(name, _)| name)).ok_or_else(|| {
            Fault::precondition(format!(
                "cannot move the topics of broker {broker}: no other broker accepts topics; \
             activate one: danube ctl brokers activate"
            ))
        })?;
    let moves = selected().zip(targets);
    Ok(moves
        .map(|((_, topic), to)| AssignTopic {
            topic: topic.id,
            epoch: topic.epoch,
            to,
            is_free: false,
        })
        .collect())
}

/// Runs `moves`, at most `parallel` at a time. Returns the topics that have not moved within
/// `wait_limit`.
pub async fn run(
    catalog: &CatalogClient,
    moves: Vec<AssignTopic>,
    parallel: usize,
    wait_limit: Duration,
) -> Vec<TopicName> {
    move_all(catalog, moves, parallel.clamp(1, MOVES_MAX), wait_limit).await
}

async fn move_all(
    catalog: &CatalogClient,
    moves: Vec<AssignTopic>,
    parallel: usize,
    wait_limit: Duration,
) -> Vec<TopicName> {
    let deadline = Instant::now() + wait_limit;
    let moving = futures::stream::iter(moves).map(|assign| move_one(catalog, assign, deadline));
    let unmoved: Vec<_> = moving.buffer_unordered(parallel).collect().await;
    unmoved.into_iter().flatten().collect()
}

/// Requests one move and waits for it until the deadline. Returns the topic's name if it has not
/// moved.
async fn move_one(
    catalog: &CatalogClient,
    assign: AssignTopic,
    deadline: Instant,
) -> Option<TopicName> {
    let moved = async {
        // Ignore a rejection: a topic that has already moved or been deleted counts as done.
        let _ = catalog.commit(assign).await;
        let is_moving = |view: &Catalog| {
            view.topic_by_id(assign.topic)
                .is_some_and(|(_, topic)| topic.moving_to == Some(assign.to))
        };
        catalog.until(|view| !is_moving(view)).await;
    };
    if Instant::now() < deadline {
        let _ = timeout_at(deadline, moved).await;
    }
    let view = catalog.view();
    let unmoved = view.topic_by_id(assign.topic).filter(|(_, topic)| topic.epoch == assign.epoch);
    unmoved.map(|(name, _)| name.clone())
}

/// Moves this broker's topics away before shutdown. The broker accepts no topics until its next
/// start.
pub async fn before_stop(catalog: &CatalogClient) {
    drain_self(catalog, SHUTDOWN_REASON).await;
}

/// Marks this broker as draining and moves its topics away. Returns early if no other broker
/// accepts topics.
async fn drain_self(catalog: &CatalogClient, reason: &str) {
    let broker = catalog.node();
    let is_last =
        |view: &Catalog| !view.brokers().any(|(id, other)| id != broker && other.accepts_topics());
    let drain = async {
        if catalog.view().broker(broker).is_some_and(Broker::accepts_topics) {
            let state = BrokerState::Draining;
            let reason = reason.to_owned();
            let committed = timeout(
                CATALOG_TIMEOUT,
                catalog.commit_and_wait(SetBrokerState { broker, state, reason }),
            );
            committed.await.map_err(|_| Fault::retry("the catalog does not respond"))??;
        }
        let moves = plan(&catalog.view(), broker, |name| !is_audit_topic(name))?;
        let topics = moves.len();
        let stayed = move_all(catalog, moves, URGENT_MOVES_MAX, STOP_TIMEOUT).await;
        Ok::<_, Fault>((topics, stayed.len()))
    };
    tokio::select! {
        biased;
        // This is the only broker, or the whole cluster is shutting down.
        () = catalog.until(is_last) => {}
        drained = drain => match drained {
            Ok((topics, 0)) => tracing::info!(
                topics, reason, "this broker's topics have moved to other brokers"
            ),
            Ok((topics, stayed)) => tracing::warn!(
                topics, stayed, "timed out before all topics moved to other brokers"
            ),
            Err(fault) => tracing::warn!(%fault, "topics were not moved and stay on this broker"),
        },
    }
}

/// Drains this broker whenever its log keeps rejecting writes. Never returns.
///
/// An operator must reactivate the broker. Otherwise the space freed by draining would make topics
/// move back and forth. At the watermark of a replicated log, the topics stay unless the other
/// brokers have ample room for them.
pub async fn when_failing(catalog: CatalogClient, store: Arc<Store>, storage: Arc<RemoteStorage>) {
    let space = storage.space();
    let mut failing_secs = 0;
    let mut refusals = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if store.disk_failure().is_some() {
            let store = Arc::clone(&store);
            let _ = crate::background::blocking(move || store.probe()).await;
        }
        let is_failing = store.disk_failure().is_some();
        let count = store.out_of_space_count() + space.avoidable_refusals();
        let has_refused = std::mem::replace(&mut refusals, count) != refusals;
        let is_full = space.problem().map_or(store.is_full(), |_| space.others_have_room());
        failing_secs = if is_failing || is_full { failing_secs + 1 } else { 0 };
        if failing_secs >= DISK_FAILURE_SECS && (is_failing || has_refused) {
            failing_secs = 0;
            drain_self(&catalog, "its disk refuses writes").await;
        }
    }
}

/// Marks this broker as unreachable while fsync of its log hangs. Never returns.
///
/// This triggers a failover, which does not need the stalled disk, whereas a move would.
pub async fn when_stalled(
    catalog: CatalogClient,
    store: Arc<Store>,
    availability: Arc<Availability>,
    topics: Arc<Topics>,
) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Failover requires remote storage or replication.
        catalog.until(Catalog::has_remote_logs).await;
        let (tx, mut rx) = oneshot::channel::<()>();
        store.when_synced(move || drop(tx));
        // Count one-second waits, so that time during which the process was frozen is not blamed on
        // the disk.
        let mut waited_secs = 0;
        while timeout(Duration::from_secs(1), &mut rx).await.is_err() {
            waited_secs += 1;
            if waited_secs == DISK_FAILURE_SECS {
                tracing::error!(
                    "the log's disk has not responded for {DISK_FAILURE_SECS} s; this broker's \
                     topics fail over to other brokers where possible"
                );
                availability.set_stalled(true);
                topics.fence();
            }
        }
        availability.set_stalled(false);
    }
}

/// Reactivates this broker at startup if it was drained only because it shut down.
pub(crate) async fn resume(meta: &Meta) -> Result<(), Fault> {
    let broker = meta.node();
    if meta.view().broker(broker).is_some_and(|me| me.reason == SHUTDOWN_REASON) {
        let active = SetBrokerState { broker, state: BrokerState::Active, reason: String::new() };
        meta.propose(active, Clock::wall()).await?;
    }
    Ok(())
}
