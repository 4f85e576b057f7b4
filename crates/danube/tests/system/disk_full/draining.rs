//! Tests that a standalone broker with all its files on a full disk starts, and can be emptied.

use super::SmallDisk;
use crate::harness::Node;
use crate::puller::{Puller, ctl};
use crate::queues::{Queues, batch};
use crate::wire::{Control, within};
use danube_sdk::{Client, NewMessage, Outcome, Park, Task};
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Ack, Leased, Nack, SettleRequest, Settlement};
use danube_wire::proto::stream::{Output, Step, TaskError, TaskResult};
use std::time::Duration;
use tokio::task::block_in_place;
use tonic::Code;

const JOBS: &str = "/default/jobs";
const CHILDREN: &str = "/default/children";
const PURGED: &str = "/default/purged";
/// A topic whose messages must all stay.
const EVENTS: &str = "/default/events";
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns whether `count` messages of `len` bytes were stored.
async fn publish(queues: &Queues, topic: &str, count: usize, len: usize) -> bool {
    let payload = "x".repeat(len);
    let results = queues.publish(batch(topic, &vec![payload.as_str(); count])).await;
    let error = match results {
        Ok(results) if results.iter().all(|result| result.id.is_some()) => return true,
        Ok(results) => results[0].error.clone(),
        Err(status) => status.message().to_owned(),
    };
    assert!(error.contains("No space left on device"), "{error}");
    false
}

