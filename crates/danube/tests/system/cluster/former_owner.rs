//! A broker that does not know of a failover gives no final answer from its outdated log.

use super::faults::{Fault, Faults};
use super::operator_errors::ctl;
use super::{Cluster, TIMEOUT};
use crate::wire::{connect, within};
use crate::workers::{JOBS, ScriptedWorker};
use danube_sdk::{Client, NewMessage};
use danube_wire::proto::task::tasks_client::TasksClient;
use danube_wire::proto::task::{
    GetResultsRequest, IssueTaskTokenRequest, ListTasksRequest, ReadOutputRequest, ReadStepsRequest,
};
use std::fmt::Debug;
use tonic::{Code, Response, Status};

const AFTER_FENCE: &str = "upload.after_fence";

/// Describes the answer to a call, unless that sends the caller to another broker.
async fn final_answer<T: Debug>(
    what: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Option<String> {
    match within(what, call).await.map(Response::into_inner) {
        Err(status) if status.code() == Code::Unavailable => None,
        answer => Some(format!("{what}: {answer:?}")),
    }
}

/// Unlike a paused broker that wakes, one that is cut off stays outdated for as long as it takes.
/// The others find its ports closed, so they do not wait for its lease to expire.
fn cut_off_until_failover(cluster: &Cluster, faults: &Faults, former: usize) {
    let others = [(former + 1) % 3, (former + 2) % 3];
    cluster.until_healthy();
    faults.set(cluster, former, Fault::PartitionedFrom(&others));
    for other in others {
        faults.set(cluster, other, Fault::RejectedBy(&[former]));
    }
    cluster.until_declared_dead(former);
    cluster.until("the queue has failed over", |cluster| cluster.owner(JOBS) != former);
}

/// Opens the producer `app`, publishes one message, and returns its offset.
async fn publish_once(client: &Client, text: &str) -> u64 {
    let producer = client.producer(JOBS).name("app").timeout(TIMEOUT).open().await.expect("opens");
    let id = producer.send(text.to_owned(), None).await.expect("stored");
    producer.close().await.expect("closes");
    id.offset()
}

/// A producer that continued from the former owner's last sequence number would reuse one that the
/// successor has stored. The successor would confirm the new message as a repeat of the old one.
#[tokio::test(flavor = "multi_thread")]
async fn a_former_owner_gives_a_producer_no_outdated_sequence_number() {
    let (mut cluster, faults) = Faults::start(false);
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let former = cluster.owner(JOBS);
    cluster.avoid(former);
    let misled = cluster.client(former);
    publish_once(&misled, "first").await;
    cut_off_until_failover(&cluster, &faults, former);

    let second = publish_once(&cluster.client(cluster.owner(JOBS)), "second").await;
    let third = publish_once(&misled, "third").await;
    assert_eq!(third, second + 1);
}

/// The broker owns nothing, so no failed upload tells it that it is cut off.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_of_an_outdated_broker_finds_a_topic_that_has_moved() {
    let (mut cluster, faults) = Faults::start(false);
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    let owner = cluster.owner(JOBS);
    let outdated = (owner + 1) % 3;
    cluster.avoid(outdated);
    let misled = cluster.client(outdated);
    let first = publish_once(&misled, "first").await;
    cluster.until_healthy();
    for other in [owner, (owner + 2) % 3] {
        faults.set(&cluster, other, Fault::PartitionedFrom(&[outdated]));
    }
    cluster.until_declared_dead(outdated);
    cluster.ctl(&format!("topics unload {JOBS}"));
    cluster.until("the queue has moved", |cluster| cluster.owner(JOBS) != owner);
    assert_eq!(publish_once(&misled, "second").await, first + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_without_a_quorum_opens_producers() {
    let (mut cluster, _faults) = Faults::start(false);
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    let first = publish_once(&client, "first").await;
    for other in [(owner + 1) % 3, (owner + 2) % 3] {
        cluster.nodes[other].kill();
    }
    cluster.until("the lease has expired", |cluster| {
        cluster.nodes[owner].stderr().contains("lease expired")
    });
    assert_eq!(publish_once(&client, "second").await, first + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_owner_reports_no_gap_no_short_log_and_no_missing_task() {
    let (mut cluster, faults) = Faults::start(false);
    // A broker soon misses its replicas, but sees a fence in shared storage only when it uploads.
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let former = cluster.owner(JOBS);
    // The failover can overtake the broker's periodic upload of the cancellation below. That upload
    // would meet the fence, and the broker would no longer be unaware.
    cluster.nodes[former].set_fault_points(&[&format!("{AFTER_FENCE}=pause")]);
    cluster.avoid(former);
    let submitter = cluster.client(former);
    submitter.submit(JOBS, NewMessage::new("before")).await.expect("stored");
    let ended = submitter.submit(JOBS, NewMessage::new("cancelled")).await.expect("stored");
    cluster.ok(&format!("tasks cancel {ended}"));
    cut_off_until_failover(&cluster, &faults, former);

    let client = cluster.client(cluster.owner(JOBS));
    let mut worker = ScriptedWorker::start(&client, JOBS).await;
    let (running, _end) = worker.next().await;
    running.emit("main", &["text"]).await.expect("stored");
    let seen = client.output(running.id(), None).await.expect("read").pop().expect("an event");
    let later = client.submit(JOBS, NewMessage::new("after")).await.expect("stored");

    let channel = connect(&cluster.nodes[former].addresses().broker).await;
    let tasks = || TasksClient::new(channel.clone());
    let resumed = ReadOutputRequest { task: running.id(), after: seen.id, ..Default::default() };
    let output = ReadOutputRequest { task: later.to_string(), ..Default::default() };
    let steps = ReadStepsRequest { task: running.id(), ..Default::default() };
    let offsets = vec![later.offset()];
    let result = GetResultsRequest { topic: JOBS.to_owned(), offsets, ..Default::default() };
    let state = ListTasksRequest { task: later.to_string(), ..Default::default() };
    let token = IssueTaskTokenRequest { task: later.to_string(), ..Default::default() };
    let answers = tokio::join!(
        final_answer("resumed output", async { tasks().read_output(resumed).await }),
        final_answer("a later task's output", async { tasks().read_output(output).await }),
        final_answer("steps", async { tasks().read_steps(steps).await }),
        final_answer("a result", async { tasks().get_results(result).await }),
        final_answer("a state", async { tasks().list_tasks(state).await }),
        final_answer("a token", async { tasks().issue_task_token(token).await }),
    );
    assert_eq!(answers, Default::default());

    let get = format!("tasks get {ended}");
    let doubt = format!("topic `{JOBS}` may have failed over");
    let shown = ctl(&cluster.nodes[former], &get);
    let warning = format!("warning: {doubt}");
    assert!(shown.stdout.contains(&warning), "{}{}", shown.stdout, shown.stderr);

    // Once the broker has seen the fence, it no longer shows the task at all.
    cluster.nodes[former].set_fault_points(&[]);
    // This publish fails, but makes the broker upload.
    ctl(&cluster.nodes[former], &format!("tasks submit {JOBS} -m lost"));
    cluster.until("the former owner has stopped serving", |cluster| {
        ctl(&cluster.nodes[former], &get).stdout.is_empty()
    });
    let refused = ctl(&cluster.nodes[former], &get);
    assert!(refused.stderr.contains(&doubt), "{}", refused.stderr);
}
