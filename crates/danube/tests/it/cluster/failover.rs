//! What becomes of a topic whose broker is gone, case by case.

use super::Cluster;
use crate::harness::get;
use crate::tasks::Puppet;
use crate::wire::within;
use danube_sdk::{NewMessage, Outcome};
use futures::FutureExt;
use rustix::process::Signal;
use std::os::unix::fs::DirEntryExt;
use std::time::Duration;

const JOBS: &str = "/default/jobs";

#[tokio::test(flavor = "multi_thread")]
async fn cursors_and_attempts_come_along_and_a_client_that_knew_only_the_dead_broker_goes_on() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent event_stream --persistence tier"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    let producer = client.producer(JOBS).open().await.expect("opens");
    let next = async || within("a message", consumer.next()).await.expect("it comes");
    producer.send("done", None).await.expect("published");
    consumer.ack(&next().await).await.expect("acknowledged");
    producer.send("fails", None).await.expect("published");
    consumer.nack(&next().await, Duration::ZERO, "once").await.expect("given back");
    assert_eq!(next().await.attempt(), 2);
    cluster.nodes[owner].kill();
    cluster.avoid(owner);
    let again = next().await;
    assert_eq!((again.payload(), again.offset()), ("fails".into(), 1));
    assert!(again.attempt() >= 2, "its failure is remembered");
    let later = producer.send("later", None).await.expect("published");
    assert!(later.offset() > 1 << 32, "above all that the dead one can have promised");
    assert_eq!(next().await.payload(), "later");
    assert_eq!(cluster.payloads(JOBS), ["done", "fails", "later"]);
    let total = &cluster.json("overview")["total"];
    assert_eq!(total["messages"], 3, "offsets that were left out are no messages");
    let described = cluster.json(&format!("topics describe {JOBS}"));
    assert_eq!(described["subscriptions"][0]["backlog"], 2, "nor are they a backlog");
}

#[test]
fn a_topic_that_has_just_moved_outlives_its_new_machine_and_a_dead_voter_is_replaced() {
    let mut cluster = Cluster::start_as(true);
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics publish {JOBS} -m kept"));
    // The first broker has the files by which commands are let in.
    cluster.until("another one has it", |it| {
        it.ok(&format!("topics unload {JOBS}"));
        it.owner(JOBS) != 0
    });
    let lost = cluster.owner(JOBS);
    cluster.nodes[lost].kill();
    cluster.avoid(lost);
    cluster.until_away(lost);
    assert_eq!(cluster.payloads(JOBS), ["kept"]);
    let remove = format!("cluster remove-node --node-id {}", cluster.ids[lost]);
    let status = cluster.ok("cluster status");
    assert!(status.contains("degraded") && status.contains(&remove), "{status}");
    cluster.ok(&remove);
    std::fs::remove_dir_all(cluster.nodes[lost].data_dir()).expect("its disk is gone");
    cluster.nodes[lost].restart();
    let new = cluster.id_of(lost);
    assert!(!cluster.ids.contains(&new), "an empty disk is another broker");
    cluster.until("it votes", |it| it.ok("cluster status").contains("survives the loss of 1"));
    // A script that still promotes a seed node keeps working.
    cluster.ok(&format!("cluster promote-node --node-id {new}"));
}

