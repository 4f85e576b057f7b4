//! Tests the Rust SDK's workers and request-reply against a real broker. The broker's other task
//! features are tested in `python/tests`.

mod admin;
mod commands;
mod defaults;
mod reload;
mod results;
mod session_output;
mod session_retries;
mod sessions;
pub mod steps;
mod workers;

use crate::harness::{Node, Run, danube, danube_ok};
use crate::wire::within;
use crate::workers::{JOBS, LONG_TIME, ScriptedWorker, start};
use danube_sdk::{Error, Keep, NewMessage, Outcome, Park, Priority};
use std::time::Duration;

fn ctl(node: &Node, line: &str) -> Run {
    let line = format!("ctl {line} --endpoint {}", node.addresses().admin);
    danube(&line.split_whitespace().collect::<Vec<_>>())
}

#[track_caller]
fn ctl_ok(node: &Node, line: &str) -> String {
    let run = ctl(node, line);
    assert_eq!(run.code, 0, "{line}: {run:?}");
    run.stdout
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_is_parked_across_a_crash_released_and_cancelled_with_its_child() {
    let (mut node, client) = start().await;
    let id = client.submit(JOBS, NewMessage::new("plan")).await.expect("stored").to_string();
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let (task, end) = scripted.next().await;
    task.progress("half", Some(b"page 7".into())).await.expect("kept");
    assert!(matches!(task.progress("", Some(vec![0; 65_537])).await, Err(Error::Refused { .. })));
    node.kill();
    end.send(Outcome::Park(Park::new("may I?"))).expect("the handler is running");
    node.restart();
    within("the end of the lease", task.cancelled()).await;
    client.resume(&id, "yes").await.expect("it is parked");
    let _running = scripted.next().await;
    scripted.worker.close(Duration::ZERO).await;

    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let (task, mut end) = scripted.next().await;
    assert_eq!(
        (task.attempt(), task.checkpoint(), task.answer()),
        (1, Some(b"page 7".into()), Some(b"yes".into()))
    );
    task.submit(JOBS, NewMessage::new("child")).await.expect("stored");
    assert_eq!(client.cancel_task_tree(JOBS, &id, None).await, Ok(1));
    within("the handler to be dropped", end.closed()).await;
    client.submit(JOBS, NewMessage::new("other")).await.expect("stored");
    assert_eq!(scripted.end(Outcome::Done).await.payload(), "other");
    danube_ok(&["ctl", "--endpoint", &node.addresses().broker, "topics", "delete", JOBS, "--yes"]);
    assert!(
        within("the worker to stop", scripted.worker.ended())
            .await
            .to_string()
            .contains("was deleted")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_broker_applies_every_submit_option() {
    let (_node, client) = start().await;
    let limited = |text| {
        NewMessage::new(text)
            .fairness_key("k")
            .weight(2)
            .concurrency(1)
            .rate(9, 60 * LONG_TIME)
            .cost(9)
    };
    let same = |text| {
        NewMessage::new(text)
            .dedup("d", Keep::Latest)
            .dedup_window(LONG_TIME)
            .priority(Priority::Urgent)
    };
    let last = NewMessage::new("last").priority(Priority::Bulk);
    for message in [
        NewMessage::new("later").delay(LONG_TIME),
        last,
        limited("a"),
        limited("b"),
        same("old"),
        same("new"),
    ] {
        client.submit(JOBS, message).await.expect("stored");
    }
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    for text in ["new", "a", "last"] {
        assert_eq!(scripted.end(Outcome::Done).await.payload(), text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_returns_the_reply_or_the_reason_for_its_failure() {
    let (_node, client) = start().await;
    let request = || client.request_reply(JOBS, "/default/replies", "?", None, LONG_TIME);
    assert!(matches!(request().await, Err(Error::NoResponder { .. })));
    let mut scripted = ScriptedWorker::start(&client, JOBS).await;
    let (reply, _) = tokio::join!(request(), scripted.end(Outcome::Reply("!".into())));
    assert_eq!(reply.expect("answered").payload(), "!");
    let (reply, ()) = tokio::join!(request(), async { drop(scripted.next().await) });
    assert_eq!(
        reply.expect_err("a panic").to_string(),
        "request `/default/jobs@1` failed: the worker panicked: scripted"
    );
    scripted.worker.close(LONG_TIME).await;
    let dying = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    let expire_lease = async { dying.extend(&dying.next().await?, Duration::from_millis(1)).await };
    assert!(matches!(
        tokio::join!(request(), expire_lease),
        (Err(Error::ResponderLost { .. }), Ok(_))
    ));
}
