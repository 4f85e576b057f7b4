//! Task leases, cancellations, results and schedules across failovers and topic moves.

use super::Cluster;
use crate::results::Finished;
use crate::wire::within;
use crate::workers::{JOBS, ScriptedWorker};
use danube_sdk::{NewMessage, Outcome, Schedule};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_a_tombstone_and_a_schedule_survive_three_failovers_and_a_move() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let client = cluster.client(0);
    let mut first = ScriptedWorker::start(&client, JOBS).await;
    client.submit(JOBS, NewMessage::new("long")).await.expect("stored");
    let (long, end) = first.next().await;
    let mut second = ScriptedWorker::start(&client, JOBS).await;
    client.cancel_task_tree(JOBS, "run", None).await.expect("cancelled");
    let each_second = Schedule::every(Duration::from_secs(1));
    client.schedule(JOBS, "tick", each_second, NewMessage::new("tick")).await.expect("set");
    let mut fired = Vec::new();
    for is_killed in [true, true, false, true] {
        let owner = cluster.owner(JOBS);
        if is_killed {
            cluster.nodes[owner].kill();
            cluster.avoid(owner);
            cluster.until_failover_begins(owner);
            cluster.nodes[owner].restart();
        } else {
            cluster.ok(&format!("topics unload {JOBS}"));
        }
        cluster.until_healthy();
        within("a report", long.progress("goes on", Some(vec![1])))
            .await
            .expect("the lease is still held");
        let skipped =
            client.submit(JOBS, NewMessage::new("cancelled").root("run")).await.expect("stored");
        loop {
            let tick = second.end(Outcome::Done).await;
            assert_eq!(tick.payload(), "tick");
            fired.push(
                tick.attribute("x-danube-scheduled-for-ms").expect("a scheduled time").to_owned(),
            );
            if tick.offset() > skipped.offset() {
                break;
            }
        }
    }
    assert!(fired.is_sorted_by(|a, b| a < b), "{fired:?}");
    client.unschedule(JOBS, "tick").await.expect("removed");
    assert!(first.started.is_empty());
    end.send(Outcome::Done).expect("the handler is still running");
    cluster.until("the task is done", |cluster| {
        cluster.json(&format!("tasks get {}", long.id()))["tasks"][0]["state"] == "done"
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn results_leave_a_stopping_broker_and_are_in_a_restored_copy_of_the_cluster() {
    let mut cluster = Cluster::start();
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence tier"));
    let owner = cluster.owner(JOBS);
    let client = cluster.client((owner + 1) % 3);
    let before = Finished::run(&client).await;
    cluster.nodes[owner].terminate();
    cluster.avoid(owner);
    before.check(&client).await;
    let after = Finished::run(&client).await;

    let url = cluster.storage_url();
    let copy =
        crate::harness::Node::start_with(&["--restore-from", &url, "--restore-owner", "stays"]);
    let client = danube_sdk::Client::connect(&copy.addresses().broker).await.expect("connects");
    before.check(&client).await;
    after.check(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_hold_only_the_tasks_that_they_run_over_all_brokers() {
    let cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --partitions 3"));
    let client = cluster.client(0);
    let mut first = ScriptedWorker::start(&client, JOBS).await;
    for _ in 0..6 {
        client.submit(JOBS, NewMessage::new("long")).await.expect("stored");
    }
    let _running = first.next().await;
    let mut second = ScriptedWorker::start(&client, JOBS).await;
    for _ in 0..5 {
        assert_eq!(second.end(Outcome::Done).await.attempt(), 1);
    }
}
