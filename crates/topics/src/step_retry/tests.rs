//! Tests of what a retry keeps, reports and refuses.

mod strict;
mod taken_name;

use super::*;
use danube_core::{Fault, ProducerId};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::task::{RetryPlan, StepEntry};
use danube_wire::record::encode_trusted;
use danube_wire::record::header::POISON_POLICY;
use danube_wire::retry_options::RetryOptions;
use serde_json::json;

/// Appends entries such as `step charge !`: a tag or a kind, a name, and `!` for a failure. A
/// `failed` entry goes on with the tag of its cause, and with `continued`.
fn record(log: &mut Vec<StoredStep>, entries: &str, is_workflow: bool) {
    for text in entries.split(", ") {
        let words: Vec<&str> = text.split(' ').collect();
        let mut entry = StepEntry {
            kind: words[0].to_owned(),
            name: words[1].to_owned(),
            is_failure: words.contains(&"!"),
            ..StepEntry::default()
        };
        match words[0] {
            "signal" => {}
            "spawned" | "outcome" => {
                let spawn = log.iter().find(|step| step.entry.name == entry.name).unwrap();
                entry.index = spawn.entry.index;
                if !words.contains(&"refused") {
                    entry.task = "/default/jobs@1".to_owned();
                }
            }
            tag => {
                let indexed = log.iter().filter(|step| entries::has_own_index(&step.entry));
                let cause =
                    json!({"tag": words.get(2), "is_continued": text.ends_with("continued")});
                entry.index = indexed.count() as u32;
                entry.kind = if tag == "spawn" { tag } else { "step" }.to_owned();
                entry.tag = tag.to_owned();
                entry.value = cause.to_string().into_bytes();
                entry.is_workflow = is_workflow;
                entry.attempt = 1;
                entry.on.extend((tag == "defer").then(|| words[2].to_owned()));
            }
        }
        log.push(StoredStep::of(entry));
    }
}

fn worker(entries: &str) -> Vec<StoredStep> {
    let mut log = Vec::new();
    record(&mut log, entries, false);
    log
}

fn workflow(entries: &str) -> Vec<StoredStep> {
    let mut log = Vec::new();
    record(&mut log, entries, true);
    log
}

/// Parses `start`, the name of the first step, and `+NAME` for a new key.
fn options(text: &str) -> RetryOptions {
    let mut options = RetryOptions::default();
    for word in text.split_whitespace() {
        match word.strip_prefix('+') {
            Some(name) => options.new_keys.push(name.to_owned()),
            None if word == "start" => options.from_start = true,
            None => options.from_step = Some(word.to_owned()),
        }
    }
    options
}

fn retry(log: &mut Vec<StoredStep>, how: &str) -> Result<RetryPlan, Fault> {
    let cut = Cut::decide(log, &options(how), Ending::DeadLettered)?;
    let plan = cut.report(log);
    let head = LogHead { last: Offset(7), len: log.len() as u32 };
    cut.apply(log, head, Offset(1), RetryWait { from: WallMs(1), until: WallMs(2) });
    let indexed = log.iter().filter(|step| entries::has_own_index(&step.entry));
    assert!(indexed.zip(0..).all(|(step, index)| step.entry.index == index), "{log:?}");
    Ok(plan)
}

fn kept(mut log: Vec<StoredStep>, how: &str) -> String {
    retry(&mut log, how).unwrap();
    let shown = log.iter().map(|step| {
        let StepEntry { kind, tag, name, is_failure, .. } = &step.entry;
        let failure = if *is_failure { " !" } else { "" };
        let wait = if step.retry_wait().is_some() { " waits" } else { "" };
        let what = if tag.is_empty() { kind } else { tag };
        format!("{what} {name}{failure}{wait}").trim_end().to_owned()
    });
    shown.collect::<Vec<_>>().join(", ")
}

fn refusal(mut log: Vec<StoredStep>, how: &str) -> String {
    retry(&mut log, how).unwrap_err().message
}

#[test]
fn a_worker_keeps_the_steps_before_the_first_failure_and_all_signals() {
    assert_eq!(kept(worker("step a, signal s, step b"), ""), "step a, signal s, step b");
    let log = worker("step a, step b !, signal s, step c, step d !");
    assert_eq!(kept(log.clone(), ""), "step a, signal s");
    assert_eq!(kept(log, "d"), "step a, step b !, signal s, step c");
    assert_eq!(kept(worker("step a !, step b"), ""), "");
}

