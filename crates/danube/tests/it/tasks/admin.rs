//! Listings, retries, pauses and schedules through the Rust SDK.

use super::{JOBS, LONG_TIME, ScriptedWorker, ctl_ok, start};
use crate::wire::within;
use danube_sdk::{
    Client, NewMessage, Outcome, Park, Schedule, Step, TaskFilter, TaskResult, TaskRetry,
};
use std::time::Duration;

pub(super) async fn wait_for_state(client: &Client, task: &str, state: &str) {
    within(state, async {
        while client.task(task).await.expect("known").state != state {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_list_the_tasks_that_wait_for_a_signal() {
    let (_node, client) = start().await;
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let long = "x".repeat(256);
    let too_many = [long.as_str(), &long, &long, &long, "approval"];
    let mut ids = Vec::new();
    for signals in [&["approval", "\"veto\""][..], &["other"], &too_many] {
        let message = NewMessage::new("").fairness_key("acme");
        let id = client.submit(JOBS, message).await.expect("stored").to_string();
        scripted.end(Outcome::Park(Park::for_signals(signals, 0))).await;
        wait_for_state(&client, &id, "parked").await;
        ids.push(id);
    }

    let filter = TaskFilter::new("jobs").signal("approval").limit(1);
    let mut page = client.task_page(&filter, None).await.expect("lists");
    let mut tasks = page.tasks;
    assert_eq!(tasks.len(), 1);
    while let Some(cursor) = page.next_cursor {
        page = client.task_page(&filter, Some(&cursor)).await.expect("lists");
        tasks.extend(page.tasks);
    }
    assert_eq!(Vec::from_iter(tasks.iter().map(|task| &task.id)), [&ids[0], &ids[2]]);
    assert_eq!(tasks[0].key.as_deref(), Some("acme"));
    assert_eq!(tasks[0].signals, ["approval", "\"veto\""]);
    assert!(!tasks[0].has_unnamed_signals && tasks[1].has_unnamed_signals);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_task_is_retried_in_a_paused_queue_with_a_schedule() {
    let (node, client) = start().await;
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let policy = "--subscription workers --max-redelivery-count 0 --poison-policy block";
    ctl_ok(&node, &format!("topics set-failure-policy {JOBS} {policy}"));
    let id = client.submit(JOBS, NewMessage::new("")).await.expect("stored").to_string();
    let (task, end) = scripted.next().await;
    let charge = Step::new("charge", TaskResult::bytes(vec![1])).tag("step");
    task.record(0, charge).await.expect("recorded");
    client.retry(&id, TaskRetry::default()).await.expect_err("it is running");
    drop(end);
    wait_for_state(&client, &id, "blocked").await;

    client.pause_queue("jobs", None).await.expect("pauses");
    let retried = client.retry(&id, TaskRetry::from_step("charge")).await.expect("it has failed");
    assert_eq!(retried.new_task, id);
    assert_eq!(retried.repeated, ["charge"]);
    assert!(ctl_ok(&node, "topics describe jobs").to_lowercase().contains("paused"));
    client.resume_queue("jobs", None).await.expect("resumes");
    scripted.end(Outcome::Done).await;
    assert_eq!(client.result(&id, LONG_TIME).await, Ok(None));

    let daily = Schedule::cron("0 6 * * *", "UTC");
    client.schedule(JOBS, "daily", daily, NewMessage::new("")).await.expect("stored");
    let schedules = client.schedules("jobs").await.expect("lists");
    assert!(matches!(&schedules[..], [only] if only.name == "daily" && only.next_ms.is_some()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_for_one_wait_does_not_reach_the_next() {
    let (_node, client) = start().await;
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let id = client.submit(JOBS, NewMessage::new("")).await.expect("stored").to_string();
    let mut park = async |question: &str| {
        scripted.end(Outcome::Park(Park::yes_or_no(question))).await;
        wait_for_state(&client, &id, "parked").await;
        client.task(&id).await.expect("known").wait_id.expect("it is parked")
    };
    let small = park("Refund 20 EUR?").await;
    client.answer_wait(&id, &small, true).await.expect("it is the present wait");
    let large = park("Refund 9000 EUR?").await;
    client.answer_wait(&id, &small, true).await.expect_err("that wait is over");
    client.answer_wait(&id, "", true).await.expect_err("it names no wait");
    client.answer_wait(&id, &large, false).await.expect("it is the present wait");
    assert_eq!(scripted.end(Outcome::Done).await.approved(), Some(false));
}
