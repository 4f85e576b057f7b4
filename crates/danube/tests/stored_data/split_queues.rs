//! Tests of stored clusters in which a queue is on another broker than its results and steps. Only
//! a move below format level 21 could separate them.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, TIMEOUT, ctl, describe, reserve, succeeds, until, wait_until};
use crate::cluster::{SINCE_829D86EC, broker_id, owner_id, until_healthy};
use crate::harness::Node;
use danube_sdk::{Client, Error, NewMessage, Outcome, Park, Step, Task};
use danube_wire::connect::Connector;
use danube_wire::proto::danube_admin::ReplayDlqRequest;
use danube_wire::proto::danube_admin::topic_admin_client::TopicAdminClient;

const JOBS: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";
const CHILDREN: &str = "/default/children";

/// Spawns a child, waits for it, and returns a result. The recorded tasks have done the first two.
async fn parent(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    let log = task.steps().await?;
    if log.named("outcome", "ask").next().is_some() {
        return Ok(Outcome::Reply("42".into()));
    }
    task.record(0, Step::spawn("ask", CHILDREN, [NewMessage::new("child")])).await?;
    Ok(Outcome::Park(Park::for_children("waiting for a child", log.seen(), 1)))
}

/// The brokers of an archive, whose moves are paused so that the queue stays split.
struct SplitCluster {
    /// The broker that the queue has left.
    former: Node,
    former_id: String,
    others: Vec<Node>,
}

impl SplitCluster {
    fn start(archive: &Archive) -> SplitCluster {
        for number in 1..=3 {
            let file = archive.path(&format!("data-{number}.fault-points"));
            std::fs::write(file, "move.before_companion=pause\nmove.after_copy=pause")
                .expect("written");
        }
        let mut others = Vec::from(SINCE_829D86EC.start(archive, [1, 2, 3]));
        let former_id = archive.read_json("former-owner").to_string();
        let index = others.iter().position(|node| broker_id(node) == former_id).expect("a broker");
        let former = others.remove(index);
        assert_ne!(owner_id(&others[0], JOBS), former_id);
        wait_until("the split is reported", || {
            ctl(&others[0], &[], "cluster status").stdout.contains("apart from their results")
        });
        SplitCluster { former, former_id, others }
    }
}

fn resume_moves(nodes: &[Node]) {
    for node in nodes {
        node.set_fault_points(&[]);
    }
}

async fn assert_succeeds(client: &Client, task: &str) {
    let result = client.result(task, TIMEOUT).await.expect("the task is done");
    assert_eq!(result.expect("it has a result").payload(), "42");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_queue_is_reported_and_reunited() {
    let _reserved = reserve(SINCE_829D86EC.net);
    let archive = Archive::unpack("aa9f8e8f", "split_queue").a_day_after_recording();
    let SplitCluster { former, former_id, others } = SplitCluster::start(&archive);
    let node = &others[0];
    assert_eq!(owner_id(node, DEAD_LETTERS), former_id);
    assert_ne!(succeeds(node, "cluster status")["health"], "healthy");

    former.set_fault_points(&[]);
    resume_moves(&others);
    wait_until("the group is together", || owner_id(node, DEAD_LETTERS) == owner_id(node, JOBS));
    until_healthy(node);
    archive.assert_unchanged(node, &[]);

    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    let _parents = client.worker(JOBS, "workers").start(parent).await.expect("starts");
    let children = client.worker(CHILDREN, "workers").start(|_| async { Ok(Outcome::Done) });
    let _children = children.await.expect("starts");
    assert_succeeds(&client, "/default/jobs@1").await;
    let new = client.submit(JOBS, NewMessage::new("parent")).await.expect("stored");
    assert_succeeds(&client, &new.to_string()).await;
    succeeds(node, &format!("brokers unload --broker-id {former_id}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_whose_steps_are_lost_fail_and_can_be_retried() {
    let _reserved = reserve(SINCE_829D86EC.net);
    let archive = Archive::unpack("aa9f8e8f", "split_steps").a_day_after_recording();
    let SplitCluster { mut former, former_id, others } = SplitCluster::start(&archive);
    let node = &others[0];
    former.kill();
    resume_moves(&others);
    until(node, "cluster status", |status| {
        let mut members = status["members"].as_array().expect("a list").iter();
        let id = archive.read_json("former-owner");
        members.any(|member| member["broker_id"] == id && member["state"] == "away")
    });
    succeeds(node, &format!("topics force-move --accept-loss --broker-id {former_id}"));

    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    let _parents = client.worker(JOBS, "workers").retries(0).start(parent).await.expect("starts");
    // The first parent has an open child, and the second a pending spawn.
    let tasks = ["/default/jobs@0", "/default/jobs@1"];
    for task in tasks {
        match client.result(task, TIMEOUT).await {
            Err(Error::TaskFailed { error, .. }) if error.message().contains("were lost") => {}
            other => panic!("{task}: {other:?}"),
        }
    }

    let [task, _] = tasks;
    wait_until("the dead letter is stored", || describe(node, task)["state"] == "dead_lettered");
    // Nothing says any longer whether the tasks were workflows, so none starts over by default.
    let advice = "all steps would run again";
    let retry = ctl(node, &[], &format!("tasks retry {task}"));
    assert!(retry.code != 0 && retry.stderr.contains(advice), "{retry:?}");
    let channel = Connector::default().connect(&node.addresses().admin).await.expect("connects");
    let replay = ReplayDlqRequest {
        topic: JOBS.into(),
        subscription: "workers".into(),
        ..Default::default()
    };
    let refusal = TopicAdminClient::new(channel).replay_dlq(replay).await.expect_err("refused");
    assert!(refusal.message().contains(advice), "{refusal}");

    let children = client.worker(CHILDREN, "workers").start(|_| async { Ok(Outcome::Done) });
    let _children = children.await.expect("starts");
    succeeds(node, &format!("tasks retry {task} --from-start"));
    assert_succeeds(&client, task).await;
}