#[test]
fn a_worker_watches_failed_children_again_and_forgets_later_spawns() {
    let log = worker("spawn a, spawned a, outcome a !, outcome a ! refused, outcome a, step b");
    assert_eq!(kept(log, ""), "spawn a, spawned a waits, outcome a !, outcome a, step b");
    let log = worker("spawn a, step b !, spawn c, spawned a, spawned c, outcome c, outcome a");
    assert_eq!(kept(log, ""), "spawn a, spawned a waits, outcome a");
}

#[test]
fn a_workflow_continues_at_the_failure_that_ended_it() {
    let mut log = workflow("step extra !, step mail, try pay, step pay !, failed pay step");
    assert_eq!(kept(log.clone(), ""), "step extra !, step mail, void, again pay");
    let plan = retry(&mut log, "").unwrap();
    assert_eq!(plan.repeated, ["pay"]);
    assert_eq!(plan.kept_failures, ["extra"]);
    assert_eq!(
        kept(workflow("step a, timer w, timer w, wait w !, failed w wait"), ""),
        "step a, void, void, again w"
    );
}

#[test]
fn without_a_cause_a_workflow_keeps_every_failure() {
    assert_eq!(kept(workflow("step a !, failed handler"), ""), "step a !");
    assert_eq!(kept(workflow("step a !"), ""), "step a !");
    assert_eq!(retry(&mut workflow("try a, step a, try b"), "").unwrap().repeated, ["b"]);
}

#[test]
fn concurrent_steps_keep_their_results_and_repeat_their_failures() {
    let log = workflow("try c, step a !, step b, step c !, failed a step");
    assert_eq!(kept(log.clone(), ""), "void, again a, step b, again c");
    assert_eq!(kept(log, "a"), "void, again a, step b, again c");
}

#[test]
fn a_workflow_waits_only_for_the_children_that_ended_it() {
    let tolerated = "spawn a, spawned a, outcome a !, join a !";
    let log = format!("{tolerated}, spawn b, spawned b, outcome b !");
    assert_eq!(
        kept(workflow(&format!("{log}, join b !, failed b join")), ""),
        format!("{tolerated}, spawn b, spawned b waits")
    );
    assert_eq!(
        kept(workflow(&format!("{log}, step c !, failed c step")), ""),
        format!("{tolerated}, spawn b, spawned b, again c")
    );
    let one_join = "spawn a, spawn b, outcome a !, outcome b !, join a !";
    assert_eq!(kept(workflow(&format!("{one_join}, failed handler")), ""), one_join);
}

#[test]
fn steps_after_the_failure_need_the_operators_decision() {
    let log = workflow("step pay, step ship !, step refund, failed ship step continued");
    assert!(refusal(log.clone(), "").starts_with("it recorded `refund` after `ship` had failed"));
    assert_eq!(kept(log.clone(), "ship"), "step pay, again ship");
    assert_eq!(kept(log, "pay +pay"), "again pay, again ship, key pay");
    assert!(refusal(workflow("step a !, failed a step, step b"), "").ends_with("--from-step a"));
    let log = workflow("spawn a, outcome a !, join a !, step mail, outcome a !, failed a join");
    assert!(refusal(log.clone(), "").ends_with("--from-step join:a"));
    assert_eq!(kept(log, "join:a"), "spawn a");
}

#[test]
fn a_deferred_task_that_has_run_needs_the_operators_decision() {
    for mut log in [worker, workflow].map(|make| make("defer undo failed, step a")) {
        assert!(refusal(log.clone(), "").ends_with("--from-step handler"));
        assert!(Cut::decide(&log, &options(""), Ending::Blocked).is_ok());
        assert_eq!(retry(&mut log, "handler").unwrap().deferred_again, ["undo"]);
        assert_eq!(log.len(), 2);
    }
    assert_eq!(kept(workflow("defer undo cancelled"), ""), "defer undo");
}

#[test]
fn a_withdrawn_task_has_not_run_and_is_not_owed() {
    let mut log = workflow("defer undo failed, step ship, withdraw undo, step mail");
    log[0].messages.push(bytes::Bytes::new());
    let digest = log[0].deferral().unwrap().digest;
    log[2].withdrawn_digests.push(digest.0.to_vec());
    assert_eq!(retry(&mut log.clone(), "").unwrap().deferred_again, [""; 0]);

    let mut before_withdrawal = log.clone();
    let armed = "was withdrawn, and is armed until the retry withdraws it again: `undo`";
    assert_eq!(retry(&mut before_withdrawal, "ship").unwrap().warnings, [armed]);
    for how in ["mail", "undo"] {
        assert_eq!(retry(&mut log.clone(), how).unwrap().warnings, [""; 0], "{how}");
    }
    assert!(before_withdrawal[0].defers());
    assert!(before_withdrawal.iter().all(|step| step.withdrawn_digests.is_empty()));

    retry(&mut log, "start").unwrap();
    assert!(!log.iter().any(StoredStep::defers));
}

