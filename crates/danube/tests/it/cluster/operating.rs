//! What an operator does with a cluster on an ordinary day.

use super::Cluster;
use crate::harness::get;
use crate::lost_machine::files_away;
use crate::wire::within;
use rustix::process::Signal;
use std::time::Duration;

const JOBS: &str = "/default/jobs";

#[test]
fn sigterm_hands_topics_over_and_ctrl_c_leaves_them() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics publish {JOBS} -m kept"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    cluster.nodes[owner].signal(Signal::INT);
    assert!(cluster.nodes[owner].wait().success());
    assert_eq!(cluster.owner(JOBS), owner);
    cluster.until_away(owner);
    let page = get(&format!("{}/cluster", cluster.nodes[cluster.asked].addresses().http));
    assert!(page.contains("the only copy of 2 topics") && page.contains("force-move"), "{page}");
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    assert!(cluster.nodes[owner].terminate().success());
    assert_eq!(cluster.payloads(JOBS), ["kept"], "it is served while its broker is away");
    cluster.nodes[owner].restart();
    cluster.until("it takes topics again", |it| it.member(owner)["state"] == "active");
    // All at once: there is nobody to hand anything to.
    cluster.nodes.iter().for_each(|node| node.signal(Signal::TERM));
    assert!(cluster.nodes.iter_mut().all(|node| node.wait().success()));
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_go_to_a_topic_of_another_broker_and_come_back_from_there() {
    let mut cluster = Cluster::start();
    let failed = "/default/failed";
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics create {failed} --intent event_stream"));
    cluster.asked = cluster.owner(JOBS);
    assert_ne!(cluster.owner(failed), cluster.asked);
    cluster.ok(&format!(
        "topics set-failure-policy {JOBS} -s workers --max-redelivery-count 0 --poison-policy dead_letter \
         --dead-letter-topic {failed}"
    ));
    let consumer =
        cluster.client(0).consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    let next = async || within("a message", consumer.next()).await.expect("it comes");
    cluster.ok(&format!("topics publish {JOBS} -m poison"));
    consumer.nack(&next().await, Duration::ZERO, "broken").await.expect("given back");
    cluster.until("it is a dead letter", |it| it.payloads(failed) == ["poison"]);
    cluster.ok(&format!("topics replay-dlq {JOBS} -s workers"));
    let again = next().await;
    assert_eq!((again.offset(), again.attribute("x-replayed-from")), (1, Some(failed)));
}

