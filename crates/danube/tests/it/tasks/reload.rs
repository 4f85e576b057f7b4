//! Tasks have the same fate after a restart, although no worker has pulled since.

use super::{JOBS, ctl_ok, start};
use crate::harness::{Node, get};
use crate::puller::{ACK, Puller};
use danube_core::task::attribute::{ANCESTORS, PARENT};
use danube_sdk::{Keep, NewMessage};
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Leased, Nack, Park};
use danube_wire::proto::stream::TaskError;
use serde_json::Value;

fn task(node: &Node, offset: u64) -> Value {
    let response = get(&format!("{}/v1/tasks{JOBS}@{offset}?wait_ms=20000", node.addresses().http));
    let (_, body) = response.split_once("\r\n\r\n").expect("a response");
    serde_json::from_str(body).expect("JSON")
}

async fn restart(node: &mut Node) -> Puller {
    node.kill();
    node.restart();
    Puller::connect(node).await
}

async fn lease(node: &Node, count: usize) -> Vec<Leased> {
    Puller::connect(node).await.take(JOBS, count).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_subtask_keeps_its_parent_and_root_beyond_its_message() {
    let (mut node, client) = start().await;
    let subtask = NewMessage::new("part").root("run").attribute(PARENT, "plan");
    client.submit(JOBS, subtask).await.expect("stored");
    ctl_ok(&node, "topics configure jobs --queue keep_finished=1h");
    let leased = lease(&node, 1).await;
    assert_eq!(restart(&mut node).await.settle(&leased, ACK).await.unwrap(), [false]);
    ctl_ok(&node, &format!("topics purge {JOBS} --yes"));
    let done = task(&node, 0);
    assert_eq!([&done["state"], &done["parent"], &done["root"]], ["done", "plan", "run"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancellation_reaches_running_and_parked_descendants() {
    let (mut node, client) = start().await;
    let parent = client.submit(JOBS, NewMessage::new("plan")).await.expect("stored").to_string();
    for _ in 0..2 {
        let child = NewMessage::new("part").root("run").attribute(ANCESTORS, &parent);
        client.submit(JOBS, child).await.expect("stored");
    }
    let leased = lease(&node, 3).await;
    let park = Action::Park(Park { reason: "may I?".into(), ..Park::default() });
    Puller::connect(&node).await.settle(&leased[2..], park).await.unwrap();
    let puller = restart(&mut node).await;
    client.cancel_task_tree(JOBS, &parent, None).await.expect("cancelled");

    // Otherwise the child would become a dead letter that cannot be replayed.
    let error = Some(TaskError { is_permanent: true, ..TaskError::default() });
    let rejection = Action::Nack(Nack { error, ..Nack::default() });
    assert_eq!(puller.settle(&leased[1..2], rejection).await.unwrap(), [true]);
    client.resume(&format!("{JOBS}@2"), "yes").await.expect_err("it is cancelled");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_duplicate_of_a_running_task_is_dropped() {
    let (mut node, client) = start().await;
    let job = || NewMessage::new("index").dedup("doc", Keep::First);
    client.submit(JOBS, job()).await.expect("stored");
    lease(&node, 1).await;
    restart(&mut node).await;
    let second = client.submit(JOBS, job()).await.expect("stored");
    assert_eq!(task(&node, second.offset())["state"], "duplicate");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_without_workers_drops_duplicates_only_on_request() {
    let (mut node, client) = start().await;
    let job = || NewMessage::new("index").dedup("doc", Keep::First);
    client.submit(JOBS, NewMessage::new("earlier")).await.expect("stored");
    let leased = lease(&node, 1).await;
    restart(&mut node).await.settle(&leased, ACK).await.unwrap();
    restart(&mut node).await;
    let first = client.submit(JOBS, job()).await.expect("stored");
    let second = client.submit(JOBS, job()).await.expect("stored");
    let third = client.submit(JOBS, job()).await.expect("stored");
    client.cancel_task_tree(JOBS, &first.to_string(), None).await.expect("cancelled");

    ctl_ok(&node, "topics configure jobs --queue read_ahead=always");
    assert_eq!(task(&node, third.offset())["duplicate_of"], second.to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_was_parked_before_any_worker_read_it_keeps_its_root() {
    let (node, client) = start().await;
    client.submit(JOBS, NewMessage::new("part").root("run")).await.expect("stored");
    ctl_ok(&node, "topics create-subscription jobs -s workers");
    ctl_ok(&node, "topics configure jobs --queue keep_finished=1h");
    ctl_ok(&node, "tasks park jobs@0 --reason later");
    ctl_ok(&node, &format!("topics purge {JOBS} --yes"));
    assert_eq!(task(&node, 0)["root"], "run");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parked_task_without_retries_left_is_not_listed_as_failed() {
    let (mut node, client) = start().await;
    client.submit(JOBS, NewMessage::new("ask")).await.expect("stored");
    let leased = lease(&node, 1).await;
    Puller::connect(&node).await.settle(&leased, Action::Nack(Nack::default())).await.unwrap();
    ctl_ok(&node, "tasks park jobs@0 --reason later");
    ctl_ok(&node, "topics set-failure-policy jobs -s workers --max-redelivery-count 0");
    restart(&mut node).await;
    let failed = get(&format!("{}/v1/tasks?topic={JOBS}&state=failed", node.addresses().http));
    assert!(failed.contains(r#""states":{}"#), "{failed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_depth_has_a_delayed_task_that_a_seek_has_brought_back() {
    let (node, client) = start().await;
    let depth = || get(&format!("{}/v1/topics{JOBS}:depth", node.addresses().http));
    let later = NewMessage::new("later").delay(std::time::Duration::from_secs(3_600));
    client.submit(JOBS, later).await.expect("stored");
    client.submit(JOBS, NewMessage::new("now")).await.expect("stored");
    ctl_ok(&node, "topics configure jobs --queue keep_finished=1h");
    ctl_ok(&node, "topics create-subscription jobs -s workers");
    ctl_ok(&node, "topics seek jobs -s workers --to offset:1 --yes");
    assert!(depth().contains(r#""delayed":0"#));

    // After the ack, as many tasks have finished as at the first count.
    ctl_ok(&node, "topics seek jobs -s workers --to earliest --yes");
    Puller::connect(&node).await.settle(&lease(&node, 1).await, ACK).await.unwrap();
    assert!(depth().contains(r#""delayed":1"#), "{}", depth());
}