#[test]
fn a_topic_on_one_disk_waits_until_a_person_accepts_the_loss_and_a_disk_that_returns_makes_it_good()
{
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.ok(&format!("topics publish {JOBS} -m before"));
    let force = format!("topics force-move {JOBS} --accept-loss");
    cluster.refused(&force, "is reachable, so nothing has to be lost");
    let owner = cluster.owner(JOBS);
    cluster.nodes[owner].kill();
    cluster.avoid(owner);
    cluster.until_away(owner);
    assert!(cluster.ok("cluster status").contains("the only copy of 2 topics"));
    cluster.refused(&format!("cluster remove-node --node-id {}", cluster.ids[owner]), "force-move");
    cluster.refused(&format!("topics force-move {JOBS}"), "--accept-loss");
    assert_eq!(cluster.owner(JOBS), owner);
    assert!(cluster.ok(&force).starts_with("2 topics continue"));
    cluster.ok(&format!("topics publish {JOBS} -m after"));
    assert_eq!(cluster.payloads(JOBS), ["after"]);
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), ["after", "before"]);
    let peeked = cluster.json(&format!("topics peek {JOBS} --from earliest -n 2"));
    assert_eq!(peeked[0]["offset"], 1_u64 << 40);
    assert_eq!(peeked[1]["attributes"]["x-recovered-from"], format!("{}:0", cluster.ids[owner]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_wakes_and_reaches_nobody_acknowledges_nothing_and_says_why() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let owner = cluster.owner(JOBS);
    let producer =
        cluster.client(owner).producer(JOBS).timeout(super::PATIENCE).open().await.expect("opens");
    cluster.nodes[owner].signal(Signal::STOP);
    cluster.avoid(owner);
    cluster.until_away(owner);
    cluster.ok(&format!("topics publish {JOBS} -m heir"));
    let late = tokio::spawn(async move { producer.send("late", None).await });
    let others = [1, 2].map(|other| &cluster.nodes[(owner + other) % 3]);
    others.iter().for_each(|other| other.signal(Signal::STOP));
    cluster.nodes[owner].signal(Signal::CONT);
    let ready = format!("{}/readyz", cluster.nodes[owner].addresses().http);
    cluster.until("it has found the fence", |_| get(&ready).contains("have given this one up"));
    others.iter().for_each(|other| other.signal(Signal::CONT));
    let late = late.await.expect("no panic").expect("the client finds the heir");
    assert!(late.offset() > 1 << 32, "the old owner has acknowledged {}", late.offset());
    cluster.until("has rejoined the cluster", |_| get(&ready).contains("200 OK"));
    assert_eq!(cluster.payloads(JOBS), ["heir", "late"]);
}

#[test]
fn a_leader_that_was_frozen_gives_nobody_up_when_it_wakes() {
    let mut cluster = Cluster::start();
    let leader = cluster.json("cluster status")["consensus"]["leader_id"].as_u64();
    let leader = cluster.ids.iter().position(|id| Some(*id) == leader).expect("one of them");
    cluster.nodes[leader].signal(Signal::STOP);
    cluster.avoid(leader);
    cluster.until_away(leader);
    cluster.nodes[leader].signal(Signal::CONT);
    cluster.until_healthy();
    assert!(
        !cluster.nodes[leader].stderr().contains("a broker is unreachable; its topics fail over")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_lease_a_broker_delivers_only_what_two_may() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client(owner);
    let exclusive = client.consumer(JOBS, "one").exclusive().subscribe().await.expect("joins");
    let shared = client.consumer(JOBS, "any").subscribe().await.expect("joins");
    let mut worker = Puppet::start(&client, JOBS).await;
    let producer = client.producer(JOBS).open().await.expect("opens");
    let ends = |it: &Cluster| it.nodes[owner].stderr().matches("lease expired").count();
    let before = ends(&cluster);
    for other in [1, 2] {
        cluster.nodes[(owner + other) % 3].kill();
    }
    cluster.until("the lease has ended", |it| ends(it) > before);
    // One session carries them all: the first would be there before the second is.
    for payload in ["first", "second"] {
        producer.send(payload, None).await.expect("publishing goes on");
        assert_eq!(
            within("a message", shared.next()).await.expect("so does Shared").payload(),
            payload
        );
    }
    for payload in ["of a tree", "too"] {
        client.submit(JOBS, NewMessage::new(payload).root("run")).await.expect("stored");
    }
    assert!(exclusive.next().now_or_never().is_none() && worker.started.is_empty());
    assert!(shared.next().now_or_never().is_none(), "it may have been cancelled elsewhere");
    cluster.nodes[(owner + 1) % 3].restart();
    assert_eq!(within("what waited", exclusive.next()).await.expect("comes").payload(), "first");
    assert_eq!(within("what waited", shared.next()).await.expect("comes").payload(), "of a tree");
    assert_eq!(worker.end(Outcome::Done).await.payload(), "first");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_history_is_inherited_and_outlives_its_first_broker_and_its_first_heir() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).open().await.expect("opens");
    let payload = |number: usize| format!("{number:05}").repeat(20_000);
    let shared = |cluster: &Cluster, at: usize| {
        cluster.home.path().join(format!("shared/broker-{}/data", cluster.ids[at]))
    };
    let files = |dir| std::fs::read_dir(dir).into_iter().flatten().map(|it| it.expect("listed"));
    let mut count = 0;
    for turn in 1..=3 {
        let owner = cluster.owner(JOBS);
        while count < 60 * turn || files(shared(&cluster, owner)).count() < 4 {
            producer.send(payload(count), None).await.expect("published");
            count += 1;
        }
        cluster.nodes[owner].kill();
        cluster.avoid(owner);
        cluster.until("it has an heir", |it| it.owner(JOBS) != owner);
        let own: Vec<_> = files(shared(&cluster, owner)).map(|it| it.ino()).collect();
        let is_linked =
            files(shared(&cluster, cluster.owner(JOBS))).any(|it| own.contains(&it.ino()));
        assert!(is_linked, "turn {turn}: nothing was inherited");
        if turn < 3 {
            cluster.nodes[owner].restart();
            cluster.until_healthy();
        } else {
            std::fs::remove_dir_all(shared(&cluster, owner)).expect("nobody names them");
        }
    }
    let consumer = client.consumer(JOBS, "audit").subscribe().await.expect("subscribes");
    for number in 0..count {
        let message = within("a message", consumer.next()).await.expect("it comes");
        assert!(message.payload() == payload(number), "message {number}");
        drop(consumer.ack(&message));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_end_of_a_journal_becomes_a_file_of_the_heir_and_outlives_that_too() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let client = cluster.client(0);
    let producer = client.producer(JOBS).open().await.expect("opens");
    // Half a journal file, in so many objects that they are packed.
    let payloads: Vec<_> = (0..100).map(|number| format!("{number:05}").repeat(1_000)).collect();
    for payload in &payloads {
        producer.send(payload, None).await.expect("published");
    }
    let count = |cluster: &Cluster, at: usize, below: &str| {
        let dir = cluster.home.path().join(format!("shared/broker-{}/{below}", cluster.ids[at]));
        std::fs::read_dir(dir).into_iter().flatten().count()
    };
    let first = cluster.owner(JOBS);
    assert_eq!((count(&cluster, first, "data"), count(&cluster, first, "pack")), (0, 1));
    for is_last in [false, true] {
        let owner = cluster.owner(JOBS);
        cluster.nodes[owner].kill();
        cluster.avoid(owner);
        cluster.until("it has an heir", |it| it.owner(JOBS) != owner);
        assert_eq!(count(&cluster, cluster.owner(JOBS), "data"), 1);
        if !is_last {
            cluster.nodes[owner].restart();
            cluster.until_healthy();
        }
    }
    assert!(cluster.payloads(JOBS) == payloads);
}

#[test]
fn the_last_broker_goes_on_with_a_recovery_file_and_the_topics_of_the_others() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    let topics = ["/default/a", "/default/b", "/default/c"];
    for topic in topics {
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence tier"));
        cluster.ok(&format!("topics publish {topic} -m kept"));
    }
    cluster.asked = 0;
    assert_ne!(cluster.owner(topics[1]), cluster.owner(topics[2]));
    let file = cluster.home.path().join("recovery.yml");
    std::fs::write(&file, format!("seed_nodes: ['{}']", cluster.raft[0])).expect("written");
    let recovers = ["--recovery-config", file.to_str().expect("text")];
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    let data = cluster.nodes[0].data_dir().to_str().expect("text");
    let anywhere = ["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
    let own = ["--data-dir", data, "--raft-addr", &cluster.raft[0]];
    let early = crate::harness::danube(&[&anywhere[..], &own, &recovers].concat());
    assert!(early.stderr.contains(&format!("it responds at {}", cluster.raft[2])), "{early:?}");
    cluster.nodes[2].kill();
    cluster.nodes[0].add_flags(&recovers);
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
fn all_machines_are_lost_and_one_goes_on_with_the_store() {
    let mut cluster = Cluster::start();
    let topics = ["/default/a", "/default/b", "/default/c"];
    cluster.share_storage();
    for topic in topics {
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence tier"));
    }
    // Each start stores the catalog, which else may take ten seconds.
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    cluster.until_healthy();
    cluster.until_shipped(2);
    for topic in topics {
        cluster.ok(&format!("topics publish {topic} -m kept"));
    }
    cluster.nodes.iter_mut().for_each(|node| _ = node.kill());
    let url = format!("file://{}/shared", cluster.home.path().display());
    let listed = crate::harness::danube_ok(&["tier", "ls", &url]);
    assert!(listed.contains(&format!("{url}/broker-{}", cluster.ids[0])), "{listed}");
    let restores = ["--restore-from", &url, "--restore-owner", "ended"];
    let lost = cluster.home.path().join("lost");
    cluster.nodes[0]
        .lose_machine(&lost, &[&restores[..], &["--raft-addr", &cluster.raft[0]]].concat());
    cluster.nodes[0].restart();
    cluster.asked = 0;
    for topic in topics {
        assert_eq!(cluster.payloads(topic), ["kept"]);
    }
    for gone in &cluster.ids {
        cluster.ok(&format!("cluster remove-node --node-id {gone} --yes"));
        assert!(cluster.home.path().join(format!("shared/broker-{gone}/retired")).exists());
    }
    // A new one comes, and has it all.
    let joins = ["--raft-addr", &cluster.raft[1], "--seed-nodes", &cluster.raft[0]];
    cluster.nodes[1].lose_machine(&lost.with_extension("too"), &joins);
    cluster.nodes[1].restart();
    cluster.asked = 1;
    assert_eq!(cluster.payloads(topics[0]), ["kept"]);
}
