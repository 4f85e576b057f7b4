//! A series of restores gives out no id twice.

use super::{Broker, JOBS, WORKERS, until};
use crate::harness::Node;
use crate::wire::within;
use danube_sdk::{Client, Outcome, OutputEvent, Task};
use std::collections::BTreeSet;

const LIVE: &str = "/default/live";

impl Broker {
    /// Publishes a message, and returns its id.
    fn submit(&self, topic: &str) -> String {
        let published = self.json(&format!("topics publish {topic} -m work"));
        let id = published["task"].as_str().expect("an id");
        let (_, offset) = id.split_once('@').expect("an offset");
        assert!(offset.parse::<u64>().expect("a number") < 1 << 53, "{id}");
        id.to_owned()
    }

    fn register(&self, subject: &str, schema: &str) -> String {
        let line = format!("schemas register {subject} --schema-type avro --schema \"{schema}\"");
        let registered = self.json(&line);
        format!("schema {} version {}", registered["schema_id"], registered["version"])
    }

    /// Uses what the backups have, creates what they lack, and returns the ids.
    fn collect_ids(&self) -> Vec<String> {
        self.json("namespaces create shop");
        self.json("topics create /shop/jobs --intent task_queue");
        self.json("topics create /shop/ledger --intent audit_log");
        self.json("topics create /default/mails --intent task_queue");
        self.json(&format!("topics branch {JOBS} /default/trial"));
        let topics = [
            JOBS,
            "/shop/jobs",
            "/shop/jobs-dlq",
            "/shop/ledger",
            "/default/mails",
            "/default/trial",
        ];
        let mut ids = topics.map(|topic| self.submit(topic)).to_vec();
        ids.push(self.register("count", "long"));
        ids.push(self.register("name", "string"));
        ids.push(format!("{LIVE}@{}", next_live_offset(&self.node)));
        ids
    }
}

fn next_live_offset(node: &Node) -> u64 {
    tokio::runtime::Runtime::new().expect("threads").block_on(async {
        let client = Client::builder(&node.addresses().broker).build().expect("well formed");
        let consumer = client.consumer(LIVE, WORKERS).subscribe().await.expect("subscribes");
        let producer = client.producer(LIVE).open().await.expect("opens");
        producer.send("now".to_owned(), None).await.expect("acknowledged");
        let message = tokio::time::timeout(super::TIMEOUT, consumer.next()).await;
        message.expect("in time").expect("received").offset()
    })
}

#[test]
fn no_id_is_given_out_twice_whatever_the_order_of_restores() {
    let mut broker = Broker::start("");
    broker.json(&format!("topics create {LIVE} --dispatch-strategy non_reliable"));
    broker.register("count", "int");
    broker.back_up("");
    let mut used = BTreeSet::from([broker.submit(JOBS)]);
    broker.back_up("");
    used.extend(broker.collect_ids());
    let mut repeated = Vec::new();
    for number in ["2", "1", "1"] {
        broker.node = broker.restore(&["--restore-backup", number, "--restore-unique-ids"]);
        repeated.extend(broker.collect_ids().into_iter().filter_map(|id| used.replace(id)));
    }
    assert_eq!(repeated, Vec::<String>::new());
}

#[test]
fn by_default_task_ids_jump_but_not_schema_versions_or_new_streams() {
    let mut broker = Broker::start("");
    broker.register("count", "int");
    broker.back_up("");
    let mut used = BTreeSet::new();
    for _ in 0..3 {
        broker.json("namespaces create shop");
        broker.json("topics create /shop/jobs --intent task_queue");
        broker.json("topics create /shop/ledger --intent audit_log");
        assert!(used.insert(broker.submit(JOBS)) && used.insert(broker.submit("/shop/jobs")));
        assert_eq!(broker.submit("/shop/ledger"), "/shop/ledger@0");
        assert!(broker.register("count", "long").ends_with("version 2"));
        broker.node = broker.restore(&[]);
        until("the restore has warned", || broker.node.stderr().contains("--restore-unique-ids"));
    }
}

/// Runs the queue's only task, which emits `text`. Returns the events that follow the id `after`.
fn run_and_read(
    node: &Node,
    task: &str,
    text: &'static str,
    after: Option<&str>,
) -> Vec<OutputEvent> {
    tokio::runtime::Runtime::new().expect("threads").block_on(async {
        let client = Client::builder(&node.addresses().broker).build().expect("well formed");
        let worker = client.worker(JOBS, WORKERS).start(move |task: Task| async move {
            task.emit("main", &[text]).await?;
            Ok(Outcome::Reply(text.into()))
        });
        let _worker = worker.await.expect("starts");
        client.result(task, super::TIMEOUT).await.expect("the task ends");
        let mut events: Vec<OutputEvent> = Vec::new();
        while events.last().is_none_or(|event| event.kind != "end") {
            let after = events.last().map(|event| event.id.as_str()).or(after);
            let more = within("the output", client.output(task, after)).await.expect("readable");
            events.extend(more);
        }
        events
    })
}

#[test]
fn a_reader_gets_a_gap_after_output_that_is_newer_than_the_backup() {
    let mut broker = Broker::start("");
    let task = broker.submit(JOBS);
    broker.back_up("");
    let mut events = run_and_read(&broker.node, &task, "original", None);
    for text in ["first restore", "second restore"] {
        let last = events.iter().rfind(|event| event.kind == "chunks").expect("chunks").id.clone();
        broker.node = broker.restore(&[]);
        events = run_and_read(&broker.node, &task, text, Some(&last));
        assert_eq!(events[0].kind, "gap", "{events:?}");
        assert!(events.iter().any(|event| event.chunks == [format!("{text:?}")]), "{events:?}");
    }
}
