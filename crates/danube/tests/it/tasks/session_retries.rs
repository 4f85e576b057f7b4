//! Retries of a failed task whose name has passed to a later task.

use super::admin::wait_for_state;
use super::{JOBS, LONG_TIME, ScriptedWorker, ctl, ctl_ok, start};
use crate::harness::Node;
use crate::wire::connect;
use danube_sdk::{Client, NewMessage, Outcome, Step, TaskName, TaskResult, TaskRetry};
use danube_wire::proto::control::ReplayDeadLettersRequest;
use danube_wire::proto::control::control_client::ControlClient;

/// The tasks of one name, in a queue that makes every failure a dead letter.
struct NamedTasks {
    node: Node,
    client: Client,
    worker: ScriptedWorker,
    name: TaskName,
}

impl NamedTasks {
    async fn new() -> NamedTasks {
        let (node, client) = start().await;
        let worker = ScriptedWorker::start(&client, JOBS).await;
        let policy = "--subscription workers --max-redelivery-count 0 --poison-policy dead_letter";
        ctl_ok(&node, &format!("topics set-failure-policy {JOBS} {policy}"));
        NamedTasks { node, client, worker, name: TaskName::new(JOBS, "ann") }
    }

    async fn restart(&self) -> String {
        let started = self.client.restart_named(&self.name, NewMessage::new("")).await;
        started.expect("stored").task
    }

    async fn fail_next(&mut self) -> String {
        let id = self.worker.next().await.0.id();
        wait_for_state(&self.client, &id, "dead_lettered").await;
        id
    }

    async fn continue_next(&mut self) {
        let (task, end) = self.worker.next().await;
        let successor = Step::continue_with(NewMessage::new("history"));
        task.record_with_ack(0, successor).await.expect("recorded");
        end.send(Outcome::Done).expect("the handler is running");
    }

    /// Passes the name to a new task, and finishes that.
    async fn pass_name_on(&mut self) {
        let later = self.restart().await;
        assert_eq!(self.worker.end(Outcome::Done).await.id(), later);
        wait_for_state(&self.client, &later, "done").await;
    }

    async fn take_name(&self, failed: &str) -> String {
        let retried = self.client.retry(failed, TaskRetry::default().take_name()).await;
        retried.expect("the later task has finished").new_task
    }

    #[track_caller]
    fn assert_refused(&self, arguments: &str, why: &str) {
        let run = ctl(&self.node, &format!("tasks retry {arguments}"));
        assert!(run.code != 0 && run.stderr.contains(why), "{arguments}: {run:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_successor_takes_its_name_back_with_its_waiting_signal() {
    let mut tasks = NamedTasks::new().await;
    let client = tasks.client.clone();
    let first = tasks.restart().await;
    client.signal(&first, "message", TaskResult::bytes("waiting"), None).await.expect("stored");
    tasks.continue_next().await;
    let failed = tasks.fail_next().await;

    let later = tasks.restart().await;
    let _running = tasks.worker.next().await;
    for flag in ["", "--take-name"] {
        tasks.assert_refused(&format!("{failed} {flag}"), &format!("tasks cancel {later}`"));
    }
    ctl_ok(&tasks.node, &format!("tasks cancel {later}"));
    wait_for_state(&client, &later, "cancelled").await;
    tasks.assert_refused(&failed, &format!("tasks retry {failed} --take-name"));
    ctl_ok(&tasks.node, &format!("tasks retry {failed} --take-name"));
    tasks.assert_refused(&format!("{failed} --take-name"), "already retried");

    let (retry, end) = tasks.worker.next().await;
    assert_eq!(retry.payload(), "history");
    let signals = retry.steps().await.expect("inherited").signals();
    assert_eq!(Vec::from_iter(signals.iter().map(|signal| signal.value.payload())), ["waiting"]);
    assert_eq!(tasks.restart().await, retry.id());
    end.send(Outcome::Reply("answered".into())).expect("the handler is running");
    for task in [first, tasks.name.to_string()] {
        let result = client.result(task, LONG_TIME).await.expect("done").expect("a result");
        assert_eq!(result.payload(), "answered");
    }

    tasks.pass_name_on().await;
    let continued = format!("has continued it as `{}`", retry.id());
    tasks.assert_refused(&format!("{failed} --take-name --again"), &continued);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_that_was_sent_again_to_the_later_task_is_handled_once() {
    let mut tasks = NamedTasks::new().await;
    let client = tasks.client.clone();
    let send = async |task: &str, id: &'static str| {
        client.signal(task, "message", TaskResult::bytes(id), Some(id)).await.expect("stored");
    };
    let failed = tasks.restart().await;
    send(&failed, "resent").await;
    send(&failed, "waiting").await;
    tasks.fail_next().await;

    let later = tasks.restart().await;
    let (task, end) = tasks.worker.next().await;
    send(&later, "resent").await;
    let taken = TaskResult::bytes(r#"{"signal": "message", "number": 1}"#);
    task.record(0, Step::new("message", taken).tag("wait")).await.expect("recorded");
    end.send(Outcome::Done).expect("the handler is running");
    wait_for_state(&client, &later, "done").await;

    let run = ctl(&tasks.node, &format!("tasks retry {failed} --take-name"));
    assert!(run.stderr.contains(&format!("`{later}` has taken: `resent`")), "{run:?}");
    let (retry, _end) = tasks.worker.next().await;
    let signals = retry.steps().await.expect("inherited").signals();
    assert_eq!(Vec::from_iter(signals.iter().map(|signal| signal.value.payload())), ["waiting"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_retry_finds_its_task_after_the_name_has_passed_on() {
    let mut tasks = NamedTasks::new().await;
    tasks.restart().await;
    let failed = tasks.fail_next().await;
    // The branch has the dead letter, but no record of its replay, as after an interruption.
    let unrecorded = "/default/unrecorded";
    ctl_ok(&tasks.node, &format!("topics branch {JOBS}-dlq {unrecorded}"));
    tasks.pass_name_on().await;
    let retry = tasks.take_name(&failed).await;
    tasks.continue_next().await;
    let successor = tasks.worker.end(Outcome::Done).await.id();
    wait_for_state(&tasks.client, &successor, "done").await;
    tasks.pass_name_on().await;

    let mut control = ControlClient::new(connect(&tasks.node.addresses().admin).await);
    let all = ReplayDeadLettersRequest {
        name: unrecorded.to_owned(),
        dead_letter_topic: Some(unrecorded.to_owned()),
        take_name: true,
        ..ReplayDeadLettersRequest::default()
    };
    let refusal = control.replay_dead_letters(all.clone()).await.expect_err("it needs an offset");
    assert!(refusal.message().contains("single dead letter"), "{refusal}");
    let one = ReplayDeadLettersRequest { offset: Some(0), once: true, ..all };
    let letters = control.replay_dead_letters(one).await.expect("replayed").into_inner().letters;
    assert_eq!(letters[0].new_task, Some(retry), "{letters:?}");
    tasks.assert_refused(&format!("{failed} --take-name --again"), "an earlier retry");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_option_does_not_pass_to_the_next_retry() {
    let mut tasks = NamedTasks::new().await;
    tasks.restart().await;
    let failed = tasks.fail_next().await;
    tasks.pass_name_on().await;
    let retry = tasks.take_name(&failed).await;
    assert_eq!(tasks.fail_next().await, retry);
    tasks.pass_name_on().await;
    tasks.assert_refused(&retry, "to take the name back");
    let second = tasks.take_name(&retry).await;
    assert_eq!(tasks.restart().await, second);
}
