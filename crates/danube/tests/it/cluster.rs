//! The main paths of a cluster: forwarding, moves and failovers. `tests/system` has the others.

use crate::harness::get;
use crate::results::Finished;
use crate::support::cluster::Cluster;
use crate::wire::within;
use crate::workers::JOBS;
use rustix::process::Signal;
use std::time::Duration;

#[test]
fn a_forwarded_publish_returns_its_task_id() {
    let mut cluster = Cluster::start_with_security(true);
    cluster.ok("topics create jobs --intent task_queue");
    for broker in 0..3 {
        cluster.ctl_target = broker;
        let published = cluster.ok("topics publish jobs -m x -o json");
        assert!(published.contains(&format!("/default/jobs@{broker}")), "{published}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_lettering_and_replay_work_across_brokers() {
    let mut cluster = Cluster::start();
    let failed = "/default/failed";
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics create {failed} --intent event_stream"));
    cluster.ctl_target = cluster.owner(JOBS);
    assert_ne!(cluster.owner(failed), cluster.ctl_target);
    cluster.ok(&format!(
        "topics set-failure-policy {JOBS} -s workers --max-redelivery-count 0 --poison-policy \
         dead_letter --dead-letter-topic {failed}"
    ));
    let consumer =
        cluster.client(0).consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    let next = async || within("a message", consumer.next()).await.expect("received");
    cluster.ok(&format!("topics publish {JOBS} -m poison"));
    consumer.nack(&next().await, Duration::ZERO, "broken").await.expect("nacked");
    cluster.until("the message is dead-lettered", |cluster| cluster.payloads(failed) == ["poison"]);
    cluster.ok(&format!("topics replay-dlq {JOBS} -s workers"));
    let again = next().await;
    assert_eq!((again.offset(), again.attribute("x-replayed-from")), (1, Some(failed)));
}

#[test]
fn sigterm_hands_over_topics_but_sigint_does_not() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence wal"));
    cluster.ok(&format!("topics publish {JOBS} -m kept"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    cluster.nodes[owner].signal(Signal::INT);
    assert!(cluster.nodes[owner].wait().success());
    assert_eq!(cluster.owner(JOBS), owner);
    cluster.until_declared_dead(owner);
    let page = get(&format!("{}/cluster", cluster.nodes[cluster.ctl_target].addresses().http));
    assert!(page.contains("the only copy of 2 topics") && page.contains("force-move"), "{page}");
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    assert!(cluster.nodes[owner].terminate().success());
    assert_eq!(cluster.payloads(JOBS), ["kept"], "the topic is served while its old owner is down");
    cluster.nodes[owner].restart();
    cluster
        .until("the broker is active again", |cluster| cluster.member(owner)["state"] == "active");
    // Stopping all brokers at once must succeed although none can take over the topics.
    cluster.nodes.iter().for_each(|node| node.signal(Signal::TERM));
    assert!(cluster.nodes.iter_mut().all(|node| node.wait().success()));
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_preserves_cursors_and_attempts_and_clients_find_the_new_owner() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent event_stream"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    let producer = client.producer(JOBS).open().await.expect("opens");
    let next = async || within("a message", consumer.next()).await.expect("received");
    producer.send("done", None).await.expect("published");
    consumer.ack(&next().await).await.expect("acknowledged");
    producer.send("fails", None).await.expect("published");
    consumer.nack(&next().await, Duration::ZERO, "once").await.expect("nacked");
    assert_eq!(next().await.attempt(), 2);
    cluster.nodes[owner].kill();
    cluster.avoid(owner);
    let again = next().await;
    assert_eq!((again.payload(), again.offset()), ("fails".into(), 1));
    assert!(again.attempt() >= 2, "the attempt count survives the failover");
    let later = producer.send("later", None).await.expect("published");
    assert!(later.offset() > 1 << 32, "offsets skip any that the dead broker may have assigned");
    assert_eq!(next().await.payload(), "later");
    assert_eq!(cluster.payloads(JOBS), ["done", "fails", "later"]);
    let total = &cluster.json("overview")["total"];
    assert_eq!(total["messages"], 3, "skipped offsets do not count as messages");
    let described = cluster.json(&format!("topics describe {JOBS}"));
    assert_eq!(
        described["subscriptions"][0]["backlog"], 2,
        "skipped offsets do not count as backlog"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_right_after_an_ack_keeps_the_events_and_their_order() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent event_stream"));
    cluster.until_healthy();
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    let producer = cluster.client(cluster.ctl_target).producer(JOBS).open().await.expect("opens");
    let events: Vec<_> = (0..25).map(|number| number.to_string()).collect();
    for (number, event) in events.iter().enumerate() {
        if number == 20 {
            cluster.nodes[owner].kill();
        }
        producer.send(event.clone(), None).await.expect("published");
    }
    assert_eq!(cluster.payloads(JOBS), events);
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), events, "the former owner has nothing to republish");
}

#[tokio::test(flavor = "multi_thread")]
async fn results_survive_a_move_and_the_loss_of_their_owner_with_its_disk() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    let first_owner = cluster.owner(JOBS);
    let before_move = Finished::run(&cluster.client((first_owner + 1) % 3)).await;
    cluster.ok(&format!("topics unload {JOBS}"));
    cluster.until_moves_finish();
    let owner = cluster.owner(JOBS);
    assert_ne!(owner, first_owner);
    let client = cluster.client(first_owner);
    before_move.check(&client).await;
    cluster.avoid(owner);
    assert_eq!(cluster.ok("tasks result jobs@0"), "\"flaky\"\n");
    assert!(cluster.ok("tasks get jobs@1").contains("Gone: no customer"));
    let after_move = Finished::run(&client).await;

    cluster.lose_disk(owner);
    for survivor in [(owner + 1) % 3, (owner + 2) % 3] {
        before_move.check(&cluster.client(survivor)).await;
        after_move.check(&cluster.client(survivor)).await;
    }
    Finished::run(&client).await;
    let successor = cluster.owner(JOBS);
    cluster.ctl_target =
        (0..3).find(|at| ![owner, successor].contains(at)).expect("a third broker");
    let last = cluster.ok("tasks submit jobs -m last");
    let retried = cluster.json("tasks retry jobs@1");
    for task in [last.trim(), retried["new_task"].as_str().expect("an ID")] {
        assert_eq!(client.task(task).await.expect("found").state, "waiting");
    }
    assert_eq!(cluster.json("tasks get jobs@1")["tasks"][0]["is_retried"], true);
}
