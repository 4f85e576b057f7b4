//! The commands of `danube ctl tasks` that submit, await, inspect and retry tasks.

use super::{LONG_TIME, ctl, ctl_ok, start};
use crate::harness::{Node, danube};
use crate::results::{Finished, worker};
use serde_json::{Value, json};

#[track_caller]
fn read(node: &Node, line: &str) -> Value {
    serde_json::from_str(&ctl_ok(node, &format!("{line} -o json"))).expect("JSON")
}

fn column(rows: &Value, name: &str) -> Value {
    rows.as_array().expect("a list").iter().map(|row| row[name].clone()).collect()
}

#[track_caller]
fn assert_fails(node: &Node, line: &str, code: i32, reason: &str) {
    let run = ctl(node, line);
    assert!(run.code == code && run.stderr.contains(reason), "{line}: {run:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_of_a_wait_says_how_the_task_ended() {
    let (node, client) = start().await;
    assert_eq!(ctl_ok(&node, "tasks submit jobs -m hello"), "/default/jobs@0\n");
    assert_fails(&node, "tasks result jobs@0", 10, "is waiting");
    assert_fails(&node, "tasks result jobs@0 --wait 50ms", 10, "is waiting");
    assert_fails(&node, "tasks result jobs@9 --wait 60s", 1, "there is no task");
    let _worker = worker(&client).await;
    assert_eq!(ctl_ok(&node, "tasks result jobs@0 --wait 60s"), "\"hello\"\n");
    assert_fails(&node, "tasks submit jobs -m permanent --wait 60s", 1, "Gone: no customer");
    assert_fails(&node, "tasks submit jobs -m ask --wait 60s --stop-if-parked", 10, "may I?");
    ctl_ok(&node, "tasks cancel jobs@2 --reason obsolete");
    assert_fails(&node, "tasks result jobs@2 --wait 60s", 1, "cancelled (obsolete)");
    assert_eq!(ctl_ok(&node, "tasks submit jobs -m 100000 --wait 60s").trim().len(), 100_000);
    assert_eq!(read(&node, "tasks get jobs@3")["tasks"][0]["result"]["is_truncated"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn submit_labels_its_payload_and_refuses_a_topic_that_keeps_nothing() {
    let (node, client) = start().await;
    assert_fails(&node, "tasks submit jobs -m a --wait soon", 2, "soon");
    assert!(!ctl_ok(&node, "topics list").contains("jobs"));
    let mut scripted = super::ScriptedWorker::start(&client, super::JOBS).await;
    for (flags, content_type) in [
        ("[1]", "application/json"),
        ("one", "text/plain; charset=utf-8"),
        ("1 -a content-type=text/csv", "text/csv"),
    ] {
        ctl_ok(&node, &format!("tasks submit jobs -m {flags}"));
        assert_eq!(
            scripted.end(danube_sdk::Outcome::Done).await.attribute("content-type"),
            Some(content_type)
        );
    }
    ctl_ok(&node, "topics create volatile --intent realtime");
    assert_fails(&node, "tasks submit volatile -m lost", 1, "--intent task_queue");
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_tasks_are_shown_and_listed() {
    let (node, client) = start().await;
    Finished::run(&client).await;
    for (task, parts) in [
        ("jobs@0", ["done", "\"flaky\"", "Error: not yet", "succeeded"]),
        ("jobs@1", ["dead_lettered", "half", "Gone: no customer", "  | line 2"]),
    ] {
        let shown = ctl_ok(&node, &format!("tasks get {task}"));
        assert!(parts.iter().all(|part| shown.contains(part)), "{shown}");
    }
    for (state, offset) in [("done", 0), ("failed", 1), ("dead_lettered", 1)] {
        let listed = read(&node, &format!("tasks list --state {state}"));
        assert_eq!(column(&listed["tasks"], "id"), json!([format!("/default/jobs@{offset}")]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_replays_one_dead_letter_once() {
    for (partitions, queue) in [(0, "/default/jobs"), (1, "/default/jobs-part-0")] {
        let (node, client) = start().await;
        ctl_ok(&node, &format!("topics create jobs --intent task_queue --partitions {partitions}"));
        Finished::run(&client).await;
        Finished::run(&client).await;
        assert_fails(&node, &format!("tasks retry {queue}@0"), 1, "it is done");
        let retry = format!("tasks retry {queue}@3");
        assert_eq!(read(&node, &retry)["new_task"], format!("{queue}@4"));
        assert_fails(&node, &retry, 1, "already retried");
        assert_eq!(read(&node, &format!("{retry} --again"))["new_task"], format!("{queue}@5"));
        assert_eq!(read(&node, "tasks list")["states"]["waiting"], 2);
        // A copy that fails is retried under its own ID.
        let _worker = worker(&client).await;
        assert_fails(&node, &format!("tasks result {queue}@4 --wait 60s"), 1, "Gone");
        assert_eq!(
            read(&node, &format!("tasks retry {queue}@4"))["new_task"],
            format!("{queue}@6")
        );
    }
}

#[test]
fn schedules_are_listed_once_across_topics() {
    let node = Node::start();
    for (topic, partitions) in [("b", 2), ("a", 0)] {
        ctl_ok(
            &node,
            &format!("topics create {topic} --intent task_queue --partitions {partitions}"),
        );
        ctl_ok(&node, &format!("tasks schedule {topic} tick --every 1d"));
    }
    let topics = |line: &str| column(&read(&node, line)["schedules"], "topic");
    assert_eq!(topics("tasks schedules"), json!(["/default/a", "/default/b"]));
    assert_eq!(topics("tasks schedules b"), json!(["/default/b"]));
    assert_fails(&node, "tasks schedules c", 1, "/default/c");
}

fn failed(node: &Node) -> Value {
    column(&read(node, "tasks list --state failed")["tasks"], "id")
}

#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_retries_make_one_copy_of_each_task() {
    let (node, client) = start().await;
    Finished::run(&client).await;
    Finished::run(&client).await;
    let admin = node.addresses().admin.as_str();
    let retry = |task| danube(&["ctl", "tasks", "retry", task, "--endpoint", admin]);
    let runs = std::thread::scope(|scope| {
        ["jobs@1", "jobs@3", "jobs@1", "jobs@3", "jobs@1", "jobs@3"]
            .map(|task| scope.spawn(move || retry(task)))
            .map(|thread| thread.join().expect("no panic"))
    });
    let refused = runs.iter().filter(|run| run.stderr.contains("already retried"));
    assert_eq!(refused.count(), 4, "{runs:?}");
    assert_eq!(read(&node, "tasks list")["states"]["waiting"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retried_task_keeps_its_error_and_is_no_longer_listed_as_failed() {
    let (mut node, client) = start().await;
    let first = Finished::run(&client).await;
    ctl_ok(&node, "tasks retry jobs@1");
    node.kill();
    node.restart();
    assert_eq!(failed(&node), json!([]));
    assert_eq!(read(&node, "tasks get jobs@1")["tasks"][0]["is_retried"], true);
    let dead = client.task("jobs@1").await.expect("found");
    assert_eq!((dead.state.as_str(), dead.history.len()), ("dead_lettered", 1));
    assert_eq!(dead.retried_as.as_deref(), Some("/default/jobs@2"));

    let worker = worker(&client).await;
    assert_fails(&node, "tasks result jobs@2 --wait 60s", 1, "Gone");
    first.check(&client).await;
    worker.close(LONG_TIME).await;
    assert_eq!(failed(&node), json!(["/default/jobs@2"]));
    ctl_ok(&node, "topics replay-dlq jobs");
    assert_eq!(failed(&node), json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_task_is_retried_under_its_own_id_with_all_its_retries() {
    for restarts in [false, true] {
        let (mut node, client) = start().await;
        ctl_ok(&node, "topics create jobs --intent task_queue");
        let first = worker(&client).await;
        ctl_ok(&node, "topics set-failure-policy jobs -s workers --poison-policy block");
        assert_fails(&node, "tasks submit jobs -m permanent --wait 60s", 1, "Gone");
        first.close(LONG_TIME).await;
        if restarts {
            node.kill();
            node.restart();
        }
        assert_eq!(ctl_ok(&node, "tasks retry jobs@0"), "retried /default/jobs@0\n");
        if restarts {
            node.kill();
            node.restart();
        }
        assert_fails(&node, "tasks retry jobs@0", 1, "it is waiting");
        assert_eq!(failed(&node), json!([]));
        let mut scripted = super::ScriptedWorker::start(&client, super::JOBS).await;
        drop(scripted.next().await);
        assert_eq!(scripted.end(danube_sdk::Outcome::Reply("fixed".into())).await.attempt(), 2);
        assert_eq!(ctl_ok(&node, "tasks result jobs@0 --wait 60s").trim(), "fixed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_has_the_key_and_the_checkpoint_of_its_task_and_gives_its_result() {
    let (node, client) = start().await;
    let work = |task: danube_sdk::Task| async move {
        let key = task.idempotency_key()?;
        match task.checkpoint() {
            Some(first) => {
                Ok(danube_sdk::Outcome::Reply((first == key.as_bytes()).to_string().into()))
            }
            None => {
                task.progress("charged", Some(key.into_bytes())).await?;
                Err(danube_sdk::TaskError::new("Gone", "no customer").permanent().into())
            }
        }
    };
    let _worker = client.worker("jobs", "workers").start(work).await.expect("starts");
    assert_fails(&node, "tasks submit jobs -m pay --wait 60s", 1, "Gone");
    ctl_ok(&node, "tasks retry jobs@0");
    let result = client.result("jobs@0", LONG_TIME).await.expect("succeeds").expect("a result");
    assert_eq!(result.payload(), "true");
    let retry = client.task("jobs@1").await.expect("found");
    assert_eq!(retry.retry_of.as_deref(), Some("/default/jobs@0"));
}
