//! `topics restore`: one topic of a backup, in a running cluster or standalone broker.

mod aftermath;

use super::{Cluster, JOBS, Messages, TIMEOUT, WORKERS, block, contents, run_script, url};
use crate::cluster::pages::ONE_QUEUE;
use crate::harness::{Node, command, danube_ok};
use danube_sdk::{Client, Error, NewMessage, Outcome, Park, Step, Task, TaskError, TaskResult};
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;
use tokio::runtime::Runtime;

const MARK: &str = "tested-by=\"crates/danube/tests/system/cluster/backup/one_topic.rs\"";
const CHILDREN: &str = "/other/children";
const AFTER_COPY: &str = "restore.after_copy";

type Handled = Result<Outcome, Box<dyn std::error::Error + Send + Sync>>;

/// Records its idempotency key, and then does what its payload says. A later run returns whether
/// it has found that step and has the same key.
async fn handle(task: Task) -> Handled {
    let key = task.idempotency_key()?;
    if let Some(step) = task.steps().await?.named("step", "key").next() {
        let reply = if step.value.payload() == key { "continued" } else { "another key" };
        return Ok(Outcome::Reply(reply.into()));
    }
    task.emit("main", &["hello"]).await?;
    task.record(0, Step::new("key", TaskResult::text(key))).await?;
    match &task.payload()[..] {
        b"parked" => Ok(Outcome::Park(Park::new("approval"))),
        b"leased" => {
            task.cancelled().await;
            Ok(Outcome::Done)
        }
        b"dead" => Err(TaskError::new("Broken", "for now").permanent().into()),
        b"parent" => {
            task.record(1, Step::spawn("child", CHILDREN, [NewMessage::new("child")])).await?;
            Ok(Outcome::Park(Park::for_children("its child", task.steps().await?.seen(), 1)))
        }
        _ => Ok(Outcome::Reply("first run".into())),
    }
}

async fn result(client: &Client, id: &str) -> String {
    let result = client.result(id, TIMEOUT).await.expect(id).expect("a result");
    String::from_utf8_lossy(&result.payload()).into_owned()
}

fn state(cluster: &Cluster, id: &str) -> Value {
    cluster.json(&format!("tasks get {id}"))["tasks"][0]["state"].clone()
}

fn standalone(webhooks: std::net::SocketAddr) -> Cluster {
    let home = tempfile::tempdir().expect("a directory");
    let config = home.path().join("danube.yml");
    let yaml =
        format!("storage: {{journal_file_bytes: 1048576}}\nhttp: {{push_hosts: ['{webhooks}']}}");
    std::fs::write(&config, yaml).expect("written");
    let nodes = vec![Node::start_with(&["--config-file", config.to_str().expect("text")])];
    Cluster { nodes, ids: vec![], raft: vec![], ctl_target: 0, is_secured: false, home }
}

