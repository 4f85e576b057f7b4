//! How a restored queue fits with what did not go back in time.

use super::{CHILDREN, Cluster, JOBS, Messages, WORKERS, handle, result, standalone, state, url};
use crate::cluster::backup::metric;
use danube_sdk::{Client, NewMessage};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::time::Duration;
use tokio::runtime::Runtime;

struct Fixture {
    client: Client,
    runtime: Runtime,
    broker: Cluster,
    webhooks: TcpListener,
}

impl Fixture {
    fn start() -> Fixture {
        let runtime = Runtime::new().expect("a runtime");
        let webhooks = TcpListener::bind("127.0.0.1:0").expect("a port");
        let broker = standalone(webhooks.local_addr().expect("an address"));
        broker.ok("namespaces create other");
        broker.create_queue(JOBS, "");
        broker.create_queue(CHILDREN, "");
        let client = runtime.block_on(async { broker.client(0) });
        Fixture { client, runtime, broker, webhooks }
    }

    fn with_worker<T>(&self, queue: &str, work: impl FnOnce() -> T) -> T {
        let worker = self
            .runtime
            .block_on(self.client.worker(queue, WORKERS).start(handle))
            .expect("a worker");
        let outcome = work();
        self.runtime.block_on(worker.close(Duration::ZERO));
        outcome
    }

    fn submit(&self, payload: &'static str) -> String {
        let submitted = self.client.submit(JOBS, NewMessage::new(payload));
        self.runtime.block_on(submitted).expect("submitted").to_string()
    }

    fn until(&self, id: &str, wanted: &str) {
        self.broker.until(wanted, |broker| state(broker, id) == wanted);
    }

    fn result(&self, id: &str) -> String {
        self.runtime.block_on(result(&self.client, id))
    }

    fn back_up(&self) {
        self.broker.ok(&format!("cluster backup --to {}", url(&self.broker.backup_dir())));
    }

    fn restore(&self, arguments: &str) -> Value {
        let location = url(&self.broker.backup_dir());
        self.broker.json(&format!("topics restore {arguments} --from {location} --yes"))
    }
}

#[test]
fn the_worker_of_an_unloaded_queue_reconnects() {
    let fixture = Fixture::start();
    let task = fixture.submit("done");
    fixture.back_up();
    fixture.broker.ok(&format!("topics delete {JOBS} --yes"));
    fixture.with_worker(JOBS, || {
        fixture.broker.until("the idle queue is unloaded", |broker| {
            metric(&broker.nodes[0], "danube_broker_topics_loaded") == Some(0.0)
        });
        fixture.restore(JOBS);
        assert_eq!(fixture.result(&task), "first run");
    });
}

#[test]
fn a_replay_refuses_only_the_failures_that_the_restore_has_undone() {
    let fixture = Fixture::start();
    let broker = &fixture.broker;
    let earlier = fixture.submit("dead");
    fixture.with_worker(JOBS, || fixture.until(&earlier, "dead_lettered"));
    let undone = fixture.submit("dead");
    fixture.back_up();
    fixture.with_worker(JOBS, || {
        fixture.until(&undone, "dead_lettered");
        fixture.until(&fixture.submit("dead"), "dead_lettered");
    });
    broker.ok(&format!("topics delete {JOBS} --yes"));
    assert!(fixture.restore(JOBS)["notes"].to_string().contains("--again"));

    let run = broker.ctl(&format!("topics replay-dlq {JOBS} --output json"));
    let report: Value = serde_json::from_str(&run.stdout).unwrap();
    assert_eq!(report["replayed"], 2, "{report}");
    assert_eq!(report["without_steps"], 1, "{report}");
    assert!(report["letters"][0]["error"].to_string().contains(&undone), "{report}");
    fixture.with_worker(JOBS, || {
        fixture.until(&undone, "dead_lettered");
        broker.ok(&format!("tasks retry {undone}"));
        assert_eq!(fixture.result(&undone), "continued");
    });
    broker.ok(&format!("topics replay-dlq {JOBS} --offset 1 --again"));
}