#[test]
fn without_a_quorum_the_last_broker_serves_its_topics_and_says_how_it_stands() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    cluster.asked = cluster.owner(JOBS);
    cluster.ok(&format!("topics publish {JOBS} -m before"));
    for other in [1, 2] {
        cluster.nodes[(cluster.asked + other) % 3].kill();
    }
    cluster.until("it knows", |it| it.json("cluster status")["health"] == "no quorum");
    cluster.ok(&format!("topics publish {JOBS} -m after"));
    assert_eq!(cluster.payloads(JOBS), ["before", "after"]);
    assert!(cluster.nodes[cluster.asked].terminate().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_misses_nothing_of_topics_that_are_made_later_on_any_broker() {
    let cluster = Cluster::start();
    let client = cluster.client(0);
    let consumer = client.consumer("/default/new/*", "all").subscribe().await.expect("subscribes");
    for at in 0..6 {
        let topic = format!("/default/new/t{at}");
        let producer = client.producer(&topic).reliable().open().await.expect("opens");
        producer.send("first", None).await.expect("published");
        let message = within("a message", consumer.next()).await.expect("it comes");
        assert_eq!(message.topic(), topic);
        consumer.ack(&message).await.expect("acknowledged");
    }
}

#[test]
fn the_load_manager_gives_an_empty_broker_its_share_as_a_manifest_says() {
    let cluster = Cluster::start();
    cluster.ok(&format!("brokers unload --broker-id {}", cluster.ids[0]));
    for at in 0..6 {
        cluster.ok(&format!("topics create /default/t{at} --intent task_queue"));
    }
    cluster.ok(&format!("brokers activate --broker-id {}", cluster.ids[0]));
    let manifest = cluster.home.path().join("manifest.yml");
    let keys = "load_manager: {assignment_strategy: fair, load_report_interval_seconds: 1, \
                rebalancing: {check_interval_seconds: 1, min_topic_age_seconds: 0}}";
    std::fs::write(&manifest, keys).expect("written");
    let apply = format!("apply -f {}", manifest.display());
    assert!(cluster.ok(&apply).contains("1 updated") && cluster.ok(&apply).contains("0 updated"));
    cluster.refused("cluster load-manager --check-interval-seconds 0", "between 1 s and one year");
    let set = cluster.ok("cluster load-manager --rebalance");
    assert!(set.contains("assignment_strategy: fair") && set.contains("rebalance: true"), "{set}");
    cluster.until("it has its share", |it| it.member(0)["topics"] == 4);
}

#[test]
fn a_manifest_means_the_same_at_a_broker_that_does_not_serve_its_topics() {
    let mut cluster = Cluster::start();
    let manifest = cluster.home.path().join("manifest.yml");
    let apply = |cluster: &Cluster, topics: &str| {
        std::fs::write(&manifest, format!("topics: [{topics}]")).expect("written");
        let run = cluster.ctl(&format!("apply --prune -f {}", manifest.display()));
        (run.code, run.stdout + &run.stderr)
    };
    assert_eq!(apply(&cluster, "{name: jobs, intent: event_stream}").0, 0);
    cluster.avoid(cluster.owner(JOBS));
    cluster.ok(&format!("topics publish {JOBS} -m early"));
    assert_eq!(
        apply(&cluster, "{name: jobs, intent: event_stream, subscriptions: [{name: s}]}").0,
        0
    );
    cluster.until("it starts behind what there was", |it| {
        it.json(&format!("topics describe {JOBS}"))["subscriptions"][0]["cursor"] == 1
    });
    let (code, said) = apply(&cluster, "{name: other, intent: event_stream}");
    assert!(code != 0 && said.contains("it has 1 message"), "{said}");
}

#[test]
fn the_store_stays_while_any_broker_has_history_only_there() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    let owner = cluster.owner(JOBS);
    for _ in 0..40 {
        cluster.ok(&format!("topics publish {JOBS} -m {}", "x".repeat(100_000)));
    }
    cluster.share_storage();
    cluster.avoid(owner);
    cluster.ok("cluster wal --retention-size-mb 1");
    cluster.until("files have left", |it| files_away(it.nodes[owner].data_dir()) > 0);
    let local = "cluster storage local --force";
    cluster.refused(
        local,
        &format!("of broker {} exist only in the current object store", cluster.ids[owner]),
    );
    cluster.ok("cluster wal --clear-retention");
    cluster.until("they are back", |it| it.ctl(local).code == 0);
    assert!(cluster.ok(&format!("topics peek {JOBS} --from earliest -n 1")).contains("xxx"));
}

#[test]
fn a_broker_whose_disk_is_full_gives_its_topics_away_with_all_that_it_has_acknowledged() {
    let tight = crate::disk_full::Tight::make();
    let cluster = Cluster::start_by(false, &|at, flags| {
        if at == 0 { tight.start(flags) } else { crate::harness::Node::start_with(flags) }
    });
    let topics = [0, 1, 2].map(|at| format!("{JOBS}{at}"));
    for topic in &topics {
        cluster.ok(&format!("topics create {topic} --intent task_queue"));
    }
    let topic = topics.iter().find(|topic| cluster.owner(topic) == 0).expect("each has one");
    tight.fill();
    let publish = format!("topics publish {topic} -m {}", "x".repeat(100_000));
    let acknowledged = (0..).take_while(|_| cluster.ctl(&publish).code == 0).count();
    cluster.until("a producer that keeps trying gets through", |it| it.ctl(&publish).code == 0);
    assert_ne!(cluster.owner(topic), 0);
    assert_eq!(cluster.member(0)["reason"], "its disk refuses writes");
    assert_eq!(cluster.payloads(topic).len(), acknowledged + 1);
}