/// Follows `docs/recovery/one-queue.md`.
#[test]
fn a_deleted_queue_returns_with_every_task_and_survives_its_broker() {
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let mut cluster = Cluster::start();
    cluster.create_queue(JOBS, "--partitions 2");
    cluster.ok("namespaces create other");
    cluster.create_queue(CHILDREN, "");
    cluster.ok(&format!("tasks schedule {JOBS} sweep --every 300d -m sweep"));
    let client = cluster.client(0);
    let submit = |message| runtime.block_on(client.submit(JOBS, message)).unwrap().to_string();
    let result = |id: &str| runtime.block_on(result(&client, id));
    let start_worker = |source| {
        runtime.block_on(client.worker(source, WORKERS).concurrency(4).start(handle)).unwrap()
    };
    let worker = start_worker(JOBS);
    let run_until = |payload: &'static str, wanted: &str| {
        let id = submit(NewMessage::new(payload));
        cluster.until(wanted, |cluster| {
            state(cluster, &id) == wanted
                && runtime.block_on(client.steps(&id)).is_ok_and(|log| log.next_index() > 0)
        });
        id
    };
    let done = run_until("done", "done");
    let parked = run_until("parked", "parked");
    let parent = run_until("parent", "parked");
    let dead = run_until("dead", "dead_lettered");
    let leased = run_until("leased", "running");
    let delayed = submit(NewMessage::new("delayed").delay(Duration::from_secs(3_600)));
    cluster.ok(&format!("topics pause {JOBS}"));
    let ready = submit(NewMessage::new("ready"));
    let dir = cluster.backup_dir();
    cluster.ok(&format!("cluster backup --to {}", url(&dir)));
    let lost = submit(NewMessage::new("after the backup"));
    runtime.block_on(worker.close(Duration::ZERO));
    cluster.ok(&format!("topics delete {JOBS} --yes"));
    cluster.ok(&format!("topics delete {JOBS}-dlq --yes"));

    // This worker creates the queue again, without partitions.
    let outdated = start_worker(JOBS);
    let stored = contents(&dir);
    let examples = [("/mnt/backups", dir.to_str().unwrap())];
    let script = block("Restoring one queue", MARK);
    run_script(cluster.home.path(), &cluster.nodes[2], script, &examples);
    cluster.lose_disk(2);
    assert!(contents(&dir) == stored, "the backups have changed");
    cluster.until_declared_dead(2);
    cluster.until_moves_finish();
    runtime.block_on(crate::wire::within("the error of the outdated worker", outdated.ended()));
    let _worker = start_worker(JOBS);

    assert_eq!(result(&done), "first run");
    let output = runtime.block_on(client.output(&done, None)).unwrap();
    assert!(output.iter().any(|event| event.chunks == ["\"hello\""]), "{output:?}");
    assert_eq!(state(&cluster, &parked), "parked");
    let listed = cluster.ok(ONE_QUEUE.quote("tasks list --state parked"));
    assert!(listed.contains(&parked), "{listed}");
    assert_eq!(state(&cluster, &delayed), "delayed");
    assert!(cluster.ok(&format!("tasks schedules {JOBS}")).contains("sweep"));
    match runtime.block_on(client.result(&lost, TIMEOUT)) {
        Err(Error::TaskFailed { error, .. }) => assert_eq!(error.kind(), "Lost"),
        other => panic!("{other:?}"),
    }
    cluster.ok(&format!("topics resume {JOBS}"));
    runtime.block_on(client.resume(&parked, "yes")).unwrap();
    cluster.ok(&format!("tasks retry {dead}"));
    let _children = start_worker(CHILDREN);
    assert_eq!(result(&ready), "first run");
    for id in [&parked, &parent, &dead, &leased] {
        assert_eq!(result(id), "continued", "{id}");
    }
    let new = runtime.block_on(client.submit(JOBS, NewMessage::new("new"))).unwrap();
    assert!(new.offset() >= 1 << 40, "{new}");
    assert_eq!(result(&new.to_string()), "first run");

    cluster.refused(&format!("topics restore {JOBS} --from {}", url(&dir)), "--replace");
    cluster.ok(&format!("cluster backup --to {}", url(&dir)));
    danube_ok(&["tier", "verify", &url(&dir)]);
}

