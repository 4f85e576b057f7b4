//! What a queue retains, counts and remembers after a failover, a move and a restore.

use super::Cluster;
use crate::harness::{Node, get};
use crate::puller::{ACK, Puller, submit};
use crate::workers::JOBS;
use danube_sdk::Client;
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Extend, Nack};
use danube_wire::proto::stream::TaskError;
use serde_json::{Value, json};

impl Cluster {
    fn fail_over_jobs(&mut self) {
        let owner = self.owner(JOBS);
        self.until_healthy();
        self.nodes[owner].kill();
        self.avoid(owner);
        self.until("the queue has failed over", |cluster| cluster.owner(JOBS) != owner);
    }

    fn move_jobs(&self) {
        let owner = self.owner(JOBS);
        // The command stops waiting after some seconds, but the move goes on.
        self.ctl(&format!("topics unload {JOBS}"));
        self.until("the queue has moved", |cluster| cluster.owner(JOBS) != owner);
    }

    /// Waits for the depth of [`JOBS`], and returns its figure for `state`.
    fn jobs_in(&self, state: &str) -> u64 {
        let url = format!("{}/v1/topics{JOBS}:depth", self.nodes[self.ctl_target].addresses().http);
        let found = std::cell::Cell::new(None);
        self.until("the depth is known", |_| {
            let response = get(&url);
            let (_, body) = response.split_once("\r\n\r\n").expect("a response");
            let depth: Value = serde_json::from_str(body).expect("JSON");
            found.set(depth[state].as_u64().filter(|_| depth["is_estimate"] != true));
            found.get().is_some()
        });
        found.get().expect("it was found")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exported_queue_keeps_its_tasks_for_the_first_worker_through_a_failover() {
    let (mut cluster, _) = Cluster::replicated("task_queue");
    submit(&cluster.client(cluster.ctl_target), JOBS, 5).await;
    cluster.ok(&format!("topics create-subscription {JOBS} -s lakehouse --start latest"));
    cluster.fail_over_jobs();
    assert_eq!(cluster.jobs_in("ready"), 5);
    Puller::connect(&cluster.nodes[cluster.ctl_target]).await.take(JOBS, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_offsets_that_a_failover_has_skipped_are_no_tasks_after_a_move() {
    let (mut cluster, _) = Cluster::replicated("task_queue");
    cluster.ok(&format!("topics create-subscription {JOBS} -s workers"));
    cluster.fail_over_jobs();
    submit(&cluster.client(cluster.ctl_target), JOBS, 1).await;
    cluster.move_jobs();
    assert_eq!(cluster.jobs_in("ready"), 1);
    let puller = Puller::connect(&cluster.nodes[cluster.ctl_target]).await;
    let leased = puller.take(JOBS, 1).await;
    let discarded = cluster.json(&format!("tasks list -t {JOBS} --state discarded"));
    assert_eq!(discarded["tasks"], json!([]));

    // The dead-letter topic has failed over while it was empty.
    let error = Some(TaskError { is_permanent: true, ..TaskError::default() });
    puller.settle(&leased, Action::Nack(Nack { error, ..Nack::default() })).await.expect("stored");
    cluster.until("there is a dead letter", |cluster| !cluster.payloads("jobs-dlq").is_empty());
    assert_eq!(cluster.json("topics replay-dlq jobs-dlq --yes")["replayed"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_that_has_failed_over_empty_makes_no_task_look_expired() {
    let (mut cluster, _) = Cluster::replicated("task_queue");
    cluster.ok(&format!("topics configure {JOBS} --queue keep_finished=1h"));
    let client = cluster.client(cluster.ctl_target);
    submit(&client, JOBS, 2).await;
    let leased = Puller::connect(&cluster.nodes[cluster.ctl_target]).await.take(JOBS, 1).await;
    cluster.ok(&format!("tasks signal {JOBS}@0 go"));
    cluster.fail_over_jobs();
    let node = &cluster.nodes[cluster.ctl_target];
    Puller::connect(node).await.settle(&leased, ACK).await.expect("stored");
    cluster.ok(&format!("topics seek {JOBS} -s workers --to latest --yes"));
    cluster.move_jobs();
    let steps = get(&format!("{}/v1/tasks{JOBS}@1:steps", node.addresses().http));
    assert!(steps.contains(r#""is_expired":false"#), "{steps}");
}

/// Fails `count` new tasks with the longest reason, and has them wait for an hour.
async fn fail_tasks(client: &Client, node: &Node, count: usize) {
    let producer = client.producer(JOBS).open().await.expect("opens");
    let sends = (0..count).map(|_| producer.send("task", None));
    futures::future::try_join_all(sends).await.expect("stored");
    let puller = Puller::connect(node).await;
    let reason = "x".repeat(1_024);
    let nack = Nack { delay_ms: 3_600_000, reason, is_delay_exact: true, ..Nack::default() };
    let leased = puller.take(JOBS, count).await;
    puller.settle(&leased, Action::Nack(nack)).await.expect("stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_whose_state_exceeds_a_frame_fails_over_moves_and_is_restored() {
    // The usual small journal files would each be followed by a checkpoint of that state.
    let mut cluster =
        Cluster::start_with_launcher(false, &|_, flags| Node::start_with(&flags[..4]));
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    // These checkpoints take nearly 16 MiB, and the reasons of the failures over 17 MiB.
    submit(&client, JOBS, 250).await;
    let puller = Puller::connect(&cluster.nodes[owner]).await;
    let checkpoint = Some(vec![1; 64 << 10]);
    let save = Action::Extend(Extend { checkpoint, ..Extend::default() });
    for leased in puller.take(JOBS, 250).await.chunks(50) {
        puller.settle(leased, save.clone()).await.expect("stored");
    }
    for _ in 0..17 {
        fail_tasks(&client, &cluster.nodes[owner], 1_000).await;
    }
    let backups = cluster.home.path().join("backups");
    std::fs::create_dir(&backups).expect("created");
    let url = format!("file://{}", backups.display());
    cluster.ok(&format!("cluster backup --to {url}"));

    cluster.fail_over_jobs();
    assert_eq!(cluster.jobs_in("delayed"), 17_000);
    cluster.move_jobs();
    assert_eq!(cluster.jobs_in("delayed"), 17_000);

    cluster.nodes.clear();
    cluster.nodes.push(Node::start_with(&["--restore-from", &url]));
    cluster.ctl_target = 0;
    assert_eq!(cluster.jobs_in("delayed"), 17_000);
}
