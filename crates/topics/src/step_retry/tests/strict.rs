//! Tests of what a retry keeps of strict steps.

use super::*;
use serde_json::Value;

/// Appends the start of a strict step.
fn start(log: &mut Vec<StoredStep>, name: &str, fingerprint: &str) {
    record(log, &format!("again {name}"), true);
    let entry = &mut log.last_mut().unwrap().entry;
    entry.value = br#"{"tag": "step", "start": true}"#.to_vec();
    fingerprint.clone_into(&mut entry.fingerprint);
}

/// Retries the task, and describes its `again` entries.
fn markers(log: &mut Vec<StoredStep>, how: &str) -> String {
    retry(log, how).unwrap();
    let entries = log.iter().map(|step| &step.entry).filter(|entry| entry.tag == "again");
    let shown =
        entries.map(|StepEntry { name, value, fingerprint, attempt, is_workflow, .. }| {
            assert!(*attempt == 0 && *is_workflow, "{name}");
            let value: Value = serde_json::from_slice(value).unwrap();
            if value == json!({"used_key": true}) {
                format!("used {name} {fingerprint}")
            } else if value == json!({"tag": "step", "start": true}) {
                format!("start {name} {fingerprint}")
            } else {
                format!("again {name}")
            }
        });
    shown.collect::<Vec<_>>().join(", ")
}

fn failed_payment() -> Vec<StoredStep> {
    let mut log = workflow("step quote");
    start(&mut log, "pay", "10");
    record(&mut log, "try pay", true);
    start(&mut log, "pay", "20");
    record(&mut log, "step pay !, failed pay step", true);
    log
}

#[test]
fn a_repeated_step_keeps_one_start_with_its_last_arguments() {
    let mut log = failed_payment();
    assert_eq!(markers(&mut log, ""), "start pay 20, again pay");
    start(&mut log, "pay", "30");
    record(&mut log, "step pay, step mail !, failed mail step", true);
    assert_eq!(markers(&mut log, ""), "start pay 30, again pay, again mail");
    assert_eq!(markers(&mut log, "start"), "used pay 30");
}

#[test]
fn a_new_key_removes_what_the_old_one_was_used_for() {
    assert_eq!(markers(&mut failed_payment(), "+pay"), "again pay");
    assert_eq!(markers(&mut failed_payment(), "start +pay"), "");
    let mut log = failed_payment();
    assert_eq!(markers(&mut log, "start"), "used pay 20");
    assert_eq!(markers(&mut log, "+pay"), "");
}

#[test]
fn a_used_key_outlasts_retries_until_the_next_start() {
    let mut log = failed_payment();
    for how in ["start", "", "start"] {
        assert_eq!(markers(&mut log, how), "used pay 20");
        assert_eq!(log.iter().filter(|step| step.entry.tag != "void").count(), 1);
    }
    start(&mut log, "pay", "30");
    assert_eq!(markers(&mut log, ""), "start pay 30");
}

#[test]
fn a_used_key_keeps_the_digests_of_its_start() {
    let mut log = workflow("step quote");
    start(&mut log, "pay", "10");
    let value = json!({"tag": "step", "start": true, "inputs": {"fn.to": "01"}});
    log.last_mut().unwrap().entry.value = value.to_string().into_bytes();
    for _ in 0..2 {
        retry(&mut log, "start").unwrap();
        let used = log.iter().map(|step| &step.entry).find(|entry| entry.tag == "again").unwrap();
        let value: Value = serde_json::from_slice(&used.value).unwrap();
        assert_eq!(value, json!({"used_key": true, "inputs": {"fn.to": "01"}}));
    }
}

#[test]
fn a_step_that_reacted_to_the_failure_need_not_be_reached_unless_its_result_is_kept() {
    let mut log = workflow("step ship !");
    start(&mut log, "refund", "10");
    record(&mut log, "step refund, failed ship step continued", true);
    assert_eq!(markers(&mut log.clone(), "ship"), "again ship, used refund 10");
    assert_eq!(markers(&mut log.clone(), "ship +refund"), "again ship");
    assert_eq!(markers(&mut log, "handler"), "start refund 10");
}

#[test]
fn the_records_of_changes_stay_although_they_follow_the_failure() {
    for name in ["accepted changes", "changed inputs"] {
        let mut log = workflow("step ship !, again accepted");
        let entry = &mut log.last_mut().unwrap().entry;
        name.clone_into(&mut entry.name);
        entry.value = b"{}".to_vec();
        record(&mut log, "step refund, failed ship step continued", true);
        assert_eq!(markers(&mut log, "ship"), format!("again ship, again {name}"));
    }
}
