//! A burst on a `wal` topic, and the copy that a failover writes, share the broker's log and its
//! upload with replicated queues.

use super::confirmations::consume_all;
use super::faults::{Fault, Faults};
use super::operator_errors::JOBS;
use super::replication::files_below;
use super::{Cluster, TIMEOUT};
use crate::queues::{Queues, batch};
use crate::wire::within;
use danube_sdk::Position;
use futures::{StreamExt, stream};
use std::time::Duration;

const BULK: &str = "/default/bulk";
const LINK_BYTES_PER_S: i64 = 5_000_000;
const MESSAGE_BYTES: usize = 500_000;
/// Without pacing, this many messages put the upload 10 s behind.
const BURST_LEN: usize = 100;
/// A burst far above the backlog that is always allowed.
const SHORT_BURST_LEN: usize = 30;

/// Publishes to [`BULK`] as fast as the broker accepts, and asserts that nothing is refused.
async fn burst(cluster: &Cluster, count: usize) {
    let queues = Queues::connect(&cluster.nodes[0]).await;
    let request = batch(BULK, &[&"x".repeat(MESSAGE_BYTES)]);
    stream::iter(0..count)
        .for_each_concurrent(8, async |_| drop(queues.store(request.clone()).await))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queues_keep_serving_during_a_burst_over_slow_links() {
    let (mut cluster, faults) = Faults::start(false);
    cluster.create_on_first_broker(&[
        format!("{JOBS} --intent task_queue"),
        format!("{BULK} --intent event_stream --persistence wal"),
    ]);
    let consumer = cluster.client(0).consumer(BULK, "all").start(Position::Earliest);
    let queues = Queues::connect(&cluster.nodes[0]).await;
    let mut acknowledged = Vec::new();
    let mut publish_job = async || {
        let payload = format!("job-{}", acknowledged.len());
        queues.store(batch(JOBS, &[&payload])).await;
        acknowledged.push(payload);
    };
    publish_job().await;

    (0..3).for_each(|at| faults.set(&cluster, at, Fault::Slow(LINK_BYTES_PER_S)));
    let (ended, mut has_ended) = tokio::sync::oneshot::channel();
    let bulk = async {
        let client = cluster.client(0);
        let producer = client.producer(BULK).timeout(TIMEOUT).open().await.expect("opens");
        let streamed = stream::iter(0..BURST_LEN / 2).for_each_concurrent(None, async |_| {
            producer.send("x".repeat(MESSAGE_BYTES), None).await.expect("published");
        });
        tokio::join!(streamed, burst(&cluster, BURST_LEN / 2));
        ended.send(()).expect("the jobs wait for it");
    };
    let jobs = async {
        while has_ended.try_recv().is_err() {
            publish_job().await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        // The first waits for the rest of the burst, and the second is admitted at the lag that
        // the burst has left.
        tokio::join!(publish_job(), async {
            tokio::time::sleep(Duration::from_secs(6)).await;
            queues.store(batch(JOBS, &["late"])).await;
        });
    };
    tokio::join!(bulk, jobs);
    acknowledged.push("late".to_owned());
    faults.clear();
    assert_eq!(consume_all(&cluster.nodes[0], JOBS).await, acknowledged);

    // Without its replicas, the broker still takes a burst.
    let consumer = consumer.subscribe().await.expect("subscribes");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    burst(&cluster, SHORT_BURST_LEN).await;
    for _ in 0..BURST_LEN + SHORT_BURST_LEN {
        let message = within("a message", consumer.next()).await.expect("received");
        assert_eq!(message.payload().len(), MESSAGE_BYTES);
        consumer.ack(&message).await.expect("acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_keeps_serving_while_a_failover_copies_over_a_slow_link() {
    /// Without pacing, the copy puts the upload 15 s behind.
    const COPIED_BYTES: usize = 3_000_000;
    const PART_BYTES: usize = 50_000;
    const LOST: usize = 1;
    const FOLLOWER: usize = 2;
    // With journal files of this size, a failover copies the messages and adopts no segment.
    let (mut cluster, faults) = Faults::start_on(&[], false, &|_| {
        vec!["DANUBE_STORAGE__JOURNAL_FILE_BYTES=67108864".to_owned()]
    });
    cluster.create_on_first_broker(&[format!("{JOBS} --intent task_queue")]);
    cluster.ok(&format!("brokers unload --broker-id {}", cluster.ids[FOLLOWER]));
    cluster.ok(&format!("topics create {BULK} --intent audit_log"));
    assert_eq!(cluster.owner(BULK), LOST);
    let queues = Queues::connect(&cluster.nodes[0]).await;
    for _ in 0..COPIED_BYTES / PART_BYTES {
        queues.store(batch(BULK, &[&"x".repeat(PART_BYTES)])).await;
    }
    cluster.until("every copy has the messages", |cluster| {
        let files = files_below(&cluster.replica_dir(FOLLOWER, LOST));
        let filled = files.iter().flat_map(std::fs::read).flatten().filter(|byte| *byte == b'x');
        filled.count() >= COPIED_BYTES
    });

    faults.set(&cluster, 0, Fault::Slow(200_000));
    cluster.nodes[LOST].kill();
    cluster.ctl_target = 0;
    cluster.until_failover_begins(LOST);
    let mut acknowledged = Vec::new();
    while cluster.owner(BULK) == LOST {
        let payload = format!("job-{}", acknowledged.len());
        queues.store(batch(JOBS, &[&payload])).await;
        acknowledged.push(payload);
    }
    // Behind the whole copy, only the first and the last publish would be acknowledged.
    assert!(acknowledged.len() > 4, "{acknowledged:?}");
    faults.clear();
    assert_eq!(consume_all(&cluster.nodes[0], JOBS).await, acknowledged);
}
