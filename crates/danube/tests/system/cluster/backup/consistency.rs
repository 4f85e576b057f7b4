//! What crosses between brokers is on both sides of a backup, or on neither.

use super::{Cluster, JOBS, TIMEOUT, WORKERS, url};
use crate::cluster::operator_errors::{assert_has, ctl};
use crate::harness::{Node, danube, danube_ok};
use danube_sdk::{Client, NewMessage, Outcome, Park, Step, Task, TaskError, Worker};
use std::time::Duration;

const CHILDREN: &str = "/default/children";
/// How long a call that ignored the pause gets to take effect. No test fails if it is too short.
const CHANCE: Duration = Duration::from_millis(500);

async fn handle(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    let spawn = Step::spawn("child", CHILDREN, [NewMessage::new(task.payload())]);
    match &task.payload()[..] {
        b"fail" => return Err(TaskError::new("Broken", "for good").permanent().into()),
        b"join" => {
            task.record(0, spawn).await?;
            return Ok(Outcome::Park(Park::new("waits for its child")));
        }
        _ => task.record_with_ack(0, spawn).await?,
    }
    Ok(Outcome::Done)
}

async fn start_worker(client: &Client) -> Worker {
    client.worker(JOBS, WORKERS).start(handle).await.expect("starts")
}

async fn run_parent(client: &Client, payload: &'static str) {
    let id = client.submit(JOBS, NewMessage::new(payload)).await.expect("stored");
    client.result(&id, TIMEOUT).await.expect("done");
}

async fn until_child_exists(client: &Client, offset: u64) {
    let id = format!("{CHILDREN}@{offset}");
    let found = tokio::time::timeout(TIMEOUT, async {
        while client.task(id.as_str()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    found.await.unwrap_or_else(|_| panic!("{id} does not exist"));
}

impl Cluster {
    fn separate_from_jobs(&self, topic: &str) {
        if self.owner(topic) == self.owner(JOBS) {
            self.ok(&format!("topics unload {topic}"));
            self.until_moves_finish();
        }
    }

    /// Runs `between` after the snapshot of broker `early` and before that of `late`. Returns a
    /// broker that has restored the backup.
    fn back_up_around(&self, early: usize, late: usize, between: impl FnOnce()) -> Node {
        let location = url(&self.backup_dir());
        self.nodes[early].set_fault_points(&["backup.after_snapshot=off"]);
        self.nodes[late].set_fault_points(&["backup.before_snapshot=pause"]);
        std::thread::scope(|scope| {
            scope.spawn(|| self.ok(&format!("cluster backup --to {location}")));
            self.until("the first snapshot is taken", |cluster| {
                cluster.nodes[early].times_reached("backup.after_snapshot") > 0
            });
            between();
            self.nodes[late].set_fault_points(&[]);
        });
        danube_ok(&["tier", "verify", &location]);
        Node::start_with(&["--restore-from", &location])
    }
}

#[test]
fn a_spawn_between_the_snapshots_has_both_its_parent_and_its_child_or_neither() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let cluster = Cluster::start();
    cluster.create_queue(JOBS, "");
    cluster.create_queue(CHILDREN, "");
    cluster.separate_from_jobs(CHILDREN);
    let parents = cluster.owner(JOBS);
    let children = cluster.owner(CHILDREN);
    let client = cluster.client(parents);
    let _worker = runtime.block_on(start_worker(&client));
    let spawn = || {
        runtime.block_on(run_parent(&client, "ack"));
        runtime.block_on(tokio::time::sleep(CHANCE));
    };
    let client_of = |node: &Node| Client::builder(&node.addresses().broker).build().unwrap();

    let copy = cluster.back_up_around(children, parents, spawn);
    runtime.block_on(until_child_exists(&client_of(&copy), 0));

    let copy = cluster.back_up_around(parents, children, spawn);
    let restored = client_of(&copy);
    let has = |queue: &str| runtime.block_on(restored.task(format!("{queue}@1").as_str())).is_ok();
    assert!(has(JOBS) || !has(CHILDREN), "the backup has a child without its parent");
}

#[test]
fn verify_rejects_a_log_that_is_too_early_but_not_purges_and_deletions() {
    const DEAD: &str = "/default/dead";
    const MOVED: &str = "/default/moved";
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics configure {JOBS} --dead-letter-topic {DEAD}"));
    cluster.create_queue(CHILDREN, "");
    cluster.separate_from_jobs(CHILDREN);
    cluster.separate_from_jobs(DEAD);
    let client = cluster.client(0);
    let _worker = runtime.block_on(start_worker(&client));
    let fail = || {
        let id = runtime.block_on(client.submit(JOBS, NewMessage::new("fail"))).unwrap();
        cluster.until("the task is dead", |cluster| {
            cluster.json(&format!("tasks get {id}"))["tasks"][0]["state"] == "dead_lettered"
        });
    };
    let dir = cluster.backup_dir();
    let back_up = || {
        cluster.ok(&format!("cluster backup --to {}", url(&dir)));
        danube_ok(&["tier", "verify", &url(&dir)]);
        cluster.backup_status()["last_good"]["number"].as_u64().unwrap()
    };
    fail();
    let earlier = back_up();

    fail();
    runtime.block_on(run_parent(&client, "ack"));
    let joining = runtime.block_on(client.submit(JOBS, NewMessage::new("join"))).unwrap();
    cluster.until("the spawns are confirmed", |_| {
        let log = runtime.block_on(client.steps(&joining));
        log.is_ok_and(|log| log.named("spawned", "child").count() == 1)
    });
    cluster.create_queue(MOVED, "");
    cluster.ok(&format!("topics unload {MOVED}"));
    cluster.until_moves_finish();
    let later = back_up();

    for (topic, expected) in [
        (CHILDREN, "task `/default/jobs@2` is done, but `/default/children` lacks the task"),
        (CHILDREN, "task `/default/jobs@3` lacks its child `/default/children@1`"),
        (DEAD, "message `/default/jobs@1` is finished, but `/default/dead` lacks"),
        (MOVED, "topic `/default/moved` is missing from the log of its owner"),
    ] {
        // As if the topic's owner had taken its snapshot long before the others.
        let broker = cluster.ids[cluster.owner(topic)];
        let index = |number: u64| dir.join(format!("backup/logs/{broker}/index/{number:010}"));
        let original = std::fs::read(index(later)).unwrap();
        std::fs::copy(index(earlier), index(later)).unwrap();
        let run = danube(&["tier", "verify", &url(&dir)]);
        assert!(run.code == 1 && run.stdout.contains(expected), "{expected}: {run:?}");
        std::fs::write(index(later), original).unwrap();
    }

    for topic in [CHILDREN, DEAD] {
        cluster.ok(&format!("topics purge {topic} --yes"));
    }
    back_up();
    for topic in [CHILDREN, DEAD] {
        cluster.ok(&format!("topics delete {topic} --yes"));
        cluster.create_queue(topic, "");
    }
    back_up();
}

#[test]
fn a_forwarded_publish_does_not_wait_for_the_last_snapshot() {
    let cluster = Cluster::start();
    cluster.create_queue(JOBS, "");
    let owner = cluster.owner(JOBS);
    let entry = &cluster.nodes[(owner + 1) % 3];
    let copy = cluster.back_up_around(owner, (owner + 2) % 3, || {
        let run = ctl(entry, &format!("topics publish {JOBS} -m late"));
        assert_eq!(run.code, 0, "{run:?}");
    });
    // If the publish had outlasted the pause, new snapshots would have included it.
    assert_has(&copy, &[]);
}
