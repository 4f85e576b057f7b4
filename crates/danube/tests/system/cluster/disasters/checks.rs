//! Checks how each acknowledged task has ended. Every queue must have a worker.

use super::handlers::{
    CHILDREN, EXPORTED_PLAIN, PARENTS, POISON, SharedLedger, children_of, notice_of, text,
};
use crate::cluster::TIMEOUT;
use crate::cluster::operator_errors::ctl;
use crate::harness::Node;
use danube_sdk::{Client, Error};
use std::collections::BTreeSet;
use tokio::time::timeout;

pub(super) async fn check_tasks(node: &Node, client: &Client, ledger: &SharedLedger) {
    let submitted = ledger.borrow().submitted.clone();
    let mut dead_parents = BTreeSet::new();
    let mut dead_children = BTreeSet::new();
    for (payload, id) in &submitted {
        check_end(node, client, id, payload).await;
        if id.starts_with(EXPORTED_PLAIN) {
            await_export_and_run(payload, ledger).await;
        }
        if !id.starts_with(PARENTS) {
            continue;
        }
        check_steps(client, id, payload, ledger).await;
        let [_, bad] = children_of(payload);
        dead_children.insert(bad);
        if payload.ends_with(POISON) {
            dead_parents.insert(payload.clone());
        } else {
            await_export_and_run(&notice_of(payload), ledger).await;
        }
    }
    check_dead_letters(client, PARENTS, dead_parents).await;
    check_dead_letters(client, CHILDREN, dead_children).await;
    for (payload, ids) in &ledger.borrow().delivered {
        assert_eq!(ids.len(), 1, "`{payload}` was stored more than once: {ids:?}");
        assert!(!payload.ends_with(&notice_of(POISON)), "`{payload}` is from a failed parent");
    }
}

pub(super) async fn check_end(node: &Node, client: &Client, id: &str, payload: &str) {
    let is_poison = payload.ends_with(POISON);
    match client.result(id, TIMEOUT).await {
        Ok(Some(result)) if !is_poison && result.payload() == payload => {}
        Err(Error::TaskFailed { state, error, .. })
            if is_poison && state == "dead_lettered" && error.kind() == "Poison" => {}
        other => panic!("`{payload}`: {other:?}\n{:?}", ctl(node, &format!("tasks get {id}"))),
    }
}

/// Checks that a parent has kept its confirmed step, and has the true outcome of each child.
async fn check_steps(client: &Client, id: &str, payload: &str, ledger: &SharedLedger) {
    let log = client.steps(id).await.unwrap_or_else(|error| panic!("`{payload}`: {error}"));
    let stored = log.named("step", "plan").map(|step| text(&step.value.payload()));
    let stored = BTreeSet::from_iter(stored);
    let confirmed = ledger.borrow().plans.get(payload).cloned().unwrap_or_default();
    assert!(stored.len() == 1 && confirmed.is_subset(&stored), "{id}: {confirmed:?}, {log:?}");
    let mut outcomes = Vec::from_iter(log.named("outcome", "ask"));
    outcomes.sort_by_key(|outcome| outcome.child);
    let states = Vec::from_iter(outcomes.iter().map(|outcome| outcome.state.as_str()));
    assert_eq!(states, ["done", "dead_lettered"], "{id}: {log:?}");
    let [good, _] = children_of(payload);
    assert_eq!(text(&outcomes[0].value.payload()), good, "{id}");
}

async fn await_export_and_run(payload: &str, ledger: &SharedLedger) {
    let mut updates = ledger.subscribe();
    let exported = updates.wait_for(|ledger| ledger.exported.contains(payload));
    assert!(timeout(TIMEOUT, exported).await.is_ok(), "`{payload}` never reached the exporter");
    let delivered = updates.wait_for(|ledger| ledger.delivered.contains_key(payload));
    assert!(timeout(TIMEOUT, delivered).await.is_ok(), "`{payload}` never reached a worker");
}

/// Checks that each of the `missing` payloads has a dead letter, and none before the last has two.
async fn check_dead_letters(client: &Client, queue: &str, mut missing: BTreeSet<String>) {
    let consumer = client.consumer(&format!("{queue}-dlq"), "audit").subscribe().await;
    let consumer = consumer.expect("subscribes");
    let mut offsets = BTreeSet::new();
    let mut payloads = BTreeSet::new();
    while !missing.is_empty() {
        let Ok(Ok(message)) = timeout(TIMEOUT, consumer.next()).await else {
            panic!("{queue} has no dead letters for {missing:?}");
        };
        let payload = text(&message.payload());
        missing.remove(&payload);
        if offsets.insert(message.offset()) {
            assert!(payloads.insert(payload.clone()), "`{payload}` has two dead letters");
        }
        drop(consumer.ack(&message));
    }
}
