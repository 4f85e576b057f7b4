//! Tests that a history outlasts an outage until the sweep has archived what is awaited.

use super::*;
use crate::sweep_agenda::Sweep;
use crate::topic::{ClientDisposition, ClientSettlement, PullOrigin};
use crate::topics::tests::{on_store, standalone_catalog};
use crate::{IfMissing, reconcile};
use danube_broker_node::CatalogClient;
use danube_catalog::KEPT_BY_DEFAULT_MS;
use danube_core::WallMs;
use danube_core::delivery::PullDemand;
use danube_core::{Delivery, Incarnation, Intent, ProducerId, SubscriptionName, Tick};
use danube_store::{Store, StoreOptions};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::stream::TaskResult;
use std::path::Path;
use std::sync::Arc;

static RESULT: [u8; 20_000] = [7; 20_000];

struct FixedClock(WallMs);

impl danube_store::Clock for FixedClock {
    fn wall(&self) -> WallMs {
        self.0
    }

    fn tick(&self) -> Tick {
        Tick(0)
    }
}

/// Starts a broker whose log applies retention as if `days` times `keep_finished` had passed.
fn start(dir: &Path, catalog: CatalogClient, days: u32) -> Arc<Topics> {
    let incarnation = Incarnation(1 + days);
    let now = WallMs(Clock::wall().0 + u64::from(days) * KEPT_BY_DEFAULT_MS);
    let options = StoreOptions {
        file_bytes_max: 32 << 10,
        journal_files_keep: 0,
        background: false,
        clock: Arc::new(FixedClock(now)),
        ..StoreOptions::new(dir.join("wal"), incarnation)
    };
    let topics = on_store(catalog, Store::open(options, &mut |_| {}).unwrap(), incarnation);
    reconcile::start(&topics, None);
    topics
}

async fn run_task(topics: &Topics, name: &TopicName) {
    let queue = topics.get(name).await.unwrap();
    let task = danube_wire::record::encode(ProducerId(1), &StreamMessage::default());
    queue.publish_anonymously(&Holder::Operator, &[task]).await.unwrap();
    let workers = SubscriptionName::parse("workers").unwrap();
    topics.prepare_pull(name, &workers, IfMissing::CreateAtEarliest).await.unwrap();
    let origin = PullOrigin { holder: Holder::Operator, token: None, worker: None, puller: None };
    let demand = PullDemand { messages: 1, bytes: 1, lease_ms: 600_000, ..PullDemand::default() };
    let receipt = topics.pull(&origin, name, &workers, demand, true).await.unwrap()[0].receipt;
    let result = Box::new(TaskResult { payload: RESULT.to_vec(), ..TaskResult::default() });
    let ack = ClientSettlement {
        attempt: Some(receipt.attempt_id()),
        ..ClientSettlement::of(receipt.offset, ClientDisposition::complete(result))
    };
    queue.settle(workers, vec![ack]).await.unwrap();
}

#[tokio::test]
async fn an_awaited_result_survives_an_outage_that_is_longer_than_results_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = standalone_catalog(dir.path()).await;
    let name = TopicName::parse("/default/jobs").unwrap();
    let topics = start(dir.path(), catalog.clone(), 0);
    topics.create(&name, Delivery::Reliable, Some(Intent::TaskQueue)).await.unwrap();
    // The first result is in a full journal file.
    for _ in 0..4 {
        run_task(&topics, &name).await;
    }
    topics.keep_outcomes(&name, &[0]).await.unwrap();
    topics.stop_all().await;
    topics.deps.store.close().unwrap();
    drop(topics);

    let topics = start(dir.path(), catalog.clone(), 2);
    let queue = topics.id_of(&name).unwrap();
    let history = topics.companion_log(queue, Companion::History).await.unwrap().unwrap();
    topics.deps.store.run_maintenance().unwrap();
    assert_eq!(history.bounds().start, Offset(0));
    // Each queue has its turn once in 60 ticks.
    for tick in 0..60 {
        topics.sweep(Sweep::Steps, tick).await;
    }
    topics.deps.store.run_maintenance().unwrap();
    assert!(history.bounds().start > Offset(0), "the sweep has released the history");

    let task = (Offset(0), SubscriptionId(1));
    let mut search = HistorySearch::new([task], Detail::Full);
    let budget = topics.deps.access.shares().read_budget(Holder::Operator);
    topics.search_history_and_retries(queue, &mut search, &budget).await.unwrap();
    let result = search.take(task).unwrap().events.remove(0).result.unwrap();
    assert!(result.payload == RESULT);
}