#[test]
fn under_another_name_tasks_keep_their_children_and_dead_letters() {
    const OLD: &str = "/default/old";
    let fixture = Fixture::start();
    let broker = &fixture.broker;
    let child = format!("{CHILDREN}@0");
    fixture.with_worker(JOBS, || {
        fixture.until(&fixture.submit("parent"), "parked");
        for _ in 0..3 {
            fixture.until(&fixture.submit("dead"), "dead_lettered");
        }
    });
    broker.until("the child is published", |broker| broker.payloads(CHILDREN).len() == 1);
    fixture.back_up();
    fixture.restore(&format!("{JOBS} --as copy"));
    broker.ok("tasks cancel /default/copy@0 --yes");
    assert_ne!(state(broker, &child), "cancelled", "its original parent still waits");

    broker.ok(&format!("topics delete {JOBS} --yes"));
    broker.create_queue(JOBS, "");
    let restored = fixture.restore(&format!("{JOBS} --as {OLD}"));
    assert!(restored["notes"].to_string().contains("parked tasks: 1."), "{restored}");
    assert!(broker.ok(&format!("tasks tree {OLD}@0")).contains(&child));
    broker.ok(&format!("tasks cancel {OLD}@0 --yes"));
    fixture.until(&child, "cancelled");

    broker.ok(&format!("tasks retry {OLD}@1"));
    broker.ok(&format!("topics replay-dlq {OLD} --limit 1"));
    assert_eq!(broker.json(&format!("topics replay-dlq {OLD}-dlq"))["replayed"], 1);
    fixture.with_worker(OLD, || {
        for offset in 1..=3 {
            assert_eq!(fixture.result(&format!("{OLD}@{offset}")), "continued");
        }
    });
    assert_eq!(broker.json(&format!("topics replay-dlq {JOBS}"))["without_steps"], 3);
}

#[test]
fn a_restore_keeps_the_namespace_later_limits_and_the_removal_of_a_webhook() {
    let fixture = Fixture::start();
    let broker = &fixture.broker;
    broker.ok(&format!(
        "topics create-subscription {CHILDREN} -s hook --push-url http://{} --push-secret {}",
        fixture.webhooks.local_addr().unwrap(),
        "abcd".repeat(8)
    ));
    fixture.back_up();
    broker.ok(&format!("topics set-webhook {CHILDREN} -s hook --remove"));
    broker.ok(&format!("topics configure {CHILDREN} --limit max_message_size=1000"));
    let restored = fixture.restore(CHILDREN);
    assert_eq!(restored["topics"][0]["webhooks"], json!([]));
    assert!(restored["notes"].to_string().contains("an earlier one"), "{restored}");
    broker.refused(&format!("topics publish {CHILDREN} -m {}", "x".repeat(2_000)), "1000");

    let copy = fixture.restore(&format!("{CHILDREN} --as jobs --replace"));
    assert_eq!(copy["topics"][0]["topic"], "/other/jobs");
    assert!(copy["notes"].to_string().contains("has webhooks again"), "{copy}");
}

#[test]
fn a_lost_segment_stops_only_the_restore_of_its_topics() {
    let fixture = Fixture::start();
    let broker = &fixture.broker;
    Messages::at(&broker.nodes[0]).publish(CHILDREN, 0..250);
    fixture.submit("done");
    let segments = || {
        let logs = std::fs::read_dir(broker.backup_dir().join("backup/logs")).unwrap();
        let folders = logs.filter_map(|log| log.unwrap().path().join("data").read_dir().ok());
        folders.flatten().map(|file| file.unwrap().path()).collect::<Vec<_>>()
    };
    broker.until("a backup has segments", |_| {
        fixture.back_up();
        !segments().is_empty()
    });
    for segment in segments() {
        std::fs::remove_file(segment).unwrap();
    }
    let restore =
        format!("topics restore {CHILDREN} --as copy --from {}", url(&broker.backup_dir()));
    broker.refused(&restore, "choose another backup");
    assert_eq!(fixture.restore(&format!("{JOBS} --as copy"))["topics"][0]["messages"], 1);
}

#[test]
fn a_scheduled_time_does_not_fire_again_in_the_replacement() {
    let fixture = Fixture::start();
    let broker = &fixture.broker;
    let firings = || {
        let peeked = broker.json(&format!("topics peek {JOBS} --from earliest -n 100"));
        let messages = peeked.as_array().unwrap().iter();
        messages.map(|message| message["attributes"].clone()).collect::<Vec<_>>()
    };
    broker.ok(&format!("tasks schedule {JOBS} tick --every 2s -m tick"));
    broker.until("it has fired", |_| !firings().is_empty());
    fixture.back_up();
    let count = firings().len();
    broker.until("it has fired after the backup", |_| firings().len() > count);
    let fired = firings();
    let restored = fixture.restore(&format!("{JOBS} --replace"));
    let count = usize::try_from(restored["topics"][0]["messages"].as_u64().unwrap()).unwrap();
    broker.until("it has fired after the restore", |_| firings().len() > count);
    assert!(!fired.contains(&firings()[count]), "{fired:?}");
}
