//! Drains a broker: moves some or all of its topics to other brokers. The catalog chooses the
//! targets, and the `transfer` module copies the data.
//!
//! A timeout only ends the wait. Moves that have started continue.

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
/// How long a broker that is shutting down waits for its topics to move.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a draining broker waits for the catalog to record its new state.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// The drain reason recorded at shutdown, spelled as in the upstream Danube project.
const STOPPING: &str = "sigterm_drain";
/// Seconds for which the local log must fail or stall before the broker gives up its topics.
const FAILING_S: u32 = 10;

/// Chooses a target broker for each topic of `broker` that the filter selects.
///
/// # Errors
/// `Precondition` if no other broker accepts topics.
pub fn plan(
    view: &Catalog,
    broker: NodeId,
    is_meant: impl Fn(&TopicName) -> bool,
) -> Result<Vec<AssignTopic>, Fault> {
    let theirs = || view.topics().filter(|(name, it)| it.owner == broker && is_meant(name));
    let heirs = view.heirs(broker, theirs().map(|(name, _)| name)).ok_or_else(|| {
        Fault::precondition(format!(
            "cannot move the topics of broker {broker}: no other broker accepts topics; \
             activate one: danube ctl brokers activate"
        ))
    })?;
    let moves = theirs().zip(heirs);
    Ok(moves
        .map(|((_, it), to)| AssignTopic { topic: it.id, epoch: it.epoch, to, is_free: false })
        .collect())
}

/// Runs `moves`, at most `parallel` at a time. Returns the topics that have not moved within
/// `wait_limit`.
pub async fn run(
    catalog: &CatalogClient,
    moves: Vec<AssignTopic>,
    parallel: usize,
    patience: Duration,
) -> Vec<TopicName> {
    let until = Instant::now() + patience;
    let moving = futures::stream::iter(moves).map(|assign| move_one(catalog, assign, until));
    let stayed: Vec<_> = moving.buffer_unordered(parallel.clamp(1, MOVES_MAX)).collect().await;
    stayed.into_iter().flatten().collect()
}

/// Requests one move and waits for it until the deadline. Returns the topic's name if it has not
/// moved.
async fn move_one(
    catalog: &CatalogClient,
    assign: AssignTopic,
    until: Instant,
) -> Option<TopicName> {
    let moved = async {
        // Ignore a rejection: a topic that has already moved or been deleted counts as done.
        let _ = catalog.commit(assign).await;
        let goes = |view: &Catalog| {
            view.topic_by_id(assign.topic).is_some_and(|(_, it)| it.moving_to == Some(assign.to))
        };
        catalog.until(|view| !goes(view)).await;
    };
    if Instant::now() < until {
        let _ = timeout_at(until, moved).await;
    }
    let view = catalog.view();
    let stays = view.topic_by_id(assign.topic).filter(|(_, topic)| topic.epoch == assign.epoch);
    stays.map(|(name, _)| name.clone())
}

/// Moves this broker's topics away before shutdown. The broker accepts no topics until its next
/// start.
pub async fn before_stop(catalog: &CatalogClient) {
    give_all(catalog, STOPPING).await;
}

/// Marks this broker as draining and moves its topics away. Returns early if no other broker
/// accepts topics.
async fn give_all(catalog: &CatalogClient, reason: &str) {
    let broker = catalog.node();
    let is_last =
        |view: &Catalog| !view.brokers().any(|(id, it)| id != broker && it.takes_topics());
    let drain = async {
        if catalog.view().broker(broker).is_some_and(Broker::takes_topics) {
            let (state, reason) = (BrokerState::Draining, reason.to_owned());
            let said = timeout(
                CATALOG_TIMEOUT,
                catalog.commit_and_wait(SetBrokerState { broker, state, reason }),
            );
            said.await.map_err(|_| Fault::retry("the catalog does not respond"))??;
        }
        let moves = plan(&catalog.view(), broker, |name| !is_audit_topic(name))?;
        Ok::<_, Fault>((moves.len(), run(catalog, moves, MOVES_MAX, STOP_TIMEOUT).await.len()))
    };
    tokio::select! {
        biased;
        // This is the only broker, or the whole cluster is shutting down.
        () = catalog.until(is_last) => {}
        drained = drain => match drained {
            Ok((topics, 0)) => tracing::info!(topics, reason, "this broker's topics have moved to other brokers"),
            Ok((topics, stayed)) => tracing::warn!(topics, stayed, "timed out before all topics moved to other brokers"),
            Err(fault) => tracing::warn!(%fault, "topics were not moved and stay on this broker"),
        },
    }
}

/// Drains this broker whenever its log keeps rejecting writes. Never returns.
///
/// An operator must reactivate the broker. Otherwise the space freed by draining would make topics
/// move back and forth.
pub async fn when_failing(catalog: CatalogClient, store: Arc<Store>) {
    let (mut failing_s, mut refusals) = (0, 0);
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if store.failing().is_some() {
            let store = Arc::clone(&store);
            let _ = crate::background::blocking(move || store.probe()).await;
        }
        let is_failing = store.failing().is_some();
        let has_refused = std::mem::replace(&mut refusals, store.refusals()) != refusals;
        failing_s = if is_failing || store.is_full() { failing_s + 1 } else { 0 };
        if failing_s >= FAILING_S && (is_failing || has_refused) {
            failing_s = 0;
            give_all(&catalog, "its disk refuses writes").await;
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
        // Failover requires remote storage.
        catalog.until(|view| view.storage().is_some()).await;
        let (tell, mut told) = oneshot::channel::<()>();
        store.when_synced(move || drop(tell));
        // Count one-second waits, so that time during which the process was frozen is not blamed on
        // the disk.
        let mut waited_s = 0;
        while timeout(Duration::from_secs(1), &mut told).await.is_err() {
            waited_s += 1;
            if waited_s == FAILING_S {
                tracing::error!(
                    "the log's disk has not responded for {FAILING_S} s; this broker's \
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
    if meta.view().broker(broker).is_some_and(|me| me.reason == STOPPING) {
        let active = SetBrokerState { broker, state: BrokerState::Active, reason: String::new() };
        meta.propose(active, Clock::wall()).await?;
    }
    Ok(())
}
