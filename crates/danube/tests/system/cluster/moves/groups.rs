//! A queue moves together with its results, steps, output and dead letters.

use crate::cluster::{Cluster, TIMEOUT};
use crate::wire::within;
use crate::workers::JOBS;
use danube_sdk::{Client, Error, NewMessage, Outcome, Park, Step, Task, TaskError, TaskResult};
use tokio_util::sync::CancellationToken;

const DEAD_LETTERS: &str = "/default/jobs-dlq";

/// Records a step, does what its payload says, and returns that payload.
async fn obey(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    if task.steps().await?.next_index() == 0 {
        task.record(0, Step::new("plan", TaskResult::text("planned"))).await?;
    }
    match &task.payload()[..] {
        b"fail" => return Err(TaskError::new("Poison", "it always fails").permanent().into()),
        b"ask" if task.answer().is_none() => return Ok(Outcome::Park(Park::new("may I?"))),
        b"emit" => task.emit("main", &["text"]).await?,
        _ => {}
    }
    Ok(Outcome::Reply(task.payload()))
}

async fn submit(client: &Client, payload: &'static str) -> String {
    client.submit(JOBS, NewMessage::new(payload)).await.expect("stored").to_string()
}

async fn assert_done(client: &Client, task: &str, payload: &str) {
    let result = client.result(task, TIMEOUT).await.expect("done").expect("it has a result");
    assert_eq!(result.payload(), payload, "{task}");
    assert_eq!(client.steps(task).await.expect("read").next_index(), 1, "{task}");
}

/// Runs one task after another until it is stopped, and returns their ids.
async fn run_tasks(client: Client, stop: CancellationToken) -> Vec<String> {
    let mut tasks = Vec::new();
    while tasks.is_empty() || !stop.is_cancelled() {
        let task = submit(&client, "plain").await;
        assert_done(&client, &task, "plain").await;
        tasks.push(task);
    }
    tasks
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_queue_leaves_nothing_behind_although_it_gets_a_companion_while_it_moves() {
    // Nothing fails over, so whatever stays with the former owner is lost.
    let mut cluster = Cluster::start_without_replication();
    cluster.ok(&format!("topics create {JOBS} --intent task_queue --persistence wal"));
    let former = cluster.owner(JOBS);
    cluster.avoid(former);
    let client = cluster.client(cluster.ctl_target);
    let _worker = client.worker(JOBS, "workers").start(obey).await.expect("starts");
    let failed = submit(&client, "fail").await;
    let parked = submit(&client, "ask").await;
    for (task, state) in [(&failed, "dead_lettered"), (&parked, "parked")] {
        cluster.until(state, |cluster| {
            cluster.json(&format!("tasks get {task}"))["tasks"][0]["state"] == state
        });
    }
    let stop = CancellationToken::new();
    let running = tokio::spawn(run_tasks(client.clone(), stop.clone()));

    // The first output creates a companion, which the copy that is under way lacks.
    let held = cluster.hold_move(JOBS, "move.after_copy");
    let moving = || cluster.json("brokers moves")["total"].as_u64().expect("a number");
    let before = moving();
    let emitted = submit(&client, "emit").await;
    assert_done(&client, &emitted, "emit").await;
    cluster.until("the companion has joined the move", |_| moving() > before);

    // This ends the hold. A companion that moved by itself would never arrive.
    cluster.set_fault_points(&["move.before_companion=pause"]);
    cluster.until("the queue has left", |cluster| cluster.owner(JOBS) != former);
    stop.cancel();
    assert_eq!(moving(), 0);
    assert_eq!(cluster.owner(DEAD_LETTERS), cluster.owner(JOBS));
    let plain = within("the last task", running).await.expect("every task is done");
    cluster.lose_disk(former);
    held.release(&cluster);

    for task in &plain {
        assert_done(&client, task, "plain").await;
    }
    let output = within("output", client.output(&emitted, None)).await.expect("read");
    assert!(output.iter().flat_map(|event| &event.chunks).any(|chunk| chunk == r#""text""#));
    assert!(matches!(client.result(&failed, TIMEOUT).await, Err(Error::TaskFailed { .. })));
    assert_eq!(cluster.payloads(DEAD_LETTERS), ["fail"]);
    assert_eq!(client.steps(&parked).await.expect("read").next_index(), 1);
    client.resume(&parked, "yes").await.expect("it is parked");
    assert_done(&client, &parked, "ask").await;
}
