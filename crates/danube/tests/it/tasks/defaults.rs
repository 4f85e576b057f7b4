//! What the Rust SDK's task calls do by default: whose result counts, when a request expires, and
//! what a task's next attempt gets.

use super::{JOBS, LONG_TIME, ScriptedWorker, ctl, ctl_ok, start};
use crate::wire::{Control, Wire};
use danube_sdk::{
    Client, Error, NewMessage, Outcome, Park, Task, TaskFilter, TaskName, TaskResult, Worker,
};
use std::time::Duration;

const REPLIES: &str = "/default/replies";

/// Starts a worker that returns the name of its subscription.
async fn signing(client: &Client, subscription: &'static str) -> Worker {
    let handler = move |task: Task| async move {
        task.set_result(TaskResult::text(subscription));
        Ok(Outcome::Done)
    };
    client.worker(JOBS, subscription).start(handler).await.expect("starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_or_reply_comes_from_workers_or_the_only_subscription() {
    let (node, client) = start().await;
    let job = || NewMessage::new("job");
    let reply = async |request| {
        let reply = client.request(JOBS, REPLIES, request, LONG_TIME).await;
        reply.map(|reply| reply.payload().to_vec())
    };
    let _audit = signing(&client, "audit").await;
    assert_eq!(reply(job()).await, Ok(b"audit".to_vec()));

    let _billing = signing(&client, "billing").await;
    // A client that has just had a reply does not probe the topic again.
    let fresh = Client::connect(&node.addresses().broker).await.expect("connects");
    let refused = fresh.request(JOBS, REPLIES, job(), LONG_TIME).await.expect_err("ambiguous");
    assert!(refused.to_string().contains("several subscriptions"), "{refused}");
    assert_eq!(reply(job().reply_from("billing")).await, Ok(b"billing".to_vec()));
    let id = client.submit(JOBS, job()).await.expect("stored");
    let refused = client.result(&id, LONG_TIME).await.expect_err("ambiguous");
    assert!(refused.to_string().contains("several subscriptions"), "{refused}");
    assert_eq!(ctl(&node, &format!("tasks result {id}")).code, 1);
    let named = client.result_in(&id, "billing", LONG_TIME).await;
    assert_eq!(named, Ok(Some(TaskResult::text("billing"))));

    let _workers = signing(&client, "workers").await;
    let id = client.submit(JOBS, job()).await.expect("stored");
    assert_eq!(client.result(&id, LONG_TIME).await, Ok(Some(TaskResult::text("workers"))));
    let reply = fresh.request(JOBS, REPLIES, job(), LONG_TIME).await.expect("replied");
    assert_eq!(reply.payload().to_vec(), b"workers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_has_not_started_expires_at_its_deadline() {
    let (node, client) = start().await;
    let _worker = signing(&client, "workers").await;
    client.request(JOBS, REPLIES, NewMessage::new("first"), LONG_TIME).await.expect("replied");
    ctl_ok(&node, "topics pause jobs");
    let brief = Duration::from_millis(200);
    let second = format!("{JOBS}@1");
    // On a slow machine, a request can time out before it is published.
    while client.task(&second).await.is_err() {
        client.request(JOBS, REPLIES, NewMessage::new("late"), brief).await.expect_err("paused");
    }
    let ended = client.result(&second, LONG_TIME).await.expect_err("it never runs");
    assert!(matches!(&ended, Error::TaskFailed { state, .. } if state == "discarded"), "{ended}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_text_of_a_name_means_its_task() {
    let (_node, client) = start().await;
    let name = TaskName::new("jobs", "a/order-42");
    let task = client.submit_named(&name, NewMessage::new("job")).await.expect("stored").task;
    let text = "jobs@name:a/order-42";
    let page = client.task_page(&TaskFilter::new("jobs").root(text), None).await.expect("lists");
    assert_eq!(Vec::from_iter(page.tasks.iter().map(|task| &task.id)), [&task]);
    client.cancel_task_tree("jobs", text, None).await.expect("cancelled");
    assert_eq!(client.task(&task).await.expect("found").state, "cancelled");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_task_gets_its_checkpoint_and_answer() {
    let (_node, client) = start().await;
    let mut worker = ScriptedWorker::start(&client, JOBS).await;
    let id = client.submit(JOBS, NewMessage::new(vec![7; 4_120_000])).await.expect("stored");
    let checkpoint = vec![1; 64 << 10];
    let answer = vec![2; 64 << 10];
    let (task, end) = worker.next().await;
    task.progress("half", Some(checkpoint.clone())).await.expect("saved");
    end.send(Outcome::Park(Park::new("go on?"))).expect("the handler is running");
    while client.task(&id).await.expect("found").state != "parked" {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    client.resume(&id.to_string(), answer.clone()).await.expect("resumed");
    let task = worker.end(Outcome::Done).await;
    assert!(task.checkpoint() == Some(checkpoint) && task.answer() == Some(answer));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_task_fails_at_an_upstream_client_and_its_retry_gets_its_answer() {
    let (node, client) = start().await;
    let mut worker = ScriptedWorker::start(&client, JOBS).await;
    ctl_ok(&node, &format!("topics set-failure-policy {JOBS} -s workers --max-redelivery-count 0"));
    let id = client.submit(JOBS, NewMessage::new(vec![7; 4_120_000])).await.expect("stored");
    let until_state = async |state: &str| {
        while client.task(&id).await.expect("found").state != state {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    worker.end(Outcome::Park(Park::new("go on?"))).await;
    until_state("parked").await;
    worker.worker.close(Duration::ZERO).await;
    let answer = vec![2; 64 << 10];
    client.resume(&id.to_string(), answer.clone()).await.expect("resumed");

    let mut wire = Wire::connect(&node.addresses().broker).await;
    let consumer = wire.subscribe(JOBS, "workers", "upstream").await.expect("subscribed");
    let stream = wire.receive(consumer).await.expect("opened");
    until_state("dead_lettered").await;
    let shown = ctl_ok(&node, &format!("tasks get {id}"));
    assert!(shown.contains("a client of the compatible API can receive"), "{shown}");
    drop(stream);
    let mut control = Control::connect(&node.addresses().admin).await;
    control.disconnected(JOBS, "workers", "upstream").await;

    let mut worker = ScriptedWorker::start(&client, JOBS).await;
    ctl_ok(&node, &format!("tasks retry {id}"));
    assert!(worker.end(Outcome::Done).await.answer() == Some(answer));
}
