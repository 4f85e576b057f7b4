//! A `wal` queue has left a broker, and its steps are then lost with that broker. Only a move at
//! an earlier format level can separate them.

use super::{Cluster, TIMEOUT, pause_between_polls};
use crate::wire::{connect, within};
use crate::workers::JOBS;
use danube_sdk::{Error, NewMessage, Outcome, Park, Step, Task};
use danube_wire::proto::danube_admin::ReplayDlqRequest;
use danube_wire::proto::danube_admin::topic_admin_client::TopicAdminClient;

const CHILDREN: &str = "/default/children";

/// Spawns a child, and waits for it.
async fn parent(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    let log = task.steps().await?;
    if log.named("outcome", "ask").next().is_some() {
        return Ok(Outcome::Done);
    }
    task.record(0, Step::spawn("ask", CHILDREN, [NewMessage::new("child")])).await?;
    Ok(Outcome::Park(Park::for_children("waiting for a child", log.seen(), 1)))
}

#[tokio::test(flavor = "multi_thread")]
async fn tasks_whose_steps_are_lost_fail_and_can_be_retried() {
    let (mut cluster, _links) = Cluster::start_below_level_21();
    cluster.ok("cluster replication --disable --force");
    for queue in [JOBS, CHILDREN] {
        cluster.ok(&format!("topics create {queue} --intent task_queue --persistence wal"));
    }
    let former = cluster.owner(JOBS);
    cluster.avoid(former);
    let client = cluster.client(cluster.ctl_target);
    let _parents = client.worker(JOBS, "workers").retries(0).start(parent).await.expect("starts");
    let mut tasks = Vec::new();
    // The first parent has an open child, and the second a pending spawn.
    for (actions, entries) in [("off", 2), ("pause", 1)] {
        let spawns = format!("spawn.before_publish={actions}");
        cluster.nodes[former].set_fault_points(&[&spawns, "move.before_companion=pause"]);
        let task = client.submit(JOBS, NewMessage::new("parent")).await.expect("stored");
        cluster.until("the parent waits", |cluster| {
            cluster.json(&format!("tasks get {task}"))["tasks"][0]["state"] == "parked"
        });
        within("the entries of the spawn", async {
            while client.steps(&task).await.expect("read").seen() < entries {
                pause_between_polls();
            }
        })
        .await;
        tasks.push(task);
    }

    cluster.ctl(&format!("topics unload {JOBS}"));
    cluster.until("the queue has left", |cluster| cluster.owner(JOBS) != former);
    cluster.ok("cluster finalize-upgrade --yes");
    cluster.nodes[former].kill();
    cluster.until_declared_dead(former);
    cluster.force_move_from(cluster.ids[former]);
    for task in &tasks {
        match client.result(task, TIMEOUT).await {
            Err(Error::TaskFailed { error, .. }) if error.message().contains("were lost") => {}
            other => panic!("{task}: {other:?}"),
        }
    }

    cluster.until("the dead letter is stored", |cluster| {
        cluster.json(&format!("tasks get {}", tasks[0]))["tasks"][0]["state"] == "dead_lettered"
    });
    // Nothing says any longer whether the tasks were workflows, so none starts over by default.
    let advice = "all steps would run again";
    cluster.refused(&format!("tasks retry {}", tasks[0]), advice);
    let channel = connect(&cluster.nodes[cluster.ctl_target].addresses().admin).await;
    let replay = ReplayDlqRequest {
        topic: JOBS.into(),
        subscription: "workers".into(),
        ..Default::default()
    };
    let refusal = TopicAdminClient::new(channel).replay_dlq(replay).await.expect_err("refused");
    assert!(refusal.message().contains(advice), "{refusal}");

    let children = client.worker(CHILDREN, "workers").start(|_| async { Ok(Outcome::Done) });
    let _children = children.await.expect("starts");
    cluster.ok(&format!("tasks retry {} --from-start", tasks[0]));
    assert_eq!(client.result(&tasks[0], TIMEOUT).await, Ok(None));
}
