//! A failover adopts corrupt segments from shared storage. Starting the former owner, as
//! `docs/recovery/lost-object.md` says, brings back every task.

use super::operator_errors::JOBS;
use super::pages::LOST_OBJECT;
use super::replication::files_below;
use super::{Cluster, TIMEOUT};
use crate::harness::danube;
use crate::observe::count_offloaded_files;
use crate::queues::{Queues, batch};
use crate::wire::within;
use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;

const TASKS: usize = 200;
const VERIFICATION: &str = "failover.before_verification";

fn task(number: usize) -> String {
    format!("{number:05}").repeat(4_000)
}

/// Publishes the tasks, kills their owner, corrupts its segments, and waits for the failover.
/// Returns the former owner.
async fn fail_over_with_corrupt_segments(cluster: &mut Cluster) -> usize {
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    cluster.ok(&format!("topics create-subscription {JOBS} --subscription workers"));
    let former = cluster.owner(JOBS);
    let producer =
        cluster.client(former).producer(JOBS).timeout(TIMEOUT).open().await.expect("opens");
    for number in 0..TASKS {
        producer.send(task(number), None).await.expect("published");
    }
    drop(producer);
    let data = cluster.home.path().join(format!("shared/broker-{}/data", cluster.ids[former]));
    // A file has `#` in its name until it is complete.
    let segments =
        || files_below(&data).into_iter().filter(|path| !path.to_string_lossy().contains('#'));
    cluster.until("segments are uploaded", |_| segments().count() >= 3);
    cluster.until_uploaded(former);
    for node in &cluster.nodes {
        node.set_fault_points(&["failover.before_fence=pause"]);
    }
    cluster.nodes[former].kill();
    for path in segments() {
        let file = std::fs::File::options().write(true).open(path).expect("writable");
        let middle = file.metadata().expect("it has a length").len() / 2;
        file.write_all_at(&[0xa5; 32], middle).expect("written");
    }
    cluster.nodes.iter().for_each(|node| node.set_fault_points(&[]));
    cluster.avoid(former);
    cluster.until("the queue has failed over", |cluster| cluster.owner(JOBS) != former);
    former
}

/// Receives and acknowledges tasks until it has seen them all. Returns the offset of each delivery.
async fn drain(cluster: &Cluster) -> Vec<u64> {
    let client = cluster.client(cluster.ctl_target);
    let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    let mut missing: BTreeSet<Vec<u8>> = (0..TASKS).map(|number| task(number).into()).collect();
    let mut offsets = Vec::new();
    while !missing.is_empty() {
        let message = within("a task", consumer.next()).await.expect("received");
        missing.remove(&message.payload()[..]);
        offsets.push(message.offset());
        drop(consumer.ack(&message));
    }
    offsets
}

/// Follows `docs/recovery/lost-object.md` for a corrupt segment, by starting the former owner.
#[tokio::test(flavor = "multi_thread")]
async fn the_former_owner_repairs_adopted_segments_before_it_deletes_its_copy() {
    let mut cluster = Cluster::start();
    let former = fail_over_with_corrupt_segments(&mut cluster).await;
    let successor = cluster.owner(JOBS);
    cluster.until("a read finds the damage", |cluster| {
        cluster.ctl(&format!("topics peek {JOBS} --from earliest -n {TASKS}"));
        cluster.ok("cluster status").contains("from a broker that is down, start that one")
    });
    let refused =
        Queues::connect(&cluster.nodes[successor]).await.publish(batch(JOBS, &["x"])).await;
    assert_eq!(refused.expect_err("the queue is stopped").code(), tonic::Code::Unavailable);

    cluster.nodes[successor].set_fault_points(&[&format!("{VERIFICATION}=pause")]);
    cluster.nodes[former].restart();
    cluster.until("the former owner asks for a verification", |cluster| {
        cluster.nodes[successor].times_reached(VERIFICATION) > 0
    });
    cluster.until_status_says("until the new owners have verified theirs");
    cluster.nodes[successor].set_fault_points(&[]);
    cluster.until_healthy();
    assert!(cluster.nodes[successor].stderr().contains("repaired an adopted segment"));

    // The former owner has deleted its copy, so shared storage must have the repair.
    cluster.lose_disk(successor);
    cluster.until("the queue has failed over", |cluster| cluster.owner(JOBS) != successor);
    let mut offsets = drain(&cluster).await;
    offsets.sort_unstable();
    offsets.dedup();
    assert_eq!(offsets, Vec::from_iter(0..TASKS as u64), "the tasks keep their ids");
}

/// Follows `docs/recovery/lost-object.md` for a corrupt segment, with a repair.
#[tokio::test(flavor = "multi_thread")]
async fn the_former_owner_republishes_what_a_repair_of_the_successor_has_removed() {
    let mut cluster = Cluster::start();
    let former = fail_over_with_corrupt_segments(&mut cluster).await;
    let successor = cluster.owner(JOBS);
    cluster.until("the segments are downloaded", |cluster| {
        count_offloaded_files(cluster.nodes[successor].data_dir()) == 0
    });
    cluster.nodes[successor].kill();
    let data = cluster.nodes[successor].data_dir().to_str().unwrap();
    let mut repair: Vec<_> = LOST_OBJECT.quote("doctor --repair").split(' ').collect();
    repair.push(data);
    let repaired = danube(&repair);
    assert!(repaired.stdout.contains("lost: topic"), "{repaired:?}");
    cluster.nodes[successor].restart();

    cluster.nodes[former].restart();
    cluster.until_healthy();
    assert!(cluster.nodes[former].stderr().contains("republished messages"));
    drain(&cluster).await;
}
