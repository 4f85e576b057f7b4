//! Has others serve topics of a broker: some of them, or all before it goes.
//!
//! What this leaves to others: who gets which (the catalog), and [moving](super::transfer) them.
//!
//! Law: who gives up waiting calls nothing off; what has begun to move goes on.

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

/// Topics that may move at a time.
pub const MOVES_MAX: usize = 64;
/// How long a broker that is to stop moves topics, and how long it waits for the catalog before that.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// Why such a broker takes no topics, in the official product's word.
const STOPPING: &str = "sigterm_drain";
/// For how many seconds in a row the log must refuse writes before its topics go.
const FAILING_S: u32 = 10;

/// Where the topics of `broker` go that are meant.
///
/// # Errors
/// `Precondition`: nobody takes them.
pub fn plan(
    view: &Catalog,
    broker: NodeId,
    is_meant: impl Fn(&TopicName) -> bool,
) -> Result<Vec<AssignTopic>, Fault> {
    let theirs = || view.topics().filter(|(name, it)| it.owner == broker && is_meant(name));
    let heirs = view.heirs(broker, theirs().map(|(name, _)| name)).ok_or_else(|| {
        Fault::precondition(format!(
            "no other broker takes topics, so those of {broker} stay; activate one: danube ctl brokers activate"
        ))
    })?;
    let moves = theirs().zip(heirs);
    Ok(moves
        .map(|((_, it), to)| AssignTopic { topic: it.id, epoch: it.epoch, to, is_free: false })
        .collect())
}

/// Moves so many topics at a time; the names of those that have not moved within `patience`.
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

/// The topic's name, if it stays.
async fn move_one(
    catalog: &CatalogClient,
    assign: AssignTopic,
    until: Instant,
) -> Option<TopicName> {
    let moved = async {
        // One that has moved or gone by itself is as good.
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

/// Gives the topics of this broker away, and has it take none until its next start.
pub async fn before_stop(catalog: &CatalogClient) {
    give_all(catalog, STOPPING).await;
}

/// For as long as anybody takes them.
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
            said.await.map_err(|_| Fault::retry("the catalog does not answer"))??;
        }
        let moves = plan(&catalog.view(), broker, |name| !is_audit_topic(name))?;
        Ok::<_, Fault>((moves.len(), run(catalog, moves, MOVES_MAX, STOP_TIMEOUT).await.len()))
    };
    tokio::select! {
        biased;
        // It is alone, or the whole cluster stops.
        () = catalog.until(is_last) => {}
        drained = drain => match drained {
            Ok((topics, 0)) => tracing::info!(topics, reason, "other brokers serve its topics"),
            Ok((topics, stayed)) => tracing::warn!(topics, stayed, "not all topics have moved in time"),
            Err(fault) => tracing::warn!(%fault, "its topics stay on this broker"),
        },
    }
}

/// Gives the topics of this broker away while its log cannot be written; never ends. Only a person has it take some again: a disk
/// that has room because they left would have them come and go.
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

/// Has this broker count as away while its log does not answer; never ends. A move would wait for that log, a failover does not.
pub async fn when_stalled(
    catalog: CatalogClient,
    store: Arc<Store>,
    availability: Arc<Availability>,
    topics: Arc<Topics>,
) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Without it no log could go on elsewhere.
        catalog.until(|view| view.storage().is_some()).await;
        let (tell, mut told) = oneshot::channel::<()>();
        store.when_synced(move || drop(tell));
        // Second by second: a process that was frozen has not waited for its disk all that time.
        let mut waited_s = 0;
        while timeout(Duration::from_secs(1), &mut told).await.is_err() {
            waited_s += 1;
            if waited_s == FAILING_S {
                tracing::error!(
                    "the log's disk has not answered for {FAILING_S} s; others serve what they can of this broker's topics"
                );
                availability.set_stalled(true);
                topics.fence();
            }
        }
        availability.set_stalled(false);
    }
}

/// Has a broker take topics again that took none only because it stopped.
pub(crate) async fn resume(meta: &Meta) -> Result<(), Fault> {
    let broker = meta.node();
    if meta.view().broker(broker).is_some_and(|me| me.reason == STOPPING) {
        let active = SetBrokerState { broker, state: BrokerState::Active, reason: String::new() };
        meta.propose(active, Clock::wall()).await?;
    }
    Ok(())
}
