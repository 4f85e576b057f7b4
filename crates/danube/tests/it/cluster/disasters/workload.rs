//! Tasks with steps, children, results and dead letters, an exported queue, and queues that expire.
//!
//! Every acknowledged task must be pending, done with its result, or dead-lettered. The check
//! starts the missing workers, so that a pending task has to prove that it can still run.

use super::handlers::{
    self, CHILDREN, EXPORTED, Ledger, PARENTS, POISON, SharedLedger, children_of, notice_of, text,
};
use crate::cluster::{Cluster, TIMEOUT};
use crate::wire::within;
use danube_sdk::{Client, Error, NewMessage, Worker, WorkerBuilder};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const PARENTS_PER_ROUND: usize = 4;
const SUBMIT_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Workload {
    ledger: SharedLedger,
    client: Client,
    workers: Vec<Worker>,
    submitters: JoinSet<()>,
    stop: CancellationToken,
    runtime: Runtime,
}

impl Workload {
    pub(super) fn start(cluster: &Cluster) -> Workload {
        for queue in [PARENTS, CHILDREN, EXPORTED] {
            cluster.ok(&format!("topics create {queue} --intent task_queue --persistence tier"));
        }
        cluster.ok(&format!("topics create-subscription {EXPORTED} -s lakehouse"));
        cluster.let_idle_queues_expire();
        let runtime = Runtime::new().expect("threads");
        let ledger = SharedLedger::default();
        let client = cluster.client(2);
        let workers = runtime.block_on(async {
            let shared = ledger.clone();
            let parents = worker(&client, PARENTS);
            let parents = parents.start(move |task| handlers::parent(task, shared.clone())).await;
            vec![parents.expect("starts"), start_echo(&client, CHILDREN, &ledger).await]
        });
        runtime.spawn(export(client.clone(), ledger.clone()));
        let stop = CancellationToken::new();
        let submitters = JoinSet::new();
        let workload = Workload { ledger, client, workers, submitters, stop, runtime };
        workload.await_progress(cluster, 0);
        workload
    }

    /// Begins to submit parents, which are in different stages when the disaster strikes.
    pub(super) fn begin_parents(&mut self, round: usize) {
        let parents = submit_parents(self.client.clone(), self.ledger.clone(), round);
        self.submitters.spawn_on(parents, self.runtime.handle());
    }

    /// Creates a queue that expires, and gives it a task after `delay`.
    pub(super) fn use_idle_queue(&mut self, round: usize, delay: Duration) {
        let client = self.client.clone();
        let ledger = self.ledger.clone();
        let stop = self.stop.clone();
        let story = async move {
            let queue = format!("/default/idle/{round}");
            drop(client.producer(&queue).open().await);
            stop.run_until_cancelled(sleep(delay)).await;
            submit(&client, &queue, format!("idle-{round}"), &ledger).await;
        };
        self.submitters.spawn_on(story, self.runtime.handle());
    }

    /// Waits until a new parent has finished.
    pub(super) fn await_progress(&self, cluster: &Cluster, round: usize) {
        let Workload { client, ledger, .. } = self;
        self.runtime.block_on(within("a new parent", async {
            for attempt in 0.. {
                let payload = format!("probe-{round}-{attempt}");
                if let Some(id) = submit(client, PARENTS, payload.clone(), ledger).await {
                    return check_end(cluster, client, &id, &payload).await;
                }
                sleep(SUBMIT_INTERVAL).await;
            }
        }));
    }

    /// Stops submitting, lets every task end, and checks each one.
    pub(super) fn check(self, cluster: &Cluster) {
        let Workload { ledger, client, mut workers, submitters, stop, runtime } = self;
        stop.cancel();
        runtime.block_on(async {
            submitters.join_all().await;
            for queues in [EXPORTED, "/default/idle/*"] {
                workers.push(start_echo(&client, queues, &ledger).await);
            }
            let submitted = ledger.borrow().submitted.clone();
            let mut dead_parents = BTreeSet::new();
            let mut dead_children = BTreeSet::new();
            for (payload, id) in &submitted {
                check_end(cluster, &client, id, payload).await;
                if !id.starts_with(PARENTS) {
                    continue;
                }
                check_steps(&client, id, payload, &ledger).await;
                let [_, bad] = children_of(payload);
                dead_children.insert(bad);
                if payload.ends_with(POISON) {
                    dead_parents.insert(payload.clone());
                } else {
                    await_notice(&notice_of(payload), &ledger).await;
                }
            }
            check_dead_letters(&client, PARENTS, dead_parents).await;
            check_dead_letters(&client, CHILDREN, dead_children).await;
            drop(workers);
        });
        let Ledger { submitted, delivered, .. } = ledger.borrow().clone();
        for (payload, ids) in &delivered {
            assert_eq!(ids.len(), 1, "`{payload}` was stored more than once: {ids:?}");
            assert!(!payload.ends_with(&notice_of(POISON)), "`{payload}` is from a failed parent");
        }
        let logs = cluster.nodes.iter().map(|node| node.stderr());
        let expired: usize = logs.map(|log| log.matches("deleted an expired topic").count()).sum();
        println!(
            "{} tasks submitted, {} run, {expired} topics expired",
            submitted.len(),
            delivered.len()
        );
    }
}

