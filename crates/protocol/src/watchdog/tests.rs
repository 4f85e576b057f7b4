//! Tests of the watchdog's timing, and of what a broker does about a fault.

use super::*;
use danube_catalog::change::{
    Change, Command, ConfigureStorage, CreateTopic, LEVEL, RegisterBroker, UpdateReplication,
};
use danube_catalog::{BrokerAddresses, Storage, StorageMode};
use danube_core::{Delivery, Intent, TopicName, WallMs};

const NODE: NodeId = NodeId(7);

fn apply(view: &mut Catalog, node: NodeId, change: impl Into<Change>) {
    view.apply(&Command::new(change.into(), WallMs(1)).from_node(node)).unwrap();
}

fn register(view: &mut Catalog, node: NodeId) {
    let [broker, admin, http, raft] = Default::default();
    let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
    apply(view, node, RegisterBroker { at, level: LEVEL, drained: false });
}

fn create_queue(view: &mut Catalog, name: &str) {
    let create = CreateTopic {
        name: TopicName::parse(name).unwrap(),
        partitions: None,
        intent: Some(Intent::TaskQueue),
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    };
    apply(view, NODE, create);
}

#[derive(Clone, Copy, PartialEq)]
enum Queues {
    Shared,
    Local,
    Both,
}

/// Returns a catalog of three brokers, in which [`NODE`] owns all queues.
fn cluster(queues: Queues) -> Catalog {
    let mut view = Catalog::default();
    register(&mut view, NODE);
    apply(&mut view, NODE, UpdateReplication::Enabled { is_enabled: false, force: false });
    if queues != Queues::Shared {
        create_queue(&mut view, "/default/local");
    }
    if queues != Queues::Local {
        let backend = "filesystem".into();
        let root = "/mnt".into();
        let storage =
            Storage { mode: StorageMode::SharedFs, backend, root, options: Default::default() };
        apply(&mut view, NODE, ConfigureStorage { storage: Some(storage), force: false });
        create_queue(&mut view, "/default/shared");
    }
    register(&mut view, NodeId(8));
    register(&mut view, NodeId(9));
    view
}

fn members(alive: &[u64], suspect: &[u64]) -> [RaftMemberStatus; 3] {
    [7, 8, 9].map(|node| RaftMemberStatus {
        node: NodeId(node),
        is_voter: true,
        is_alive: alive.contains(&node),
        cannot_serve: suspect.contains(&node),
    })
}

fn pending(part: Part, operation: u64) -> Observation {
    Observation { pending: [(part, operation)].into(), ..Observation::default() }
}

fn with_log(log: LogStatus) -> Observation {
    Observation { log, ..Observation::default() }
}

/// Returns a watchdog that has found `found` at each of `checks` checks, with blocked threads.
fn after(checks: u32, found: &Observation) -> Watchdog {
    let mut watchdog = Watchdog::new(NODE);
    for _ in 0..checks {
        watchdog.on_check(found, |_| false);
    }
    watchdog
}

#[test]
fn an_operation_that_blocks_for_ten_checks_is_a_cause_until_it_ends() {
    let causes = [
        (Part::LogWriter, Cause::LogHangs),
        (Part::LogSync, Cause::LogHangs),
        (Part::DiskProbe, Cause::LogHangs),
        (Part::CatalogWriter, Cause::CatalogFails),
        (Part::ServingThread(3), Cause::ThreadBlocked),
        (Part::Heartbeat, Cause::ThreadBlocked),
    ];
    for (part, cause) in causes {
        let mut watchdog = after(10, &pending(part, 1));
        assert_eq!(watchdog.cause, None);
        watchdog.on_check(&pending(part, 1), |_| false);
        assert_eq!(watchdog.cause, Some(cause));
        for _ in 0..FAULT_CHECKS {
            watchdog.on_check(&pending(part, 1), |_| true);
        }
        assert_eq!(watchdog.cause, Some(cause), "it has not ended");
        watchdog.on_check(&pending(part, 2), |_| false);
        assert_eq!(watchdog.cause, None);
    }
}

#[test]
fn a_log_whose_operations_all_block_for_seconds_is_a_cause_until_they_are_fast_again() {
    for (checks_each, is_runnable, is_cause) in
        [(13, false, true), (8, false, true), (4, false, true), (3, false, false), (8, true, false)]
    {
        let mut watchdog = Watchdog::new(NODE);
        for check in 0..100 {
            watchdog.on_check(&pending(Part::LogWriter, check / checks_each), |_| is_runnable);
            if check >= 26 {
                assert_eq!(watchdog.cause, is_cause.then_some(Cause::LogHangs), "{checks_each}");
            }
        }
        for _ in 0..=SLOW_WINDOW_CHECKS - SLOW_UNTIL {
            watchdog.on_check(&Observation::default(), |_| false);
        }
        assert_eq!(watchdog.cause, None);
    }
    let mut watchdog = after(60, &pending(Part::LogWriter, 1));
    watchdog.on_check(&Observation::default(), |_| false);
    assert_eq!(watchdog.cause, None, "a single hang leaves nothing behind");
}