#[test]
fn the_answer_to_a_patch_outlasts_an_earlier_step() {
    let log = workflow("step a, patch p, signal s, step b");
    assert_eq!(kept(log.clone(), "a"), "again a, patch p, signal s, again b, void");
    assert_eq!(kept(log, "start"), "void, patch p");
}

#[test]
fn a_new_key_lasts_until_the_step_gets_another() {
    let mut log = workflow("step a, step b");
    retry(&mut log, "start +a").unwrap();
    let salt = |log: &[StoredStep]| {
        log.iter().rfind(|step| step.entry.tag == "key").map(|step| step.entry.value.clone())
    };
    let first = salt(&log);
    for how in ["", "a", "start", "a +a"] {
        record(&mut log, "step a !, failed a step", true);
        retry(&mut log, how).unwrap();
        assert_eq!(salt(&log) == first, how != "a +a", "{how}");
    }
    assert_eq!(
        kept(workflow("spawn a, spawn a/2, step b"), "a +a"),
        "again a, again a/2, again b, key a, key a/2"
    );
}

#[test]
fn a_call_keeps_its_first_marker_through_later_retries() {
    let mut log = workflow("step a, step b !, failed b step");
    retry(&mut log, "a").unwrap();
    record(&mut log, "step a !, failed a step", true);
    assert_eq!(kept(log.clone(), ""), "again a, again b");
    assert_eq!(kept(log, "start"), "");
}

#[test]
fn a_race_is_decided_again_only_after_an_earlier_step() {
    let mut log = workflow("step a, race race, step b !, failed b step");
    assert_eq!(kept(log.clone(), ""), "step a, race race, again b");
    assert_eq!(kept(log.clone(), "a"), "again a, void, again b");
    assert_eq!(retry(&mut log, "a").unwrap().repeated, ["a", "b"]);
}

#[test]
fn a_changed_log_has_another_length() {
    assert_eq!(kept(worker("step a !"), "+a"), "key a, void");
}

#[test]
fn a_name_that_would_have_no_effect_is_refused() {
    let log = workflow("step a, sleep s, step b !, failed b step");
    assert!(refusal(log.clone(), "c").ends_with("it has `a`, `sleep:s`, `b`"));
    assert!(refusal(log.clone(), "start +s").ends_with("it has `a`, `b`"));
    assert!(refusal(log, "+a").contains("would not run again"));
}

#[test]
fn without_its_log_a_workflow_starts_over_only_on_request() {
    assert!(Cut::without_log(&options(""), true).is_err());
    assert!(Cut::without_log(&options("start +a"), true).is_ok());
    assert!(Cut::without_log(&options(""), false).is_ok());
    assert!(Cut::without_log(&options("a"), false).is_err());
}

#[test]
fn dead_logs_last_as_long_as_the_longest_dead_letter_within_a_limit() {
    let kept_ms = |limits: &[u64]| dead_kept_ms(limits.iter().copied());
    assert_eq!(kept_ms(&[5, 9]), 9);
    assert_eq!([kept_ms(&[5, 0]), kept_ms(&[u64::MAX])], [DEAD_KEPT_MS_MAX; 2]);
    assert_eq!(kept_ms(&[]), DEAD_LETTERS_KEPT_MS);
}

#[test]
fn only_a_retry_in_the_partition_and_subscription_of_the_failure_inherits() {
    let head = LogHead { last: Offset(7), len: 3 };
    let log = DeadLog { head, copy: Some(Offset(9)) };
    let stored = log.location(TopicId(5));
    assert_eq!(stored, "5:7:3@9");
    let inherited = |extra: (&str, &str), queue: u32, subscription: &str| {
        let attributes = [(ORIGINAL_STEPS, stored.as_str()), (REPLAYED_SUBSCRIPTION, "a"), extra];
        let attributes = attributes.map(|(name, value)| (name.into(), value.into())).into();
        let message = StreamMessage { attributes, ..StreamMessage::default() };
        let message = Record::parse(encode_trusted(ProducerId(1), &message)).unwrap();
        inherited_log(&message, TopicId(queue), &SubscriptionName::parse(subscription).unwrap())
    };
    let plain = ("colour", "blue");
    assert_eq!(inherited(plain, 5, "a"), Some(log));
    assert_eq!(inherited(plain, 6, "a"), None);
    assert_eq!(inherited(plain, 5, "b"), None);
    assert_eq!(inherited((POISON_POLICY, "dead_letter"), 5, "a"), None);
}
