//! Repeated publishes, and deduplication keys on partitioned queues.

use crate::harness::{Node, danube, danube_ok};
use crate::puller::{ACK, Puller, ctl};
use crate::queues::{Queues, batch};
use crate::workers::{JOBS, start};
use danube_core::ids::partition_of;
use danube_core::task::attribute::DEDUP_KEY;
use danube_sdk::{Keep, NewMessage};
use danube_wire::proto::queue::PublishRequest;
use tonic::Code;

fn keyed(routing_key: Option<&str>, dedup_key: &str) -> PublishRequest {
    let mut request = batch(JOBS, &["job"]);
    request.messages[0].routing_key = routing_key.map(str::to_owned);
    request.messages[0].attributes.insert(DEDUP_KEY.to_owned(), dedup_key.to_owned());
    request
}

/// Leases all tasks that run, and returns their number.
async fn count_running(node: &Node, partitions: usize) -> usize {
    let puller = Puller::connect(node).await;
    let mut count = 0;
    for index in 0..partitions {
        let partition = format!("{JOBS}-part-{index}");
        // A last task without a key shows that the partition has been read to its end.
        Queues::connect(node).await.store(batch(&partition, &["end"])).await;
        while puller.take(&partition, 1).await[0].message.as_ref().expect("it has one").payload
            != "end"
        {
            count += 1;
        }
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
async fn used_sequence_numbers_are_refused_for_other_content() {
    let mut node = Node::start();
    let order =
        |text| PublishRequest { producer: "shop".into(), sequence: 1, ..batch(JOBS, &[text]) };
    let first = Queues::connect(&node).await.store(order("order-17")).await;
    let puller = Puller::connect(&node).await;
    puller.settle(&puller.take(JOBS, 1).await, ACK).await.unwrap();
    ctl(&node, "topics purge jobs --yes");
    for stop in [Node::kill, Node::terminate] {
        stop(&mut node);
        node.restart();
        let queues = Queues::connect(&node).await;
        assert_eq!(queues.codes(order("order-18")).await, Err(Code::FailedPrecondition));
        assert_eq!(queues.store(order("order-17")).await, first);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_request_that_asks_for_it_is_compared_by_number() {
    let node = Node::start();
    let queues = Queues::connect(&node).await;
    let rows = |sequence, texts: &[&str]| {
        let mut request =
            PublishRequest { producer: "shop".into(), sequence, ..batch(JOBS, texts) };
        for message in &mut request.messages {
            message.attributes.insert("outbox-id".to_owned(), "row".to_owned());
        }
        request
    };
    let first = queues.store(rows(1, &["a", "b"])).await;
    assert_eq!(queues.codes(rows(2, &["c"])).await, Err(Code::FailedPrecondition));
    let rest = PublishRequest { compares_by_number: true, ..rows(2, &["b"]) };
    assert_eq!(queues.store(rest).await, first[1..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_client_routes_by_the_deduplication_key() {
    let (node, client) = start().await;
    ctl(&node, "topics create jobs --intent task_queue --partitions 4");
    let attribute = format!("{DEDUP_KEY}=c");
    Queues::connect(&node).await.store(keyed(None, "c")).await;
    ctl(&node, &format!("topics publish jobs -m job -a {attribute}"));
    let broker = &node.addresses().broker;
    for wire in ["native", "compatible"] {
        let line =
            format!("produce -s {broker} -t {JOBS} -m job --count 4 -a {attribute} --wire {wire}");
        danube_ok(&line.split_whitespace().collect::<Vec<_>>());
    }
    let producer = client.producer(JOBS).open().await.unwrap();
    let job = || NewMessage::new("job").dedup("c", Keep::First);
    for _ in 0..4 {
        producer.enqueue_all([job()]).await.unwrap().await.unwrap();
    }
    let refusal = producer.send_message(job().key("eu")).await.unwrap_err().to_string();
    assert!(refusal.contains("dedup_scope=routing_key"), "{refusal}");
    assert_eq!(count_running(&node, 4).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_partition_of_a_deduplication_key_takes_it() {
    let node = Node::start();
    ctl(&node, "topics create jobs --intent task_queue --partitions 4");
    let queues = Queues::connect(&node).await;
    for index in 0..4 {
        let request = PublishRequest { topic: format!("{JOBS}-part-{index}"), ..keyed(None, "c") };
        let code = if index == partition_of("c", 4) { Code::Ok } else { Code::InvalidArgument };
        assert_eq!(queues.codes(request).await, Ok(vec![code]), "partition {index}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_with_deduplication_keys_grows_only_on_request() {
    let mut node = Node::start();
    ctl(&node, "topics create jobs --intent task_queue --partitions 1");
    ctl(&node, "topics configure jobs --partitions 2");
    let mut keys = (0..100).map(|number: u32| number.to_string());
    let key = keys.find(|key| partition_of(key, 2) != partition_of(key, 3)).unwrap();
    Queues::connect(&node).await.store(keyed(None, &key)).await;
    for _ in 0..2 {
        let admin = &node.addresses().admin;
        let line = format!("ctl --endpoint {admin} topics configure jobs --partitions 3");
        let run = danube(&line.split_whitespace().collect::<Vec<_>>());
        assert!(run.code != 0 && run.stderr.contains("--accept-duplicates"), "{run:?}");
        node.terminate();
        node.restart();
    }
    ctl(&node, "topics configure jobs --partitions 3 --accept-duplicates");
    // A producer that has yet to learn of the new partition is not refused.
    let topic = format!("{JOBS}-part-{}", partition_of(&key, 2));
    Queues::connect(&node).await.store(PublishRequest { topic, ..keyed(None, &key) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_keys_need_the_routing_key_as_the_scope() {
    let node = Node::start();
    ctl(&node, "topics create jobs --intent task_queue --partitions 2");
    let queues = Queues::connect(&node).await;
    assert_eq!(queues.codes(keyed(Some("eu"), "c")).await, Ok(vec![Code::InvalidArgument]));
    queues.store(keyed(Some("same"), "same")).await;
    assert_eq!(count_running(&node, 2).await, 1);

    ctl(&node, "topics configure jobs --queue dedup_scope=routing_key");
    queues.store(keyed(Some("same"), "same")).await;
    for routing_key in ["a", "b", "c", "d", "a", "b", "c", "d"] {
        queues.store(keyed(Some(routing_key), "c")).await;
    }
    assert_eq!(count_running(&node, 2).await, 4);
}