/// Publishes `bytes` to `topic`, and waits for space where that is needed.
async fn publish_when_possible(queues: &Queues, topic: &str, bytes: usize) {
    for _ in 0..bytes / 100_000 {
        within("space to be freed", async {
            while !publish(queues, topic, 1, 100_000).await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
        .await;
    }
}

fn ack(result_len: usize) -> Action {
    let result = TaskResult { payload: vec![b'r'; result_len], ..TaskResult::default() };
    Action::Ack(Ack { result: Some(result), ..Ack::default() })
}

/// Adds the settlements that end an attempt, and returns whether they finish the task. Of ten
/// tasks, one has a step and output, one fails once and one for good.
fn end_attempt(task: &Leased, settlements: &mut Vec<Settlement>) -> bool {
    let blank = Settlement { receipt: task.receipt.clone(), ..Settlement::default() };
    let nack = |is_permanent| {
        let error = TaskError { r#type: "Failed".into(), is_permanent, ..TaskError::default() };
        Action::Nack(Nack { error: Some(error), is_delay_exact: true, ..Nack::default() })
    };
    let (action, is_finished) = match task.id.as_ref().expect("a task has an id").offset % 10 {
        0 => {
            let step = Step { name: "first".into(), ..Step::default() };
            let output = Output { chunks: vec!["1".into()], ..Output::default() };
            settlements.push(Settlement { record: Some(Box::new(step)), ..blank.clone() });
            settlements.push(Settlement { emit: Some(Box::new(output)), ..blank.clone() });
            (ack(20), true)
        }
        1 if task.attempt == 1 => (nack(false), false),
        2 => (nack(true), true),
        _ => (ack(20), true),
    };
    settlements.push(Settlement { action: Some(action), ..blank });
    is_finished
}

/// Sends `settlements`, and again those that are refused because maintenance has yet to free space.
async fn settle(puller: &Puller, mut settlements: Vec<Settlement>) {
    loop {
        let request = SettleRequest { settlements: settlements.clone() };
        match puller.0.clone().settle(request).await {
            Ok(response) => {
                let refused = response.into_inner().refusals;
                let mut positions = 0..;
                settlements
                    .retain(|_| positions.next().is_some_and(|at| refused.contains_key(&at)));
            }
            Err(status) => assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}"),
        }
        if settlements.is_empty() {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn finish_all(puller: &Puller, mut unfinished: u64) {
    while unfinished > 0 {
        let tasks = puller.pull(JOBS, 100, 60_000).await;
        assert!(!tasks.is_empty(), "{unfinished} tasks are not delivered");
        let mut settlements = Vec::new();
        for task in &tasks {
            unfinished -= u64::from(end_attempt(task, &mut settlements));
        }
        within("results to fit", settle(puller, settlements)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_emptied_by_workers_and_by_a_purge_after_crashes() {
    let disk = SmallDisk::empty(48);
    let mut node = block_in_place(|| Node::start_in(&disk.data_dir(), &[], &[]));
    for (topic, intent) in [(JOBS, "task_queue"), (PURGED, "task_queue"), (EVENTS, "event_stream")]
    {
        ctl(&node, &format!("topics create {topic} --intent {intent}"));
        ctl(&node, &format!("topics create-subscription {topic} -s workers"));
    }
    let queues = Queues::connect(&node).await;
    let mut tasks = 0;
    let mut events = 0;
    'filling: loop {
        for (topic, count, len) in
            [(JOBS, 10, 10_000), (JOBS, 20, 100), (EVENTS, 10, 10_000), (PURGED, 10, 10_000)]
        {
            if !publish(&queues, topic, count, len).await {
                break 'filling;
            }
            tasks += if topic == JOBS { count as u64 } else { 0 };
            events += if topic == EVENTS { count as u64 } else { 0 };
        }
    }
    while publish(&queues, JOBS, 1, 100).await {
        tasks += 1;
    }
    assert!(events > 1000, "a quarter of the disk holds events: {events}");

    for round in 0..3 {
        block_in_place(|| {
            node.kill();
            if round > 0 {
                disk.fill_at_once();
            }
            node.restart();
        });
    }
    ctl(&node, "topics create /default/other --intent task_queue");
    let puller = Puller::connect(&node).await;
    let queues = Queues::connect(&node).await;
    finish_all(&puller, tasks).await;
    publish_when_possible(&queues, PURGED, 2 << 20).await;

    // Results of any size cannot fit, but they must not keep a purge from working.
    let refusal = loop {
        let tasks = puller.take(PURGED, 1).await;
        if let Err(status) = puller.settle(&tasks, ack(200_000)).await {
            break status;
        }
    };
    assert_eq!(refusal.code(), Code::ResourceExhausted, "{refusal:?}");
    assert!(refusal.message().contains("no space left for results"), "{refusal:?}");
    ctl(&node, &format!("topics purge {PURGED} --yes"));
    publish_when_possible(&queues, JOBS, 2 << 20).await;

    let mut control = Control::connect(&node.addresses().admin).await;
    assert_eq!(control.backlog(PURGED, "workers").await, 0);
    within("only the 20 new tasks to be left", async {
        while control.backlog(JOBS, "workers").await != 20 {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    })
    .await;
    assert_eq!(puller.take(EVENTS, 100).await.len(), 100);
    assert_eq!(control.backlog(EVENTS, "workers").await, events);
    assert!(!node.stderr().contains("damage"), "{}", node.stderr());
}

/// Spawns one child, and finishes once that has.
async fn wait_for_child(task: Task) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
    let log = task.steps().await?;
    if log.next_index() == 0 {
        task.record(0, danube_sdk::Step::spawn("ask", CHILDREN, [NewMessage::new("x")])).await?;
    }
    Ok(if log.named("outcome", "ask").count() == 0 {
        Outcome::Park(Park::for_children("waiting for a child", log.seen(), 1))
    } else {
        Outcome::Done
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_emptied_by_tasks_that_wait_for_a_child() {
    let disk = SmallDisk::empty(24);
    let node = block_in_place(|| Node::start_in(&disk.data_dir(), &[], &[]));
    for topic in [JOBS, CHILDREN] {
        ctl(&node, &format!("topics create {topic} --intent task_queue"));
        ctl(&node, &format!("topics create-subscription {topic} -s workers"));
    }
    let queues = Queues::connect(&node).await;
    for len in [100_000, 2_000] {
        while publish(&queues, JOBS, 1, len).await {}
    }
    let client = Client::builder(&node.addresses().broker).build().expect("well formed");
    let parents = client.worker(JOBS, "workers").concurrency(8).start(wait_for_child);
    let children = client.worker(CHILDREN, "workers").concurrency(8);
    let children = children.start(|_| async { Ok(Outcome::Done) });
    let _workers = (parents.await.expect("starts"), children.await.expect("starts"));
    let mut control = Control::connect(&node.addresses().admin).await;
    within("all parents to finish", async {
        while control.backlog(JOBS, "workers").await > 0 {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    })
    .await;
    publish_when_possible(&queues, JOBS, 2 << 20).await;
}
