//! Publishing and reading without a stream, through `danube.queue.v1`.

use crate::harness::{Node, danube_ok, get};
use crate::puller::{Puller, ctl};
use crate::queues::{Queues, batch, texts};
use crate::wire::connect;
use crate::workers::{JOBS, start};
use danube_wire::proto::queue::PublishRequest;
use danube_wire::proto::queue::queues_client::QueuesClient;
use danube_wire::proto::stream::position::At;
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn bad_messages_are_refused_one_by_one_and_bad_requests_create_nothing() {
    let node = Node::start();
    let queues = Queues::connect(&node).await;
    let mut mixed = batch(JOBS, &["a", "bad task", "b", "long key", "c"]);
    mixed.messages[1].attributes.insert("x-danube-deliver-at-ms".into(), "soon".into());
    mixed.messages[3].routing_key = Some("k".repeat(20_000));
    let only_bad = PublishRequest { messages: mixed.messages[1..2].to_vec(), ..mixed.clone() };
    for (request, expected) in [
        (batch(JOBS, &[]), Err(Code::InvalidArgument)),
        (batch(JOBS, &["m"; 1_001]), Err(Code::InvalidArgument)),
        (PublishRequest { must_exist: true, ..mixed.clone() }, Err(Code::NotFound)),
        (
            PublishRequest { schema_subject: "none".into(), ..mixed.clone() },
            Err(Code::FailedPrecondition),
        ),
        (only_bad, Ok(vec![Code::InvalidArgument])),
    ] {
        assert_eq!(queues.codes(request).await, expected);
    }
    assert_eq!(queues.read(JOBS, At::Offset(0), 0).await.unwrap_err().code(), Code::NotFound);

    let results = queues.publish(mixed).await.unwrap();
    let offsets: Vec<_> = results.into_iter().map(|result| Some(result.id?.offset)).collect();
    assert_eq!(offsets, [Some(0), None, Some(1), None, Some(2)]);
    let read = queues.read(JOBS, At::Earliest(true), 0).await.unwrap();
    assert_eq!(texts(&read), ["a", "b", "c"]);
    assert_ne!(read.messages[0].message.as_ref().unwrap().publish_time, 0);
    assert!(ctl(&node, "topics describe jobs").contains("task_queue"));
    let metrics = get(&format!("{}/metrics", node.addresses().http));
    assert!(
        metrics.contains(&format!("danube_topic_messages_in_total{{topic=\"{JOBS}\"}} 3")),
        "{metrics}"
    );

    ctl(&node, "topics configure jobs --limit max_message_size=100 --limit max_publish_rate=1");
    assert_eq!(
        queues.codes(batch(JOBS, &[&"x".repeat(101)])).await,
        Ok(vec![Code::InvalidArgument])
    );
    queues.store(batch(JOBS, &["m"; 1_000])).await;
    assert_eq!(queues.codes(batch(JOBS, &["m"])).await, Err(Code::ResourceExhausted));

    ctl(&node, "topics create live --dispatch-strategy non_reliable");
    let live = batch("/default/live", &["m"]);
    assert_eq!(queues.codes(live.clone()).await, Ok(vec![Code::Ok]));
    assert_eq!(
        queues.read(&live.topic, At::Offset(0), 0).await.unwrap_err().code(),
        Code::FailedPrecondition
    );
    assert_eq!(
        queues.codes(PublishRequest { must_store: true, ..live }).await,
        Err(Code::FailedPrecondition)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enforced_schema_is_applied_without_being_named() {
    let node = Node::start();
    let queues = Queues::connect(&node).await;
    ctl(&node, r#"schemas register count --schema-type json_schema --schema {"type":"integer"}"#);
    queues.store(PublishRequest { schema_subject: "count".into(), ..batch(JOBS, &["1"]) }).await;
    ctl(
        &node,
        "topics configure-schema jobs --subject count --validation-policy enforce \
         --enable-payload-validation",
    );
    assert_eq!(
        queues.codes(batch(JOBS, &["{}", "2"])).await,
        Ok(vec![Code::InvalidArgument, Code::Ok])
    );
    let stored = queues.read(JOBS, At::Offset(0), 0).await.unwrap().messages.into_iter();
    let versions: Vec<_> = stored.map(|stored| stored.message?.schema_version).collect();
    assert_eq!(versions, [Some(1); 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_are_no_producer_and_keyless_ones_do_not_wait_for_each_other() {
    let (node, client) = start().await;
    let queues = Queues::connect(&node).await;
    ctl(&node, "topics create jobs --intent task_queue");
    ctl(&node, "topics configure jobs --limit max_producers_per_topic=1");
    ctl(&node, "topics create-subscription jobs -s workers --type key_shared");
    queues.store(batch(JOBS, &["a", "b"])).await;
    let _producer = client.producer(JOBS).open().await.expect("the one place is free");
    queues.store(batch(JOBS, &["c"])).await;
    assert_eq!(Puller::connect(&node).await.take(JOBS, 3).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_waits_through_an_unload_and_resumes_after_a_crash() {
    let mut node = Node::start();
    let queues = Queues::connect(&node).await;
    queues.store(batch(JOBS, &["old"; 101])).await;
    assert_eq!(queues.read(JOBS, At::Time(1), 0).await.unwrap().next, 100);
    for (at, next) in
        [(At::Latest(true), 101), (At::Time(u64::MAX), 101), (At::Offset(u64::MAX), u64::MAX)]
    {
        let read = queues.read(JOBS, at, 20).await.unwrap();
        assert_eq!((read.messages.len(), read.next), (0, next));
    }
    assert_eq!(
        queues.read(JOBS, At::Offset(0), 60_001).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let waiting = queues.wait_at(101).await;
    ctl(&node, "topics unload jobs");
    queues.store(batch(JOBS, &["new"])).await;
    let read = waiting.await.unwrap().unwrap();
    assert_eq!(texts(&read), ["new"]);

    node.kill();
    node.restart();
    let queues = Queues::connect(&node).await;
    let waiting = queues.wait_at(read.next).await;
    queues.store(batch(JOBS, &["last"])).await;
    let read = waiting.await.unwrap().unwrap();
    assert_eq!(texts(&read), ["last"]);
    let waiting = queues.wait_at(read.next).await;
    ctl(&node, "topics delete jobs --yes");
    assert_eq!(waiting.await.unwrap().unwrap_err().code(), Code::NotFound);
}

#[tokio::test(flavor = "multi_thread")]
async fn consume_polls_an_address_that_does_not_serve_reads() {
    let node = Node::start_with(&["--admin-addr", "127.0.0.1:0"]);
    Queues::connect(&node).await.store(batch(JOBS, &["a", "b"])).await;
    let admin = &node.addresses().admin;
    let unserved =
        Queues(QueuesClient::new(connect(admin).await)).read(JOBS, At::Offset(0), 0).await;
    assert_eq!(unserved.unwrap_err().code(), Code::Unimplemented);
    let printed = danube_ok(&[
        "consume",
        "--topic",
        JOBS,
        "--from",
        "offset:1",
        "--count",
        "1",
        "--endpoint",
        admin,
    ]);
    assert!(printed.contains("payload=b"), "{printed}");
}