/// Follows `docs/recovery/one-queue.md` for a queue that exists.
#[test]
fn a_restore_is_all_or_nothing_and_replaces_messages_only_on_request() {
    const ORDERS: &str = "/shop/orders";
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut broker = standalone(endpoint.local_addr().unwrap());
    broker.ok("namespaces create shop");
    broker.create_queue(ORDERS, "");
    let messages = Messages::at(&broker.nodes[0]);
    messages.publish(ORDERS, 0..5);
    messages.consume_through(ORDERS, 4);
    // This fills journal files, so that the backup has segments too.
    messages.publish(ORDERS, 5..250);
    drop(messages);
    broker.ok(&format!(
        "topics create-subscription {ORDERS}-dlq -s hook --push-url http://{} --push-secret {}",
        endpoint.local_addr().unwrap(),
        "abcd".repeat(8)
    ));
    let location = url(&broker.backup_dir());
    broker.ok(&format!("cluster backup --to {location}"));
    broker.ok(&format!("topics delete {ORDERS} --yes"));
    broker.ok(&format!("topics delete {ORDERS}-dlq --yes"));
    broker.ok("namespaces delete shop --yes");
    let restore = format!("topics restore {ORDERS} --from {location}");
    for (flags, reason) in [
        ("--backup 9", "no backup 9"),
        ("--as /system/orders", "reserved"),
        ("--as /shop/orders-part-0", "names a partition"),
        ("--as /absent/orders", "does not exist"),
    ] {
        broker.refused(&format!("{restore} {flags}"), reason);
    }
    broker.refused(&format!("topics restore {JOBS} --from {location}"), "has no topic");

    let start_and_hold = |broker: &Cluster, flags: &str| {
        let node = &broker.nodes[0];
        node.set_fault_points(&[&format!("{AFTER_COPY}=pause")]);
        let before = node.times_reached(AFTER_COPY);
        let line = format!("ctl {restore} {flags} --endpoint {}", node.addresses().admin);
        let mut ctl = command();
        ctl.args(line.split_whitespace()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = ctl.spawn().unwrap();
        broker.until("the logs are copied", |_| node.times_reached(AFTER_COPY) > before);
        child
    };
    let mut crashed = start_and_hold(&broker, "");
    broker.nodes[0].kill();
    assert!(!crashed.wait().unwrap().success());
    broker.nodes[0].set_fault_points(&[]);
    broker.nodes[0].restart();
    assert!(!broker.ok("namespaces list").contains("shop"));

    let restored = broker.json(&restore);
    assert_eq!(restored["topics"][0]["unfinished"], 245, "{restored}");
    assert_eq!(restored["topics"][1]["webhooks"], json!(["hook"]), "{restored}");
    broker.nodes[0].kill();
    broker.nodes[0].restart();
    let messages = Messages::at(&broker.nodes[0]);
    messages.assert_drains(ORDERS, 5..250);
    messages.publish(ORDERS, 300..303);
    broker.refused(&restore, "--replace");

    let mut interrupted = start_and_hold(&broker, "--replace --yes");
    broker.refused(&format!("topics publish {ORDERS} -m late"), "being restored");
    interrupted.kill().unwrap();
    interrupted.wait().unwrap();
    messages.assert_drains(ORDERS, 300..303);

    // A pattern has passed the reserved ids by the time that they become topics.
    let mut beside = start_and_hold(&broker, "--as /default/copy");
    let pattern = messages.client.consumer("/default/*", WORKERS).subscribe();
    let pattern = messages.runtime.block_on(pattern).unwrap();
    broker.nodes[0].set_fault_points(&[]);
    assert!(beside.wait().unwrap().success());
    let first = messages.runtime.block_on(crate::wire::within("a message", pattern.next()));
    assert_eq!(first.unwrap().offset(), 5);
    messages.runtime.block_on(pattern.close());

    broker.ok(&format!("{restore} {} --yes", ONE_QUEUE.quote("--replace")));
    messages.assert_drains(ORDERS, 5..250);

    broker.ok(&format!("{restore} {}", ONE_QUEUE.quote("--as /default/jobs-old")));
    messages.assert_drains("/default/jobs-old", 5..250);
    broker.ok("topics delete /default/jobs-old");
    broker.refused("topics describe /default/jobs-old", "not found");

    broker.create_queue("/shop/split", "--partitions 2");
    let restored = broker.json(&format!("{restore} --as /shop/split"));
    assert!(restored["notes"].to_string().contains("restart its workers"), "{restored}");
}
