//! A replicated cluster whose links are cut, one-way or slow, or whose disks are slow. Its queues
//! keep serving while the fault lasts, and every acknowledged message is consumed.

use super::faults::{Fault, Faults};
use super::membership::find_leader;
use super::traffic::Traffic;
use super::{Cluster, TIMEOUT};
use crate::wire::within;
use tokio::runtime::Runtime;

/// Each broker owns one of them.
const TOPICS: [(&str, &str, &str); 3] = [
    ("/default/lab/jobs", "task_queue", "default"),
    ("/default/lab/ledger", "audit_log", "default"),
    ("/default/lab/mails", "task_queue", "default"),
];

fn owners(cluster: &Cluster) -> [usize; 3] {
    TOPICS.map(|(topic, ..)| cluster.owner(topic))
}

fn until_every_broker_publishes_to_every_topic(cluster: &mut Cluster) {
    for at in 0..cluster.nodes.len() {
        cluster.ctl_target = at;
        for topic in ["/default/a", "/default/b", "/default/c"] {
            let publish = format!("topics publish {topic} -m through-{at}");
            cluster.until(&publish, |cluster| cluster.ctl(&publish).code == 0);
        }
    }
}

fn a_third_broker_bridges_a_cut_link(is_secured: bool, involves_leader: bool) {
    let (mut cluster, faults) = Faults::start(is_secured);
    let traffic = Traffic::start(&cluster, &TOPICS);
    // These have no other copy, so they serve only if their owners stay in the cluster.
    for topic in ["/default/a", "/default/b", "/default/c"] {
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence wal"));
    }
    let one = (find_leader(&cluster) + usize::from(!involves_leader)) % 3;
    let other = (one + 1) % 3;
    faults.set(&cluster, one, Fault::PartitionedFrom(&[other]));
    faults.set(&cluster, other, Fault::PartitionedFrom(&[one]));
    until_every_broker_publishes_to_every_topic(&mut cluster);
    cluster.until_status_says("only through broker");
    traffic.await_progress(&cluster, TOPICS.len());
    faults.clear();
    cluster.until_healthy();
    traffic.check(&cluster);
}

#[test]
fn queues_serve_while_the_link_between_an_owner_and_the_catalog_leader_is_cut() {
    a_third_broker_bridges_a_cut_link(false, true);
}

#[test]
fn queues_serve_while_a_link_between_two_followers_of_a_secured_cluster_is_cut() {
    a_third_broker_bridges_a_cut_link(true, false);
}

#[test]
fn queues_serve_while_five_brokers_are_connected_only_in_a_line() {
    const LINE: [usize; 5] = [0, 3, 1, 4, 2];
    let (mut cluster, faults) = Faults::start(false);
    for topic in ["/default/a", "/default/b", "/default/c"] {
        cluster.ok(&format!("topics create {topic} --intent task_queue"));
    }
    faults.add_broker(&mut cluster);
    faults.add_broker(&mut cluster);
    let traffic = Traffic::start(&cluster, &TOPICS);
    cluster.until_healthy();
    for (place, at) in LINE.into_iter().enumerate() {
        let distant = (0..LINE.len()).filter(|other| other.abs_diff(place) > 1);
        let distant = Vec::from_iter(distant.map(|other| LINE[other]));
        faults.set(&cluster, at, Fault::PartitionedFrom(&distant));
    }
    until_every_broker_publishes_to_every_topic(&mut cluster);
    cluster.until_status_says("and then broker");
    traffic.await_progress(&cluster, TOPICS.len());
    faults.clear();
    cluster.until_healthy();
    traffic.check(&cluster);
}

#[test]
fn queues_leave_a_broker_whose_calls_succeed_in_only_one_direction() {
    let (mut cluster, faults) = Faults::start(false);
    let traffic = Traffic::start(&cluster, &TOPICS);

    // A follower hears the leader, and cannot call anyone.
    let leader = find_leader(&cluster);
    let mute = owners(&cluster).into_iter().find(|owner| *owner != leader).unwrap();
    cluster.avoid(mute);
    faults.set(&cluster, mute, Fault::PartitionedFrom(&[(mute + 1) % 3, (mute + 2) % 3]));
    cluster.until("its topics have moved", |cluster| !owners(cluster).contains(&mute));
    traffic.await_progress(&cluster, TOPICS.len());
    faults.clear();
    cluster.until_healthy();

    // The leader's heartbeats arrive, and no broker can call it.
    let deaf = find_leader(&cluster);
    cluster.avoid(deaf);
    for step in [1, 2] {
        faults.set(&cluster, (deaf + step) % 3, Fault::PartitionedFrom(&[deaf]));
    }
    cluster.until_declared_dead(deaf);
    traffic.await_progress(&cluster, TOPICS.len());
    faults.clear();
    cluster.until_healthy();
    traffic.check(&cluster);
}

#[test]
fn brokers_replace_connections_that_a_firewall_has_forgotten() {
    let (cluster, faults) = Faults::start(false);
    let traffic = Traffic::start(&cluster, &TOPICS);
    cluster.until_healthy();
    (0..3).for_each(|at| faults.set(&cluster, at, Fault::ConnectionsDropped));
    traffic.await_progress(&cluster, TOPICS.len());
    cluster.until_healthy();
    traffic.check(&cluster);
}

#[test]
fn large_messages_cross_slow_links() {
    const TOPIC: &str = "/default/large";
    let (cluster, faults) = Faults::start(false);
    cluster.ok(&format!("topics create {TOPIC} --intent task_queue"));
    cluster.until_healthy();
    // Each message needs several seconds, and together they seal a segment.
    (0..3).for_each(|at| faults.set(&cluster, at, Fault::Slow(250_000)));
    let payload = |number: u8| vec![number; 900_000];
    let owner = cluster.owner(TOPIC);
    let client = cluster.client(owner);
    Runtime::new().unwrap().block_on(async {
        let producer = client.producer(TOPIC).timeout(TIMEOUT).open().await.unwrap();
        let consumer = client.consumer(TOPIC, "workers").subscribe().await.unwrap();
        for number in 0..3 {
            let id = producer.send(payload(number), None).await.unwrap();
            let message = within("a message", consumer.next()).await.unwrap();
            assert!(message.offset() == id.offset() && message.payload() == payload(number));
            consumer.ack(&message).await.unwrap();
        }
    });
    cluster.until_healthy();
    assert_eq!(cluster.owner(TOPIC), owner);
}

#[test]
fn queues_serve_and_fail_over_on_slow_disks() {
    let (mut cluster, faults) = Faults::start(false);
    let traffic = Traffic::start(&cluster, &TOPICS);
    cluster.until_healthy();
    (0..3).for_each(|at| faults.set(&cluster, at, Fault::SlowSyncs(400)));
    traffic.await_progress(&cluster, TOPICS.len());
    let leader = find_leader(&cluster);
    cluster.nodes[leader].kill();
    cluster.avoid(leader);
    traffic.await_progress(&cluster, TOPICS.len());
    faults.clear();
    cluster.nodes[leader].restart();
    cluster.until_healthy();
    traffic.check(&cluster);
}
