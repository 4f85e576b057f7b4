//! Topic failover and disaster recovery after the loss of one or more brokers.

use super::Cluster;
use super::faults::{Fault, Faults};
use crate::harness::get;
use crate::puller::{Puller, idempotency_key};
use crate::wire::within;
use crate::workers::ScriptedWorker;
use danube_sdk::{NewMessage, Outcome};
use futures::FutureExt;
use rustix::process::Signal;
use std::os::unix::fs::DirEntryExt;

const JOBS: &str = "/default/jobs";

#[test]
fn a_branch_whose_owner_fails_while_creating_it_gets_its_messages() {
    const BRANCH: &str = "/default/branch";
    let (mut cluster, faults) = Faults::start(false);
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent event_stream --persistence tier"));
    cluster.ok(&format!("topics publish {JOBS} -m shared"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    faults.set(&cluster, owner, Fault::LogStalls);
    std::thread::scope(|scope| {
        // It fails, because the owner does not live to confirm the branch.
        scope.spawn(|| cluster.ctl(&format!("topics branch {JOBS} {BRANCH}")));
        cluster.until("the catalog has the branch", |cluster| {
            cluster.ok("topics list").contains(BRANCH)
        });
        cluster.nodes[owner].signal(Signal::KILL);
    });
    cluster.until_declared_dead(owner);
    cluster.until("the branch has failed over", |cluster| cluster.owner(BRANCH) != owner);
    assert_eq!(cluster.payloads(BRANCH), ["shared"]);
}

#[test]
fn a_just_moved_topic_survives_its_new_owner_and_a_dead_voter_is_replaced() {
    let mut cluster = Cluster::start_with_security(true);
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics publish {JOBS} -m kept"));
    // Broker 0 must survive, because its data directory holds the CA and token that `ctl` uses.
    cluster.until("the topic has left broker 0", |cluster| {
        cluster.ok(&format!("topics unload {JOBS}"));
        cluster.owner(JOBS) != 0
    });
    let lost = cluster.owner(JOBS);
    cluster.nodes[lost].kill();
    cluster.avoid(lost);
    cluster.until_failover_begins(lost);
    assert_eq!(cluster.payloads(JOBS), ["kept"]);
    let remove = format!("cluster remove-node --node-id {}", cluster.ids[lost]);
    let status = cluster.ok("cluster status");
    assert!(status.contains("degraded") && status.contains(&remove), "{status}");
    cluster.ok(&remove);
    std::fs::remove_dir_all(cluster.nodes[lost].data_dir())
        .expect("the data directory can be removed");
    cluster.nodes[lost].restart();
    let new = cluster.id_of(lost);
    assert!(!cluster.ids.contains(&new), "a broker with an empty disk gets a new id");
    cluster.until("the new broker is a voter", |cluster| {
        cluster.ok("cluster status").contains("survives the loss of 1")
    });
    // A script that still promotes a seed node keeps working.
    cluster.ok(&format!("cluster promote-node --node-id {new}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_only_topic_needs_force_move_and_its_messages_are_recovered_when_the_disk_returns()
{
    let mut cluster = Cluster::start_without_replication();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics publish {JOBS} -m before"));
    let force = format!("topics force-move {JOBS} --accept-loss");
    cluster.refused(&force, "is reachable, so a forced move is not needed");
    let owner = cluster.owner(JOBS);
    let first = Puller::connect(&cluster.nodes[owner]).await.take(JOBS, 1).await;
    cluster.nodes[owner].kill();
    cluster.avoid(owner);
    cluster.until_declared_dead(owner);
    assert!(cluster.ok("cluster status").contains("the only copy of 2 topics"));
    cluster.refused(&format!("cluster remove-node --node-id {}", cluster.ids[owner]), "force-move");
    cluster.refused(&format!("topics force-move {JOBS}"), "--accept-loss");
    assert_eq!(cluster.owner(JOBS), owner);
    assert!(cluster.ok(&force).starts_with("2 topics were reassigned"));
    cluster.ok(&format!("topics publish {JOBS} -m after"));
    assert_eq!(cluster.payloads(JOBS), ["after"]);
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), ["after", "before"]);
    let peeked = cluster.json(&format!("topics peek {JOBS} --from earliest -n 2"));
    assert_eq!(peeked[0]["offset"], 1_u64 << 40);
    assert_eq!(peeked[1]["attributes"]["x-recovered-from"], format!("{}:0", cluster.ids[owner]));
    let again = Puller::connect(&cluster.nodes[owner]).await.take(JOBS, 2).await;
    assert_eq!(idempotency_key(&again[1]), idempotency_key(&first[0]));
    assert_ne!(idempotency_key(&again[0]), idempotency_key(&first[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fenced_and_isolated_owner_acknowledges_nothing_and_reports_why() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let owner = cluster.owner(JOBS);
    let producer =
        cluster.client(owner).producer(JOBS).timeout(super::TIMEOUT).open().await.expect("opens");
    cluster.nodes[owner].signal(Signal::STOP);
    cluster.avoid(owner);
    cluster.until_failover_begins(owner);
    cluster.ok(&format!("topics publish {JOBS} -m heir"));
    let late = tokio::spawn(async move { producer.send("late", None).await });
    let others = [1, 2].map(|other| &cluster.nodes[(owner + other) % 3]);
    others.iter().for_each(|other| other.signal(Signal::STOP));
    cluster.nodes[owner].signal(Signal::CONT);
    let ready = format!("{}/readyz", cluster.nodes[owner].addresses().http);
    cluster.until("the old owner detects that it is fenced", |_| {
        get(&ready).contains("was declared dead and cannot reach")
    });
    others.iter().for_each(|other| other.signal(Signal::CONT));
    let late = late.await.expect("no panic").expect("the client finds the new owner");
    assert!(late.offset() > 1 << 32, "the old owner has acknowledged {}", late.offset());
    cluster.until("has rejoined the cluster", |_| get(&ready).contains("200 OK"));
    assert_eq!(cluster.payloads(JOBS), ["heir", "late"]);
}

#[test]
fn a_resumed_leader_does_not_declare_other_brokers_dead() {
    let mut cluster = Cluster::start();
    let leader = cluster.json("cluster status")["consensus"]["leader_id"].as_u64();
    let leader =
        cluster.ids.iter().position(|id| Some(*id) == leader).expect("the leader is a member");
    cluster.nodes[leader].signal(Signal::STOP);
    cluster.avoid(leader);
    cluster.until_declared_dead(leader);
    cluster.nodes[leader].signal(Signal::CONT);
    cluster.until_healthy();
    assert!(
        !cluster.nodes[leader].stderr().contains("a broker is unreachable; its topics fail over")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_lease_a_broker_delivers_only_where_duplicate_delivery_is_safe() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    let exclusive = client.consumer(JOBS, "one").exclusive().subscribe().await.expect("joins");
    let shared = client.consumer(JOBS, "any").subscribe().await.expect("joins");
    let mut worker = ScriptedWorker::start(&client, JOBS).await;
    let producer = client.producer(JOBS).open().await.expect("opens");
    let lease_expiries =
        |cluster: &Cluster| cluster.nodes[owner].stderr().matches("lease expired").count();
    let before = lease_expiries(&cluster);
    for other in [1, 2] {
        cluster.nodes[(owner + other) % 3].kill();
    }
    cluster.until("the lease has ended", |cluster| lease_expiries(cluster) > before);
    // All consumers share one stream. Had the others been sent the first message, it would arrive
    // before the Shared consumer receives the second.
    for payload in ["first", "second"] {
        producer.send(payload, None).await.expect("publishing continues");
        assert_eq!(
            within("a message", shared.next()).await.expect("Shared delivery continues").payload(),
            payload
        );
    }
    for payload in ["of a tree", "too"] {
        client.submit(JOBS, NewMessage::new(payload).root("run")).await.expect("stored");
    }
    assert!(exclusive.next().now_or_never().is_none() && worker.started.is_empty());
    assert!(
        shared.next().now_or_never().is_none(),
        "the task tree may have been cancelled on another broker"
    );
    cluster.nodes[(owner + 1) % 3].restart();
    assert_eq!(
        within("a held message", exclusive.next()).await.expect("received").payload(),
        "first"
    );
    assert_eq!(
        within("a held message", shared.next()).await.expect("received").payload(),
        "of a tree"
    );
    assert_eq!(worker.end(Outcome::Done).await.payload(), "first");
}

#[tokio::test(flavor = "multi_thread")]
async fn sealed_segments_are_adopted_and_survive_repeated_failovers() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).open().await.expect("opens");
    let payload = |number: usize| format!("{number:05}").repeat(20_000);
    let shared = |cluster: &Cluster, at: usize| {
        cluster.home.path().join(format!("shared/broker-{}/data", cluster.ids[at]))
    };
    let files =
        |dir| std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("listed"));
    let mut count = 0;
    for round in 1..=3 {
        let owner = cluster.owner(JOBS);
        while count < 60 * round || files(shared(&cluster, owner)).count() < 4 {
            producer.send(payload(count), None).await.expect("published");
            count += 1;
        }
        cluster.nodes[owner].kill();
        cluster.avoid(owner);
        cluster.until("the topic has a new owner", |cluster| cluster.owner(JOBS) != owner);
        let inodes: Vec<_> = files(shared(&cluster, owner)).map(|entry| entry.ino()).collect();
        let is_linked =
            files(shared(&cluster, cluster.owner(JOBS))).any(|entry| inodes.contains(&entry.ino()));
        assert!(is_linked, "round {round}: no segment was adopted");
        if round < 3 {
            cluster.nodes[owner].restart();
            cluster.until_healthy();
        } else {
            std::fs::remove_dir_all(shared(&cluster, owner))
                .expect("the old owner's segments can be removed");
        }
    }
    let consumer = client.consumer(JOBS, "audit").subscribe().await.expect("subscribes");
    for number in 0..count {
        let message = within("a message", consumer.next()).await.expect("received");
        assert!(message.payload() == payload(number), "message {number}");
        drop(consumer.ack(&message));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_unsealed_suffix_becomes_a_segment_of_the_successor_and_survives_another_failover() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).open().await.expect("opens");
    // Write half a journal file, in enough objects to trigger packing.
    let payloads: Vec<_> = (0..100).map(|number| format!("{number:05}").repeat(1_000)).collect();
    for payload in &payloads {
        producer.send(payload, None).await.expect("published");
    }
    let count = |cluster: &Cluster, at: usize, subdir: &str| {
        let dir = cluster.home.path().join(format!("shared/broker-{}/{subdir}", cluster.ids[at]));
        std::fs::read_dir(dir).into_iter().flatten().count()
    };
    let first = cluster.owner(JOBS);
    assert_eq!((count(&cluster, first, "data"), count(&cluster, first, "pack")), (0, 1));
    for is_last in [false, true] {
        let owner = cluster.owner(JOBS);
        cluster.nodes[owner].kill();
        cluster.avoid(owner);
        cluster.until("the topic has a new owner", |cluster| cluster.owner(JOBS) != owner);
        // A former owner may have uploaded a segment of its own before it deleted the topic. In the
        // name of an adopted one, bits 32 to 55 of the number are not all zero.
        let data = format!("shared/broker-{}/data", cluster.ids[cluster.owner(JOBS)]);
        let segments = std::fs::read_dir(cluster.home.path().join(data)).expect("listed").flatten();
        let adopted = segments.filter(|file| &file.file_name().to_string_lossy()[2..8] != "000000");
        assert_eq!(adopted.count(), 1);
        if !is_last {
            cluster.nodes[owner].restart();
            cluster.until_healthy();
        }
    }
    assert!(cluster.payloads(JOBS) == payloads);
}

#[test]
fn the_last_broker_takes_over_all_topics_with_a_recovery_config() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    let topics = ["/default/a", "/default/b", "/default/c"];
    for topic in topics {
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence tier"));
        cluster.ok(&format!("topics publish {topic} -m kept"));
    }
    cluster.ctl_target = 0;
    assert_ne!(cluster.owner(topics[1]), cluster.owner(topics[2]));
    let file = cluster.home.path().join("recovery.yml");
    std::fs::write(&file, format!("seed_nodes: ['{}']", cluster.raft[0])).expect("written");
    let recovery_flags = ["--recovery-config", file.to_str().expect("text")];
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    let data = cluster.nodes[0].data_dir().to_str().expect("text");
    let start_flags = ["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
    let identity_flags = ["--data-dir", data, "--raft-addr", &cluster.raft[0]];
    let early =
        crate::harness::danube(&[&start_flags[..], &identity_flags, &recovery_flags].concat());
    assert!(early.stderr.contains(&format!("it responds at {}", cluster.raft[2])), "{early:?}");
    cluster.nodes[2].kill();
    cluster.nodes[0].add_flags(&recovery_flags);
    cluster.nodes[0].restart();
    for topic in topics {
        assert_eq!(cluster.payloads(topic), ["kept"]);
    }
    for gone in [1, 2] {
        cluster.ok(&format!("cluster remove-node --node-id {} --yes", cluster.ids[gone]));
    }
    cluster.ok("topics create /default/new --intent task_queue");
}

#[test]
fn a_cluster_is_restored_from_shared_storage_after_all_machines_are_lost() {
    let mut cluster = Cluster::start();
    let topics = ["/default/a", "/default/b", "/default/c"];
    cluster.share_storage();
    for topic in topics {
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence tier"));
    }
    // A restart uploads a catalog snapshot at once. Otherwise that may take ten seconds.
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    cluster.until_healthy();
    cluster.until_uploaded(2);
    for topic in topics {
        cluster.ok(&format!("topics publish {topic} -m kept"));
    }
    cluster.nodes.iter_mut().for_each(|node| _ = node.kill());
    let url = format!("file://{}/shared", cluster.home.path().display());
    let listed = crate::harness::danube_ok(&["tier", "ls", &url]);
    assert!(listed.contains(&format!("{url}/broker-{}", cluster.ids[0])), "{listed}");
    let restore_flags = ["--restore-from", &url, "--restore-owner", "ended"];
    let lost = cluster.home.path().join("lost");
    cluster.nodes[0]
        .lose_machine(&lost, &[&restore_flags[..], &["--raft-addr", &cluster.raft[0]]].concat());
    cluster.nodes[0].restart();
    cluster.ctl_target = 0;
    for topic in topics {
        assert_eq!(cluster.payloads(topic), ["kept"]);
    }
    for gone in &cluster.ids {
        cluster.ok(&format!("cluster remove-node --node-id {gone} --yes"));
        assert!(cluster.home.path().join(format!("shared/broker-{gone}/retired")).exists());
    }
    // A new broker joins and can read the restored data.
    let join_flags = ["--raft-addr", &cluster.raft[1], "--seed-nodes", &cluster.raft[0]];
    cluster.nodes[1].lose_machine(&lost.with_extension("too"), &join_flags);
    cluster.nodes[1].restart();
    cluster.ctl_target = 1;
    assert_eq!(cluster.payloads(topics[0]), ["kept"]);
}
