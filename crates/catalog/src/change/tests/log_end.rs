//! Tests of the recorded end of a broker's log.

use super::brokers::{apply_from, register, three_brokers};
use super::*;
use danube_core::{Epoch, Offset, TopicId};

fn record(incarnation: u32, end: u64) -> RecordLogEnd {
    RecordLogEnd { incarnation: Incarnation(incarnation), end, uploaded: None }
}

pub(super) fn samples() -> Vec<Change> {
    let lost = Some(crate::LostOffsets { first: Offset(2), end: Offset(5) });
    let copied = CopiedTopic {
        topic: TopicId(1),
        epoch: Epoch(1),
        attempt: 1,
        end: Offset(9),
        lost,
        is_verified: false,
    };
    vec![
        RecordLogEnd { uploaded: Some(4_000), ..record(3, 4_096) }.into(),
        TakeOver { incarnation: Incarnation(3), topics: vec![copied], log_end: Some(4_000) }.into(),
    ]
}

pub(super) fn rows() -> Vec<Row> {
    let opened = || {
        let open = OpenLog { incarnation: Incarnation(1), log_id: None };
        vec![register("a").into(), StartIncarnation {}.into(), open.into()]
    };
    vec![
        ("recorded", opened(), record(1, 40).into()),
        ("another incarnation", opened(), record(2, 40).into()),
        ("unknown broker: not_found", vec![], record(0, 40).into()),
    ]
}

fn start(catalog: &mut Catalog, node: u64) {
    apply_from(catalog, node, StartIncarnation {});
    let incarnation = catalog.incarnation();
    apply_from(catalog, node, OpenLog { incarnation, log_id: None });
}

#[test]
fn the_end_only_grows_and_belongs_to_the_incarnation_that_opened_the_log() {
    let mut catalog = three_brokers();
    let ends = |catalog: &Catalog| [7, 8].map(|node| catalog.log_end_of(NodeId(node)));
    start(&mut catalog, 7);
    start(&mut catalog, 8);
    for (node, change) in [(7, record(1, 40)), (7, record(1, 30)), (8, record(2, 9))] {
        apply_from(&mut catalog, node, change);
    }
    apply_from(&mut catalog, 7, RegisterBroker { level: LEVEL, ..register("a") });
    apply_from(&mut catalog, 7, OpenLog { incarnation: Incarnation(1), log_id: None });
    assert_eq!(ends(&Catalog::decode(&catalog.encode()).unwrap()), [40, 9]);
    assert_eq!(ends(&catalog.without_storage()), [0, 0]);

    start(&mut catalog, 7);
    apply_from(&mut catalog, 7, record(1, 50));
    assert_eq!(ends(&catalog), [0, 9]);
    apply_from(
        &mut catalog,
        8,
        AcceptLog { last_start: Incarnation(2), is_empty: false, is_complete: false },
    );
    assert_eq!(ends(&catalog), [0, 0]);
}

#[test]
fn recording_an_end_needs_level_16_and_causes_no_other_work() {
    let mut catalog = three_brokers();
    start(&mut catalog, 7);
    assert!(catalog.check_level(&Command::new(record(1, 40).into(), WallMs(1))).is_err());
    let before = catalog.clone();
    assert!(!apply_from(&mut catalog, 7, record(1, 40)).needs_notification());
    assert!(catalog.is_unchanged_since(&before) && catalog.affected_since(&before).is_empty());
    apply_from(&mut catalog, 7, StartIncarnation {});
    assert!(!catalog.is_unchanged_since(&before));
}

#[test]
fn the_uploaded_end_needs_level_20_and_lasts_until_a_loss_is_accepted() {
    let mut catalog = three_brokers();
    start(&mut catalog, 7);
    let uploaded = |end| RecordLogEnd { uploaded: Some(end), ..record(1, 50) };
    assert_eq!(Change::from(uploaded(40)).level(), 20);
    apply_from(&mut catalog, 7, uploaded(40));
    apply_from(&mut catalog, 7, uploaded(30));
    start(&mut catalog, 7);
    apply_from(&mut catalog, 7, uploaded(45));
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap().uploaded_end_of(NodeId(7)), 40);
    assert_eq!(catalog.without_storage().uploaded_end_of(NodeId(7)), 0);
    let accept =
        |is_complete| AcceptLog { last_start: Incarnation(2), is_empty: false, is_complete };
    assert_eq!(Change::from(accept(true)).level(), 20);
    apply_from(&mut catalog, 7, accept(true));
    assert_eq!(catalog.uploaded_end_of(NodeId(7)), 40);
    apply_from(&mut catalog, 7, accept(false));
    assert_eq!(catalog.uploaded_end_of(NodeId(7)), 0);
}
