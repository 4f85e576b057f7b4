//! Operations on the name of a partitioned topic cover all partitions, on any broker.

use super::{Cluster, DLQ, JOBS, items, partition, publish};
use crate::harness::danube;
use crate::wire::{Wire, connect, message};
use crate::workers::ScriptedWorker;
use danube_core::ids::partition_of;
use danube_sdk::NewMessage;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::danube_admin::topic_admin_client::TopicAdminClient;
use danube_wire::proto::danube_admin::{
    ExplainConsumerStallRequest, SampleTopicJsonRequest, TopicRequest,
};

#[tokio::test(flavor = "multi_thread")]
async fn administration_covers_all_partitions_in_a_secured_cluster() {
    let mut cluster = Cluster::start_with_security(true);
    cluster.create_jobs("--partitions 6");
    cluster.ok("topics create /default/busy --intent task_queue");
    cluster.ok("topics create-subscription /default/busy -s workers");
    let client = cluster.client(0);
    publish(&client.producer("/default/busy").open().await.expect("opens"), 0..5).await;
    let producer = client.producer(JOBS).open().await.expect("opens");
    publish(&producer, 0..12).await;
    for at in 0..3 {
        cluster.ctl_target = at;
        assert_eq!(cluster.numbers(JOBS), Vec::from_iter(0..12));
        assert_eq!(
            items(&cluster.json(&format!("topics peek {JOBS} -s workers -n 20"))).count(),
            12
        );
        assert!(cluster.ok(&format!("topics why {JOBS} -s workers")).contains(&partition(5)));
        assert_eq!(
            items(&cluster.json(&format!("tasks list --topic {JOBS}"))["tasks"]).count(),
            12
        );
        assert_eq!(cluster.json(&format!("brokers connections --topic {JOBS}"))["total"], 3);

        // On its broker, `busy` has a larger backlog than that broker's share of `jobs`.
        let top = "overview --namespace default --sort backlog -n 1";
        cluster.until("the gauges are current", |cluster| {
            cluster.json(top)["rows"][0]["figures"]["backlog"] == 12
        });
        let overview = cluster.json(top);
        assert_eq!(overview["found"], 2, "{overview}");
        assert_eq!(overview["rows"][0]["figures"]["subscriptions"], 1, "{overview}");

        for (to, backlog) in [("latest", 0), ("earliest", 12)] {
            cluster.ok(&format!("topics seek {JOBS} -s workers --to {to}"));
            assert_eq!(cluster.jobs_backlog(), backlog);
        }
        cluster.ok(&format!("topics branch {JOBS} /default/branch{at}"));
        assert_eq!(cluster.numbers(&format!("/default/branch{at}")), Vec::from_iter(0..12));
        cluster.ok(&format!("topics delete /default/branch{at}"));
    }
    publish(&producer, 12..13).await;
    cluster.refused(&format!("topics seek {JOBS} -s workers --to offset:1"), "its own offsets");
    assert_eq!(cluster.jobs_backlog(), 13, "no cursor has moved");
    for partition in 0..6 {
        cluster.ok(&format!("topics purge {JOBS}-part-{partition} --up-to offset:1"));
    }
    assert_eq!(cluster.numbers(JOBS), Vec::from_iter(6..13));
    cluster.ok(&format!("topics unsubscribe {JOBS} -s workers"));
    assert_eq!(cluster.jobs_backlog(), 0);
    producer.close().await.expect("closes");
    cluster.ok(&format!("topics delete {JOBS}"));
    cluster.refused(&format!("topics describe {DLQ}"), "not found");
}

#[test]
fn a_permission_on_the_topic_is_needed_and_sufficient() {
    let cluster = Cluster::start_with_security(true);
    cluster.create_jobs("--partitions 3");
    cluster.ok(&format!("topics publish {} -m secret", partition(2)));
    cluster.ok("security roles create reader --permissions Lookup,ReadPayload");
    cluster.ok(&format!(
        "security bindings create ann --principal-type user --principal-name ann --roles \
         reader --scope topic --resource {JOBS}"
    ));
    let issued = cluster.json("security tokens issue --subject ann --type user");
    let token = issued["token"].as_str().expect("text");
    let ca = cluster.secret("ca.pem");
    for node in &cluster.nodes {
        let as_ann = |line: &str| {
            let endpoint = &node.addresses().admin;
            let line = format!("ctl topics {line} --endpoint {endpoint} --ca {ca} --token {token}");
            danube(&line.split_whitespace().collect::<Vec<_>>())
        };
        cluster.until("the binding applies", |_| {
            as_ann(&format!("peek {JOBS} --from earliest")).stdout.contains("secret")
        });
        for line in [format!("purge {JOBS}"), format!("configure {JOBS} --partitions 4")] {
            let run = as_ann(&line);
            assert!(run.code != 0 && run.stderr.contains("lacks ManageTopic"), "{run:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_calls_that_name_the_topic_reach_every_partition() {
    let cluster = Cluster::start();
    cluster.create_jobs("--partitions 3");
    for (round, node) in (1..).zip(&cluster.nodes) {
        let mut wire = Wire::connect(&node.addresses().broker).await;
        let id = wire.create_producer(JOBS, "upstream").await.expect("created");
        for (request_id, key) in [(0, None), (1, None), (2, None), (0, Some("a"))] {
            let plain = message(JOBS, id, "upstream", b"{}".into());
            let routed = StreamMessage { request_id, routing_key: key.map(Into::into), ..plain };
            wire.send(routed).await.expect("published");
        }
        for index in 0..3 {
            let per_round = 1 + usize::from(index == partition_of("a", 3));
            assert_eq!(cluster.payloads(&partition(index)).len(), round * per_round);
        }
        let mut admin = TopicAdminClient::new(connect(&node.addresses().admin).await);
        let sample = SampleTopicJsonRequest { topic: JOBS.into(), count: 100 };
        let sample = admin.sample_topic_json(sample).await.expect("sampled").into_inner();
        assert_eq!(sample.json_samples.len(), 4 * round);
        let range = admin.get_topic_time_range(TopicRequest { name: JOBS.into() }).await;
        assert_eq!(range.expect("read").into_inner().max_offset, 2 * round as u64 - 1);
        let stall =
            ExplainConsumerStallRequest { topic: JOBS.into(), subscription: "workers".into() };
        let stall = admin.explain_consumer_stall(stall).await.expect("explained").into_inner();
        assert_eq!(stall.backlog, 4 * round as u64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_are_parked_resumed_and_cancelled_on_every_broker() {
    let cluster = Cluster::start();
    cluster.create_jobs("--partitions 3");
    let client = cluster.client(0);
    for index in 0..3 {
        let task = format!("{}@0", partition(index));
        cluster.refused(&format!("tasks cancel {task} --topic {JOBS}"), "there is no task");
        client.submit(&partition(index), NewMessage::new("job")).await.expect("stored");
        cluster.ok(&format!("tasks park {task} --reason review"));
        let mut worker = ScriptedWorker::start(&client, JOBS).await;
        cluster.ok(&format!("tasks resume {task} --answer yes"));
        let _running = worker.next().await;
        assert_eq!(cluster.json(&format!("tasks cancel {task} --topic {JOBS}"))["interrupted"], 1);
        assert_eq!(cluster.json(&format!("tasks get {task}"))["tasks"][0]["state"], "cancelled");
    }
}
