//! Steps and output through the Rust SDK.

use super::{JOBS, LONG_TIME, start};
use crate::wire::within;
use danube_core::task::LARGE_VALUE_LEN_MAX;
use danube_sdk::{
    Client, Error, NewMessage, Outcome, Park, Step, Task, TaskEnd, TaskResult, Worker,
};
use std::time::Duration;

type Handled = Result<Outcome, Box<dyn std::error::Error + Send + Sync>>;

/// Spawns two children, waits for them and for a signal, and acks with a last child.
async fn parent(task: Task) -> Handled {
    let mut log = task.steps().await?;
    task.emit("main", &[format!("{} steps", log.next_index())]).await?;
    if log.next_index() == 0 {
        task.record(0, Step::new("plan", TaskResult::json(&["a", "b"])?).tag("step")).await?;
        task.record(1, Step::spawn("ask", JOBS, ["a", "b"].map(NewMessage::new))).await?;
        log = task.steps().await?;
    }
    let open = 2 - log.named("outcome", "ask").count() as u32;
    if open > 0 {
        return Ok(Outcome::Park(Park::for_children("waiting for children", log.seen(), open)));
    }
    let Some(signal) = log.named("signal", "approval").next() else {
        return Ok(Outcome::Park(Park::for_steps(r#"waiting for signal "approval""#, log.seen())));
    };
    task.emit("main", &[", approved"]).await?;
    task.record_with_ack(2, Step::spawn("notify", "notices", [NewMessage::new("done")])).await?;
    task.set_result(signal.value.clone());
    Ok(Outcome::Done)
}

async fn obey(task: Task) -> Handled {
    let step = |len: usize| Step::new("s", TaskResult::bytes(vec![0; len]));
    match &task.payload()[..] {
        b"parent" => return parent(task).await,
        b"large" => task.record(0, step((1 << 20) + 1)).await?,
        b"huge" => task.record(0, step(8 << 20)).await?,
        b"allowed" => {
            let value = TaskResult::bytes(vec![0; LARGE_VALUE_LEN_MAX]).allow_large();
            task.record_with_ack(0, Step::new("s", value.clone())).await?;
            task.set_result(value);
        }
        b"gap" => task.record_with_ack(1, step(1)).await?,
        _ => return Ok(Outcome::Reply(task.payload())),
    }
    Ok(Outcome::Done)
}

pub async fn worker(client: &Client) -> Worker {
    client.worker(JOBS, "workers").start(obey).await.expect("starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_records_spawns_waits_emits_and_acks_with_a_child() {
    let (_node, client) = start().await;
    let _worker = worker(&client).await;
    let task = client.submit(JOBS, NewMessage::new("parent")).await.expect("stored");
    within("the wait for the signal", async {
        while !client.task(&task).await.expect("known").detail.contains("approval") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let yes = TaskResult::json(&true).expect("JSON");
    client.signal(&task, "approval", yes.clone(), None).await.expect("unfinished");
    assert_eq!(client.result(&task, LONG_TIME).await, Ok(Some(yes.clone())));
    client.signal(&task, "approval", yes, None).await.expect_err("finished");

    let log = client.steps(&task).await.expect("kept");
    let mut results: Vec<_> = log.named("outcome", "ask").map(|one| one.value.payload()).collect();
    results.sort();
    assert_eq!(results, ["a", "b"]);
    assert_eq!(log.next_index(), 3);
    within("the child of the ack", async {
        while client.task("notices@0").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;

    let mut text = String::new();
    let mut after = None;
    loop {
        let events = within("output", client.output(&task, after.as_deref())).await.expect("read");
        let Some(last) = events.last() else { break };
        after = Some(last.id.clone());
        for event in events {
            if event.kind == "begin" {
                text.clear();
            }
            text.extend(event.chunks.iter().map(|chunk| chunk.trim_matches('"')));
        }
    }
    assert_eq!(text, "2 steps, approved");
    assert_eq!(client.task_token(&task, LONG_TIME, false).await.expect("issued").token, "");

    let task = client.submit(JOBS, NewMessage::new("allowed")).await.expect("stored");
    let result = client.result(&task, LONG_TIME).await.expect("done").expect("a result");
    assert_eq!(result.payload().len(), LARGE_VALUE_LEN_MAX);

    for (payload, kind) in
        [("large", "StepTooLarge"), ("huge", "StepTooLarge"), ("gap", "IndexGap")]
    {
        let task = client.submit(JOBS, NewMessage::new(payload)).await.expect("stored");
        match client.result(&task, LONG_TIME).await {
            Err(Error::TaskFailed { error, .. }) if error.is_permanent() => {
                assert_eq!(error.kind(), kind);
            }
            other => panic!("{payload}: {other:?}"),
        }
    }
}

async fn defer_or_clean_up(task: Task) -> Handled {
    if let Some(end) = task.parent_end() {
        let text =
            format!("{} after {} is {}", str::from_utf8(&task.payload())?, end.task, end.state);
        return Ok(Outcome::Reply(text.into()));
    }
    let defer = |name: &'static str, on| Step::defer(name, JOBS, NewMessage::new(name), on);
    task.record(0, defer("never", &[])).await?;
    task.record(1, defer("refund", &[TaskEnd::Failed])).await?;
    task.record_with_ack(2, defer("release", &TaskEnd::ANY)).await?;
    Ok(Outcome::Done)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deferred_task_learns_how_its_parent_has_ended() {
    let (_node, client) = start().await;
    let _worker = client.worker(JOBS, "workers").start(defer_or_clean_up).await.expect("starts");
    let parent = client.submit(JOBS, NewMessage::new("order")).await.expect("stored");
    let deferred = format!("{JOBS}@1");
    within("the deferred task", async {
        while client.task(&deferred).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let result = client.result(&deferred, LONG_TIME).await.expect("done").expect("has a result");
    assert_eq!(result.payload(), format!("release after {parent} is done").as_str());
    assert_eq!(client.steps(&parent).await.expect("kept").entries[1].on, ["failed"]);
}
