//! Pulled leases across partitions, moves and failovers.

use super::Cluster;
use crate::puller::{ACK, Puller, extend, submit, topic_of};
use crate::workers::JOBS;

#[tokio::test(flavor = "multi_thread")]
async fn leases_hold_through_a_move_and_a_lost_disk_and_any_broker_settles_them() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --partitions 6"));
    let client = cluster.client(0);
    let one = Puller::connect(&cluster.nodes[0]).await;
    let two = Puller::connect(&cluster.nodes[1]).await;
    let (first, second, ()) =
        tokio::join!(one.take(JOBS, 9), two.take(JOBS, 9), submit(&client, JOBS, 18));
    let all = [first, second].concat();

    cluster.ok(&format!("topics unload {JOBS}"));
    cluster.until_moves_finish();
    cluster.avoid(2);
    cluster.lose_disk(2);
    assert_eq!(two.settle(&all, extend(600_000)).await.unwrap(), [false; 18]);
    assert_eq!(one.pull(JOBS, 100, 0).await, []);

    assert_eq!(one.settle(&all, extend(0)).await.unwrap(), [false; 18]);
    let again = two.take("/default/**", 18).await;
    assert!(again.iter().all(|message| message.attempt == 1));
    assert_eq!(one.settle(&all, ACK).await.unwrap(), [true; 18]);
    assert_eq!(one.settle(&again, ACK).await.unwrap(), [false; 18]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_that_is_down_holds_up_no_other_settlement_and_a_retry_is_harmless() {
    let mut cluster = Cluster::start_without_replication();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --partitions 3"));
    let puller = Puller::connect(&cluster.nodes[0]).await;
    submit(&cluster.client(0), JOBS, 3).await;
    let all = puller.take(JOBS, 3).await;
    let both = [2, 0].map(|at| {
        let found = all.iter().find(|message| cluster.owner(topic_of(message)) == at);
        found.expect("each broker has a partition").clone()
    });

    cluster.nodes[2].kill();
    let again = tokio::select! {
        settled = puller.settle(&both, extend(0)) => panic!("the release was held up: {settled:?}"),
        again = puller.take(topic_of(&both[1]), 1) => again,
    };
    cluster.nodes[2].restart();
    assert_eq!(puller.settle(&both, extend(0)).await.unwrap(), [false, true]);
    assert_eq!(puller.settle(&again, ACK).await.unwrap(), [false]);
}
