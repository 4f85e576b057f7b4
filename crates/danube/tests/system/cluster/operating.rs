//! Routine cluster operations: shutdown, rebalancing, manifests and storage changes.

use super::Cluster;
use crate::observe::count_offloaded_files;
use crate::observe::status_when;
use crate::wire::within;
use std::cell::Cell;

const JOBS: &str = "/default/jobs";

#[test]
fn without_a_quorum_the_last_broker_serves_its_topics_and_reports_its_status() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    cluster.ctl_target = cluster.owner(JOBS);
    cluster.ok(&format!("topics publish {JOBS} -m before"));
    for other in [1, 2] {
        cluster.nodes[(cluster.ctl_target + other) % 3].kill();
    }
    cluster.until("the broker detects the lost quorum", |cluster| {
        cluster.json("cluster status")["health"] == "no quorum"
    });
    cluster.ok(&format!("topics publish {JOBS} -m after"));
    assert_eq!(cluster.payloads(JOBS), ["before", "after"]);
    assert!(cluster.nodes[cluster.ctl_target].terminate().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_consumer_receives_all_messages_of_new_topics_on_any_broker() {
    let cluster = Cluster::start();
    let client = cluster.client(0);
    let consumer = client.consumer("/default/new/*", "all").subscribe().await.expect("subscribes");
    for at in 0..6 {
        let topic = format!("/default/new/t{at}");
        let producer = client.producer(&topic).reliable().open().await.expect("opens");
        producer.send("first", None).await.expect("published");
        let message = within("a message", consumer.next()).await.expect("received");
        assert_eq!(message.topic(), topic);
        consumer.ack(&message).await.expect("acknowledged");
    }
}

#[test]
fn the_load_manager_rebalances_to_an_empty_broker_as_configured_by_a_manifest() {
    let cluster = Cluster::start();
    cluster.ok(&format!("brokers unload --broker-id {}", cluster.ids[0]));
    for at in 0..6 {
        cluster.ok(&format!("topics create /default/t{at} --intent task_queue"));
    }
    cluster.ok(&format!("brokers activate --broker-id {}", cluster.ids[0]));
    let manifest = cluster.home.path().join("manifest.yml");
    let yaml = "load_manager: {assignment_strategy: fair, load_report_interval_seconds: 1, \
                rebalancing: {check_interval_seconds: 1, min_topic_age_seconds: 0}}";
    std::fs::write(&manifest, yaml).expect("written");
    let apply = format!("apply -f {}", manifest.display());
    assert!(cluster.ok(&apply).contains("1 updated") && cluster.ok(&apply).contains("0 updated"));
    cluster.refused("cluster load-manager --check-interval-seconds 0", "between 1 s and one year");
    let set = cluster.ok("cluster load-manager --rebalance");
    assert!(set.contains("assignment_strategy: fair") && set.contains("rebalance: true"), "{set}");
    cluster
        .until("broker 0 has its share of the topics", |cluster| cluster.member(0)["topics"] == 4);
}

#[test]
fn a_manifest_has_the_same_effect_on_a_broker_that_does_not_own_its_topics() {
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
    let subscribed =
        "{name: jobs, intent: event_stream, subscriptions: [{name: s, start: latest}]}";
    assert_eq!(apply(&cluster, subscribed).0, 0);
    cluster.until("the subscription starts after the existing message", |cluster| {
        cluster.json(&format!("topics describe {JOBS}"))["subscriptions"][0]["cursor"] == 1
    });
    let (code, output) = apply(&cluster, "{name: other, intent: event_stream}");
    assert!(code != 0 && output.contains("it has 1 message"), "{output}");
}

#[test]
fn the_object_store_cannot_be_removed_while_it_holds_offloaded_segments() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    let owner = cluster.owner(JOBS);
    for _ in 0..40 {
        cluster.ok(&format!("topics publish {JOBS} -m {}", "x".repeat(100_000)));
    }
    cluster.share_storage();
    cluster.avoid(owner);
    cluster.ok("cluster wal --retention-size-mb 1");
    cluster.until("segments are offloaded", |cluster| {
        count_offloaded_files(cluster.nodes[owner].data_dir()) > 0
    });
    let local = "cluster storage local --force";
    cluster.refused(
        local,
        &format!("of broker {} exist only in the current object store", cluster.ids[owner]),
    );
    cluster.ok("cluster wal --clear-retention");
    cluster.until("the offloaded segments are local again", |cluster| cluster.ctl(local).code == 0);
    assert!(cluster.ok(&format!("topics peek {JOBS} --from earliest -n 1")).contains("xxx"));

    let root = cluster.home.path().join("shared");
    let again = format!("cluster storage shared-fs --root {}", root.display());
    cluster.refused(&again, "choose an empty location");
    cluster.until_healthy();
}

#[test]
fn a_broker_with_a_full_disk_hands_over_its_topics_with_all_acknowledged_messages() {
    let tight = crate::disk_full::SmallDisk::make();
    let cluster = Cluster::start_with_launcher(false, &|at, flags| {
        if at == 0 { tight.start(flags) } else { crate::harness::Node::start_with(flags) }
    });
    let topics = [0, 1, 2].map(|at| format!("{JOBS}{at}"));
    for topic in &topics {
        cluster.ok(&format!("topics create {topic} --intent task_queue"));
    }
    let topic =
        topics.iter().find(|topic| cluster.owner(topic) == 0).expect("each broker owns a topic");
    tight.fill();
    let publish = format!("topics publish {topic} -m {}", "x".repeat(100_000));
    let acknowledged = Cell::new((0..).take_while(|_| cluster.ctl(&publish).code == 0).count());
    // After a refusal the log deletes its spare files, so the full broker may accept a few more.
    cluster.until("another broker accepts a publish", |cluster| {
        let has_moved = cluster.owner(topic) != 0;
        let is_accepted = cluster.ctl(&publish).code == 0;
        acknowledged.set(acknowledged.get() + usize::from(is_accepted));
        has_moved && is_accepted
    });
    assert_eq!(cluster.member(0)["reason"], "its disk refuses writes");
    assert_eq!(cluster.payloads(topic).len(), acknowledged.get());
}

#[test]
fn lakehouse_status_covers_the_topics_of_other_brokers() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent event_stream"));
    cluster.ok(&format!("topics create-subscription {JOBS} --subscription lakehouse"));
    cluster.ok(&format!("topics publish {JOBS} -m row"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    let asked = cluster.ctl_target;
    assert_eq!(status_when(&cluster.nodes[asked], "lakehouse", |it| it["lag"] == 1)["total"], 1);
    cluster.nodes[owner].kill();
    status_when(&cluster.nodes[asked], "lakehouse", |it| it["unresponsive_brokers"][0].is_string());
}

#[test]
fn a_queue_and_its_empty_dead_letter_topic_are_deleted_together_at_any_broker() {
    let mut cluster = Cluster::start();
    cluster.ok("topics create /default/old --intent task_queue");
    cluster.ctl_target = (cluster.owner("/default/old") + 1) % 3;
    cluster.ok("topics delete /default/old");
    cluster
        .until("both are deleted", |cluster| !cluster.ok("topics list").contains("/default/old"));
    cluster.refused("topics delete /default/old-dlq", "does not exist");
}
