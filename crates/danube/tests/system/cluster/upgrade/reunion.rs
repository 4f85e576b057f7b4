//! A queue that an unfinished unload has split at an earlier format level comes together again.

use super::{Cluster, JOBS, TIMEOUT};
use danube_sdk::{NewMessage, Outcome, Task};

/// Returns a result, so that the queue has a history topic.
async fn answer(_: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    Ok(Outcome::Reply("42".into()))
}

async fn run_task(cluster: &Cluster) {
    let client = cluster.client(cluster.ctl_target);
    let _worker = client.worker(JOBS, "workers").start(answer).await.expect("starts");
    let task = client.submit(JOBS, NewMessage::new("task")).await.expect("stored");
    client.result(&task, TIMEOUT).await.expect("done");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_queue_is_reported_and_reunited_after_the_upgrade() {
    let (cluster, _links) = Cluster::start_below_level_21();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence wal"));
    run_task(&cluster).await;

    // The unload runs out of time during its first move, which is that of the queue.
    let former = cluster.owner(JOBS);
    cluster.nodes[former].set_fault_points(&["move.before_commit=pause"]);
    let unload = format!("brokers unload --broker-id {}", cluster.ids[former]);
    cluster.until("the queue is about to leave", |cluster| {
        let run = cluster.ctl(&format!("{unload} --max-parallel 1 --timeout-seconds 1"));
        assert_ne!(run.code, 0, "{run:?}");
        run.code == 4 && cluster.nodes[former].times_reached("move.before_commit") > 0
    });
    cluster.nodes[former].set_fault_points(&["move.after_copy=pause"]);
    cluster.until("the queue has left", |cluster| cluster.owner(JOBS) != former);
    let dead_letters = format!("{JOBS}-dlq");
    assert_eq!(cluster.owner(&dead_letters), former);

    cluster.ok("cluster finalize-upgrade --yes");
    cluster.until_status_says("apart from their results");
    assert_ne!(cluster.json("cluster status")["health"], "healthy");
    cluster.nodes[former].set_fault_points(&[]);
    cluster.until("the group is together", |cluster| {
        cluster.owner(&dead_letters) == cluster.owner(JOBS)
    });
    cluster.until_healthy();
    run_task(&cluster).await;
    cluster.ok(&unload);
}
