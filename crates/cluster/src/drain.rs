//! Drains a broker: moves some or all of its topics to other brokers. `danube_protocol::drain`
//! plans the moves, and the `transfer` module copies the data.
//!
//! A timeout only ends the wait. Moves that have started continue.

pub use danube_protocol::drain::Pace;

use crate::background::blocking;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_node::{Availability, CatalogClient};
use danube_broker_telemetry::Clock;
use danube_broker_topics::Topics;
use danube_catalog::change::{AssignTopic, Change, SetBrokerState};
use danube_catalog::{Broker, BrokerState, Catalog, is_audit_topic};
use danube_core::{Fault, NodeId, TopicName};
use danube_meta::Meta;
use danube_protocol::drain::{self, PacedMoves, unmoved};
use danube_store::Store;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Number of consecutive plans that move nothing after which a drain gives up, and the delay after
/// each.
const FRUITLESS_PLANS: u32 = 3;
const REPLAN_DELAY: Duration = Duration::from_millis(200);
/// How long a broker that is shutting down waits for its topics to move.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a draining broker waits for the catalog to record its new state.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a drain whose time is up waits for the latest catalog before it reports.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The drain reason recorded at shutdown, spelled as in the upstream Danube project.
const SHUTDOWN_REASON: &str = "sigterm_drain";
/// Seconds for which the local log must reject writes before the broker moves its topics.
const DISK_FAILURE_SECS: u32 = 10;

/// Selects the topics to move. An internal companion topic is selected by the name of its queue.
pub type Selection = Arc<dyn Fn(&TopicName) -> bool + Send + Sync>;

/// The result of [`run`].
#[derive(Debug, Default)]
pub struct DrainOutcome {
    pub moved: usize,
    /// The selected topics that the broker still owns.
    pub remaining: Vec<TopicName>,
}

/// Chooses a target broker for each selected topic of `broker`.
///
/// # Errors
/// `Precondition` if no other broker accepts topics.
pub async fn plan(
    view: Arc<Catalog>,
    broker: NodeId,
    is_selected: &Selection,
) -> Result<Vec<AssignTopic>, Fault> {
    let is_selected = Arc::clone(is_selected);
    let moves = blocking(move || drain::plan(&view, broker, |name, _| is_selected(name))).await?;
    moves.ok_or_else(|| {
        Fault::precondition(format!(
            "cannot move the topics of broker {broker}: no other broker accepts topics; activate \
             one: danube ctl brokers activate"
        ))
    })
}

/// Moves the selected topics off `broker`, including those that it gets meanwhile.
///
/// # Errors
/// As [`plan`], unless that leaves a partial result to report.
pub async fn run(
    catalog: &CatalogClient,
    broker: NodeId,
    is_selected: &Selection,
    pace: Pace,
    wait_limit: Duration,
) -> Result<DrainOutcome, Fault> {
    let deadline = Instant::now() + wait_limit;
    let mut outcome = DrainOutcome::default();
    let mut fruitless = 0;
    loop {
        let refusals = drain::refuse_arrivals(&catalog.view(), broker, &**is_selected);
        let _ = timeout_at(deadline, request(catalog, &refusals)).await;
        let moves = match plan(catalog.view(), broker, is_selected).await {
            Ok(moves) => moves,
            Err(_) if outcome.moved > 0 && !outcome.remaining.is_empty() => return Ok(outcome),
            Err(fault) => return Err(fault),
        };
        let time_left = deadline.saturating_duration_since(Instant::now());
        outcome.remaining = move_topics(catalog, &moves, pace, time_left).await;
        let moved = moves.len() - outcome.remaining.len();
        outcome.moved += moved;
        fruitless = if moved == 0 { fruitless + 1 } else { 0 };
        if moves.is_empty() || time_left.is_zero() || fruitless == FRUITLESS_PLANS {
            return Ok(outcome);
        }
        if moved == 0 {
            tokio::time::sleep(REPLAN_DELAY).await;
        }
    }
}

/// Carries out `moves`. Returns the topics that have not moved within `wait_limit`.
pub async fn move_topics(
    catalog: &CatalogClient,
    moves: &[AssignTopic],
    pace: Pace,
    wait_limit: Duration,
) -> Vec<TopicName> {
    if !wait_limit.is_zero()
        && timeout(wait_limit, drive(catalog, PacedMoves::new(moves, pace))).await.is_err()
    {
        // Catch up with the catalog before reporting the unmoved topics: this process may have been
        // suspended while they failed over.
        let _ = timeout(CATCH_UP_TIMEOUT, catalog.current_view()).await;
    }
    let view = catalog.view();
    moves.iter().filter_map(|planned| Some(unmoved(&view, planned)?.0.clone())).collect()
}

async fn drive(catalog: &CatalogClient, mut queue: PacedMoves) {
    let mut revisions = catalog.watch();
    loop {
        let moves = queue.advance(&catalog.view());
        if !moves.is_empty() {
            request(catalog, &moves).await;
        } else if queue.is_done() || revisions.changed().await.is_err() {
            return;
        }
    }
}

/// Asks the catalog to schedule `moves`. Its state afterwards shows which ones it has accepted.
pub(crate) async fn request(catalog: &CatalogClient, moves: &[AssignTopic]) {
    let changes = drain::changes(&catalog.view(), moves);
    commit_all(catalog, changes).await;
}

/// Proposes each of `changes` once.
pub(crate) async fn commit_all(catalog: &CatalogClient, changes: Vec<Change>) {
    // Propose batched moves one at a time. Concurrent proposals share a Raft entry, which would
    // defeat the limit on a batch's size.
    for change in changes {
        if let Err(fault) = catalog.commit(change).await {
            tracing::debug!(%fault, "cannot commit a change that moves topics");
        }
    }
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
        let is_selected: Selection = Arc::new(|name| !is_audit_topic(name));
        let DrainOutcome { moved, remaining } =
            run(catalog, broker, &is_selected, Pace::AllAtOnce, STOP_TIMEOUT).await?;
        Ok::<_, Fault>((moved + remaining.len(), remaining.len()))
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

/// Drains this broker whenever its disk stays full, or its log fails and has topics that cannot
/// fail over. Never returns.
///
/// The broker stays drained until an operator reactivates it. Otherwise the freed space would make
/// topics move back and forth. A replicated log at its disk usage watermark is drained only if the
/// other brokers have ample free space.
pub async fn when_failing(
    catalog: CatalogClient,
    store: Arc<Store>,
    storage: Arc<RemoteStorage>,
    availability: Arc<Availability>,
) {
    let space = storage.space();
    let mut failing_secs = 0;
    let mut refusals = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let failure = store.disk_failure();
        let count = store.out_of_space_count() + space.avoidable_refusals();
        let has_refused = std::mem::replace(&mut refusals, count) != refusals;
        let is_full = space.problem().map_or(store.is_full(), |_| space.others_have_room());
        failing_secs = if failure.is_some() || is_full { failing_secs + 1 } else { 0 };
        let must_drain = failure.is_some_and(|failure| failure.is_full)
            || (is_full && has_refused)
            || availability.verdict().must_drain;
        if failing_secs >= DISK_FAILURE_SECS && must_drain {
            failing_secs = 0;
            drain_self(&catalog, "its disk refuses writes").await;
        }
    }
}

/// Stops the topics that may fail over whenever this broker steps aside. Never returns.
pub async fn when_stepping_aside(availability: Arc<Availability>, topics: Arc<Topics>) {
    let mut verdicts = availability.watch_verdict();
    while verdicts.changed().await.is_ok() {
        if availability.verdict().has_stepped_aside {
            topics.fence();
        }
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