#[test]
fn a_broker_that_is_busy_or_lacks_a_processor_is_not_even_suspect() {
    let view = cluster(Queues::Shared);
    for part in [Part::LogWriter, Part::CatalogWriter, Part::ServingThread(0), Part::Heartbeat] {
        let mut busy = Watchdog::new(NODE);
        let mut starved = Watchdog::new(NODE);
        for check in 0..1_000 {
            busy.on_check(&pending(part, check), |_| false);
            starved.on_check(&pending(part, 1), |_| check % 10 != 0);
            assert_eq!([busy.verdict(&view), starved.verdict(&view)], [Verdict::default(); 2]);
        }
    }
}

#[test]
fn a_broker_steps_aside_only_if_another_one_can_take_over() {
    let view = cluster(Queues::Shared);
    let steps_aside = |alive, suspect| {
        let mut watchdog = after(11, &pending(Part::LogWriter, 1));
        watchdog.on_peers(Some(&members(alive, suspect)), &view);
        let verdict = watchdog.verdict(&view);
        assert_eq!(verdict.cause, Some(Cause::LogHangs));
        assert_eq!(verdict.must_fail_over, verdict.has_stepped_aside);
        verdict.has_stepped_aside
    };
    assert!(steps_aside(&[7, 8, 9], &[7]));
    assert!(steps_aside(&[8, 9], &[7, 8]));
    assert!(!steps_aside(&[7, 8, 9], &[7, 8, 9]), "all brokers share the fault");
    assert!(!steps_aside(&[7, 8], &[7, 8]));
    assert!(!steps_aside(&[9], &[7, 8]), "there is no quorum");
}

#[test]
fn a_broker_stays_aside_until_its_fault_ends_and_is_suspect_for_longer() {
    let view = cluster(Queues::Shared);
    let hung = pending(Part::LogWriter, 1);
    let healthy = members(&[7, 8, 9], &[7]);
    let mut watchdog = after(9, &hung);
    assert!(watchdog.on_check(&hung, |_| false).ask_peers);
    watchdog.on_peers(Some(&healthy), &view);
    watchdog.on_check(&hung, |_| false);
    assert!(!watchdog.verdict(&view).has_stepped_aside, "an earlier response does not count");
    watchdog.on_peers(Some(&healthy), &view);
    assert!(!watchdog.on_check(&hung, |_| false).ask_peers);
    assert!(watchdog.verdict(&view).has_stepped_aside);
    for _ in 1..SUSPECT_FOR_CHECKS {
        watchdog.on_check(&Observation::default(), |_| false);
        assert_eq!(watchdog.verdict(&view), Verdict { is_suspect: true, ..Verdict::default() });
    }
    watchdog.on_check(&Observation::default(), |_| false);
    assert_eq!(watchdog.verdict(&view), Verdict::default());
}

#[test]
fn a_full_disk_is_probed_but_is_no_cause() {
    let full = with_log(LogStatus::Full);
    let mut watchdog = after(100, &full);
    assert_eq!(watchdog.on_check(&full, |_| false), Effects { probe_disk: true, ask_peers: false });
    assert_eq!(watchdog.verdict(&cluster(Queues::Shared)), Verdict::default());
}

#[test]
fn an_idle_disk_is_probed_only_for_a_reason() {
    let probes = |found: Observation| after(2, &found).on_check(&found, |_| false).probe_disk;
    assert!(!probes(Observation::default()));
    assert!(probes(Observation { is_probe_requested: true, ..Observation::default() }));
    assert!(probes(Observation { has_probe_failed: true, ..Observation::default() }));
    assert!(probes(Observation { has_upload_problem: true, ..Observation::default() }));
}

#[test]
fn topics_that_only_a_failing_log_has_are_moved_after_the_others_have_failed_over() {
    let steps = |found: &Observation, queues| {
        let view = cluster(queues);
        let mut watchdog = after(11, found);
        watchdog.on_peers(Some(&members(&[7, 8, 9], &[7])), &view);
        let verdict = watchdog.verdict(&view);
        (verdict.must_fail_over, verdict.must_drain)
    };
    let failing = with_log(LogStatus::Failing);
    assert_eq!(steps(&failing, Queues::Shared), (true, false));
    assert_eq!(steps(&failing, Queues::Both), (true, false));
    assert_eq!(steps(&failing, Queues::Local), (false, true));
    assert_eq!(steps(&pending(Part::LogWriter, 1), Queues::Local), (false, false));
}
