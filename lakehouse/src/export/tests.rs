//! What an export counts and remembers about a partition.

use super::position::Position;
use super::*;
use danube_wire::proto::queue::ExportResponse;

const STARTED_MS: u64 = 1_000;
const OLD: Key = Key(STARTED_MS - 1, 1);
const NEW: Key = Key(STARTED_MS + 1, 2);
const JUMP: u64 = 1 << 32;

/// Connects to nothing.
fn observing(key: Key, start: u64, end: u64) -> Context {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "
broker: {address: '127.0.0.1:1'}
catalog: {type: rest, properties: {uri: 'http://127.0.0.1:2'}}
topics: [{namespace: shop, topic: orders, table_name: sales}]";
    std::fs::write(&file, text).unwrap();
    let config = Config::read(file.path()).unwrap();
    let shared = Shared {
        started_ms: STARTED_MS,
        broker: Broker::new(&config.broker).unwrap(),
        config,
        once: false,
        stop: CancellationToken::new(),
        ledger: Ledger(vec![Entry::default()]).into(),
        crowded: Vec::new(),
    };
    let context = Context::new(Arc::new(shared), 0, Metrics::new().of_table("t".into()));
    context.observe(key, &ExportResponse { start, end, ..Default::default() });
    context
}

#[test]
fn messages_removed_before_the_first_row_are_counted_once() {
    for (key, removed) in [(OLD, 70), (NEW, 100)] {
        let context = observing(key, 30, 100);
        let mut purged = ExportResponse { start: 100, next: 100, end: 100, ..Default::default() };
        for _attempt in 0..2 {
            let until = context.observe(key, &purged);
            context.report_removed(key, "t", Position::default().advance(&mut purged, until));
            assert_eq!(context.metrics.removed_offsets.get(), removed);
        }
    }
}

#[test]
fn the_gap_of_a_failover_is_neither_lag_nor_loss() {
    let context = observing(OLD, 0, JUMP + 105);
    context.measure_lag(2, |_| Some(JUMP + 102));
    assert_eq!(context.metrics.lag.get(), 5);
    let gaps = [(100, JUMP + 100)].into();
    context.observe(OLD, &ExportResponse { end: JUMP + 105, gaps, ..Default::default() });
    context.measure_lag(0, |_| Some(90));
    assert_eq!(context.metrics.lag.get(), 15);
    context.report_removed(OLD, "t", 100..JUMP + 100);
    assert_eq!(context.metrics.removed_offsets.get(), 0);
}

#[test]
fn a_partition_stays_stopped_until_its_position_is_changed() {
    let context = observing(OLD, 0, 5);
    let at = |next| Position { next, last: None };
    assert!(context.stays_rewound(OLD, at(9), true));
    assert!(context.stays_rewound(OLD, at(9), false));
    assert!(!context.stays_rewound(OLD, at(5), false));
}