/// Returns a worker whose tasks have more attempts than the disasters can use up.
fn worker(client: &Client, queue: &str) -> WorkerBuilder {
    client.worker(queue, "workers").concurrency(8).retries(50).backoff(Duration::from_millis(100))
}

async fn start_echo(client: &Client, queue: &str, ledger: &SharedLedger) -> Worker {
    let ledger = ledger.clone();
    let started = worker(client, queue).start(move |task| handlers::echo(task, ledger.clone()));
    started.await.expect("starts")
}

/// Returns the task's id, unless its publish was not acknowledged.
async fn submit(
    client: &Client,
    queue: &str,
    payload: String,
    ledger: &SharedLedger,
) -> Option<String> {
    let submitted = client.submit(queue, NewMessage::new(payload.clone())).await;
    let id = submitted.inspect_err(|error| println!("  not submitted: {error}")).ok()?.to_string();
    ledger.send_modify(|ledger| drop(ledger.submitted.insert(payload, id.clone())));
    Some(id)
}

async fn submit_parents(client: Client, ledger: SharedLedger, round: usize) {
    for number in 0..PARENTS_PER_ROUND {
        let suffix = if number == round % PARENTS_PER_ROUND { POISON } else { "" };
        submit(&client, PARENTS, format!("parent-{round}-{number}{suffix}"), &ledger).await;
        sleep(SUBMIT_INTERVAL).await;
    }
}

async fn export(client: Client, ledger: SharedLedger) {
    let consumer = client.consumer(EXPORTED, "lakehouse").subscribe().await.expect("subscribes");
    loop {
        let message = consumer.next().await.expect("the client retries through faults");
        ledger.send_modify(|ledger| _ = ledger.exported.insert(text(&message.payload())));
        drop(consumer.ack(&message));
    }
}

async fn check_end(cluster: &Cluster, client: &Client, id: &str, payload: &str) {
    let is_poison = payload.ends_with(POISON);
    match client.result(id, TIMEOUT).await {
        Ok(Some(result)) if !is_poison && result.payload() == payload => {}
        Err(Error::TaskFailed { state, error, .. })
            if is_poison && state == "dead_lettered" && error.kind() == "Poison" => {}
        other => panic!("`{payload}`: {other:?}\n{:?}", cluster.ctl(&format!("tasks get {id}"))),
    }
}

/// Checks that a parent has kept its confirmed step, and has the true outcome of each child.
async fn check_steps(client: &Client, id: &str, payload: &str, ledger: &SharedLedger) {
    let log = client.steps(id).await.unwrap_or_else(|error| panic!("`{payload}`: {error}"));
    let stored = log.named("step", "plan").map(|step| text(&step.value.payload()));
    let stored = BTreeSet::from_iter(stored);
    let confirmed = ledger.borrow().plans.get(payload).cloned().unwrap_or_default();
    assert!(stored.len() == 1 && confirmed.is_subset(&stored), "{id}: {confirmed:?}, {log:?}");
    let mut outcomes = Vec::from_iter(log.named("outcome", "ask"));
    outcomes.sort_by_key(|outcome| outcome.child);
    let states = Vec::from_iter(outcomes.iter().map(|outcome| outcome.state.as_str()));
    assert_eq!(states, ["done", "dead_lettered"], "{id}: {log:?}");
    let [good, _] = children_of(payload);
    assert_eq!(text(&outcomes[0].value.payload()), good, "{id}");
}

async fn await_notice(notice: &str, ledger: &SharedLedger) {
    let mut updates = ledger.subscribe();
    let exported = updates.wait_for(|ledger| ledger.exported.contains(notice));
    assert!(timeout(TIMEOUT, exported).await.is_ok(), "`{notice}` never reached the exporter");
    let delivered = updates.wait_for(|ledger| ledger.delivered.contains_key(notice));
    assert!(timeout(TIMEOUT, delivered).await.is_ok(), "`{notice}` never reached a worker");
}

/// Checks that each of the `missing` payloads has a dead letter, and none before the last has two.
async fn check_dead_letters(client: &Client, queue: &str, mut missing: BTreeSet<String>) {
    let consumer = client.consumer(&format!("{queue}-dlq"), "audit").subscribe().await;
    let consumer = consumer.expect("subscribes");
    let mut offsets = BTreeSet::new();
    let mut payloads = BTreeSet::new();
    while !missing.is_empty() {
        let Ok(Ok(message)) = timeout(TIMEOUT, consumer.next()).await else {
            panic!("{queue} has no dead letters for {missing:?}");
        };
        let payload = text(&message.payload());
        missing.remove(&payload);
        if offsets.insert(message.offset()) {
            assert!(payloads.insert(payload.clone()), "`{payload}` has two dead letters");
        }
        drop(consumer.ack(&message));
    }
}
