//! Publishing and reading without a stream, across partitions, moves and failovers.

use super::Cluster;
use crate::queues::{Queues, batch, texts};
use crate::workers::JOBS;
use danube_core::ids::partition_of;
use danube_wire::proto::stream::position::At;
use futures::future::join_all;
use tonic::Code;

#[tokio::test(flavor = "multi_thread")]
async fn any_broker_publishes_by_key_or_in_turn_and_creates_a_topic_once() {
    let cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --partitions 3"));
    let brokers = join_all(cluster.nodes.iter().map(Queues::connect)).await;
    let partition = |index: usize| format!("{JOBS}-part-{index}");
    let mut ids = brokers[1].store(batch(JOBS, &["a", "b", "c", "d"])).await;
    ids.extend(brokers[1].store(batch(JOBS, &["e"])).await);
    let places: Vec<_> = ids.into_iter().map(|id| (id.topic, id.offset)).collect();
    assert_eq!(
        places,
        [(0, 0), (1, 0), (2, 0), (0, 1), (1, 1)].map(|(index, offset)| (partition(index), offset))
    );
    for (queues, key) in brokers.iter().zip(["x", "y", "z"]) {
        let mut keyed = batch(JOBS, &["1", "2", "3"]);
        keyed.messages.iter_mut().for_each(|message| message.routing_key = Some(key.into()));
        let first = queues.store(keyed).await.remove(0);
        assert_eq!(first.topic, partition(partition_of(key, 3)));
        let read = queues.read(&first.topic, At::Offset(first.offset), 60_000).await.unwrap();
        assert_eq!(texts(&read), ["1", "2", "3"]);
        assert_eq!(
            queues.read(JOBS, At::Offset(0), 0).await.unwrap_err().code(),
            Code::InvalidArgument
        );
    }

    cluster.ok(&format!("topics configure {JOBS} --limit max_publish_rate=1"));
    brokers[0].store(batch(&partition(1), &["m"; 1_000])).await;
    let results = brokers[0].publish(batch(JOBS, &["a", "b", "c"])).await.unwrap();
    let codes: Vec<Code> = results.iter().map(|result| result.code.into()).collect();
    assert_eq!(codes, [Code::Ok, Code::ResourceExhausted, Code::Ok]);

    let ids =
        join_all(brokers.iter().map(|queues| queues.store(batch("/default/new", &["m"])))).await;
    let mut offsets: Vec<_> = ids.concat().iter().map(|id| id.offset).collect();
    offsets.sort_unstable();
    assert_eq!(offsets, [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_has_no_gap_or_repeat_through_a_move_and_a_lost_disk() {
    let mut cluster = Cluster::start();
    let brokers = join_all(cluster.nodes.iter().map(Queues::connect)).await;
    brokers[0].store(batch(JOBS, &["first"])).await;
    let mut reads = Vec::new();
    for queues in &brokers {
        assert_eq!(queues.read(JOBS, At::Latest(true), 1).await.unwrap().next, 1);
        reads.push(queues.wait_at(1).await);
    }
    cluster.ok(&format!("topics unload {JOBS}"));
    cluster.until_moves_finish();
    brokers[0].store(batch(JOBS, &["moved"])).await;
    for read in reads {
        assert_eq!(texts(&read.await.unwrap().unwrap()), ["moved"]);
    }

    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    cluster.lose_disk(owner);
    let queues = &brokers[(owner + 1) % 3];
    let waiting = queues.wait_at(2).await;
    // A publish without a sequence number is not repeated if it may have reached the old owner.
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != owner);
    queues.store(batch(JOBS, &["failed over"])).await;
    assert_eq!(texts(&waiting.await.unwrap().unwrap()), ["failed over"]);
}
