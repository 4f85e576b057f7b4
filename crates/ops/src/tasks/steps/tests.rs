//! Tests how the timeline shows questions and withdrawn deferred tasks.

use super::timeline::{Steps, Timeline};
use crate::questions::Question;
use danube_wire::proto::task::{ReadStepsResponse, StepEntry, Task};
use danube_wire::task_log::{kind, tag};
use serde_json::{Value, json};

const SIGNAL: &str = "x-danube-ask-0123456789abcdef0123456789abcdef";

fn entry(tag: &str, name: &str, value: &Value) -> StepEntry {
    StepEntry {
        kind: kind::STEP.to_owned(),
        tag: tag.to_owned(),
        name: name.to_owned(),
        value: value.to_string().into_bytes(),
        attempt: 1,
        is_workflow: true,
        ..StepEntry::default()
    }
}

fn question(text: &str) -> StepEntry {
    entry(tag::STEP, "refund", &json!({"signal": SIGNAL, "question": text}))
}

fn timeline(task: &Task, mut entries: Vec<StepEntry>) -> Steps {
    for (entry, position) in entries.iter_mut().zip(1..) {
        entry.position = position;
    }
    let len = entries.len() as u32;
    let mut timeline = Timeline::new(len);
    timeline.add(ReadStepsResponse { entries, len, ..ReadStepsResponse::default() });
    timeline.finish(task, 50, None)
}

/// Returns the kind, name and detail of each row.
fn rows(entries: Vec<StepEntry>) -> Value {
    let steps = json!(timeline(&Task::default(), entries));
    let rows = steps["entries"].as_array().expect("a list").iter();
    rows.map(|row| json!([row["kind"], row["name"], row["detail"]])).collect()
}

#[test]
fn a_question_is_shown_with_its_text_and_its_answer() {
    for (value, detail) in [
        (json!(true), json!("approved")),
        (json!(false), json!("rejected")),
        (json!(7), json!(null)),
    ] {
        let answer = StepEntry { kind: kind::SIGNAL.to_owned(), ..entry("", SIGNAL, &value) };
        let wait = entry(tag::WAIT, SIGNAL, &json!({"signal": SIGNAL, "number": 0}));
        assert_eq!(
            rows(vec![question("Refund 20 EUR?"), answer, wait]),
            json!([["ask", "refund", "Refund 20 EUR?"], ["answer", "refund", detail]])
        );
    }
}

#[test]
fn a_question_that_has_timed_out_says_so() {
    let wait = entry(tag::WAIT, &format!("refund/{SIGNAL}"), &json!({"timed_out": true}));
    assert_eq!(rows(vec![question("A?"), wait])[1], json!(["wait", "refund", "timed out"]));
}

#[test]
fn an_abandoned_question_is_closed_and_its_answer_is_not_taken() {
    let answer = StepEntry { kind: kind::SIGNAL.to_owned(), ..entry("", SIGNAL, &json!(true)) };
    let unsent = StepEntry { is_failure: true, ..entry(tag::STEP, "refund/notify", &json!({})) };
    let lost = entry(tag::RACE, "race", &json!({"returned": ["step refund"], "cancelled": []}));
    for (end, why) in [(unsent, "its notify step has failed"), (lost, "it has lost a race")] {
        let rows = rows(vec![question("A?"), answer.clone(), end]);
        assert_eq!(rows[0], json!(["ask", "refund", format!("A? (closed: {why})")]));
        assert_eq!(rows[1], json!(["answer", "refund", "approved, but not taken"]));
    }
}

#[test]
fn an_open_question_gets_its_whole_text() {
    let text = "long ".repeat(1_000);
    let cut =
        |signal: &str| Question { signal: signal.into(), text: "long…".into(), is_cut: true };
    let mut open = [cut(SIGNAL), cut("x-danube-ask-0")];
    timeline(&Task::default(), vec![question(&text)]).complete_questions(&mut open);
    assert_eq!((&open[0].text, open[0].is_cut), (&text, false));
    assert!(open[1].is_cut);
}

#[test]
fn a_withdrawn_task_is_shown_as_withdrawn_however_its_parent_ends() {
    let defer = |name| StepEntry { on: vec!["done".into()], ..entry(tag::DEFER, name, &json!(0)) };
    let withdraw =
        StepEntry { withdraws: vec!["refund".into()], ..entry(tag::WITHDRAW, "refund", &json!(0)) };
    let done = Task { state: "done".into(), ..Task::default() };
    for (task, end) in [
        (done.clone(), ": started"),
        (Task { is_publish_failing: true, ..done.clone() }, ": pending"),
        (Task { continued_as: "/a/b@1".into(), ..done }, ": passed on"),
    ] {
        let log = vec![defer("refund"), withdraw.clone(), defer("refund#2")];
        let text = timeline(&task, log).lines("/a/b@0").join("\n");
        let lines = Vec::from_iter(text.lines().skip(1));
        assert!(lines[0].ends_with(": withdrawn"), "{text}");
        assert!(lines[1].ends_with("withdrew refund"), "{text}");
        assert!(lines[2].ends_with(end), "{text}");
    }
}
