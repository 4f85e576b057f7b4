//! Tasks with steps, children, results and dead letters, exported queues, and queues that expire.
//!
//! Every acknowledged task must be pending, done with its result, or dead-lettered. The check
//! starts the missing workers, so that a pending task has to prove that it can still run.

use super::checks::{check_end, check_tasks};
use super::handlers::{
    self, CHILDREN, EXPORTED, EXPORTED_PLAIN, Ledger, PARENTS, POISON, SharedLedger, text,
};
use crate::cluster::Cluster;
use crate::harness::Node;
use crate::wire::within;
use danube_sdk::{Client, NewMessage, Worker, WorkerBuilder};
use futures::future::join_all;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const PARENTS_PER_ROUND: usize = 4;
const SUBMIT_INTERVAL: Duration = Duration::from_millis(500);
const DELAYED_PARENTS: u32 = 12;
const DELAY_INTERVAL: Duration = Duration::from_millis(80);

pub(in crate::cluster) struct Workload {
    ledger: SharedLedger,
    client: Client,
    workers: [Worker; 2],
    submitters: JoinSet<()>,
    stop: CancellationToken,
    runtime: Runtime,
}

impl Workload {
    pub(in crate::cluster) fn start(cluster: &Cluster) -> Workload {
        for queue in [PARENTS, CHILDREN, EXPORTED, EXPORTED_PLAIN] {
            cluster.ok(&format!("topics create {queue} --intent task_queue"));
        }
        for queue in [EXPORTED, EXPORTED_PLAIN] {
            cluster.ok(&format!("topics create-subscription {queue} -s lakehouse"));
        }
        cluster.let_idle_queues_expire();
        let runtime = Runtime::new().expect("threads");
        let ledger = SharedLedger::default();
        let client = cluster.client(2);
        let workers = runtime.block_on(start_consumers(&client, &ledger));
        let stop = CancellationToken::new();
        let submitters = JoinSet::new();
        let workload = Workload { ledger, client, workers, submitters, stop, runtime };
        workload.await_progress(cluster, 0);
        workload
    }

    /// Begins to submit tasks, which are in different stages when the disaster strikes.
    pub(in crate::cluster) fn begin_tasks(&mut self, round: usize) {
        let tasks = submit_tasks(self.client.clone(), self.ledger.clone(), round);
        self.submitters.spawn_on(tasks, self.runtime.handle());
    }

    /// Runs `event` while a parent has recorded its step and cannot finish, because no child runs.
    pub(in crate::cluster) fn with_waiting_parent(
        &self,
        cluster: &mut Cluster,
        round: usize,
        event: impl FnOnce(&mut Cluster),
    ) {
        let Workload { client, ledger, .. } = self;
        cluster.ok(&format!("topics pause {CHILDREN} -s workers"));
        self.runtime.block_on(within("a parent's step", async {
            let payload = format!("waiting-{round}");
            submit(client, PARENTS, payload.clone(), ledger).await.expect("submitted");
            let mut updates = ledger.subscribe();
            updates.wait_for(|ledger| ledger.plans.contains_key(&payload)).await.expect("open");
        }));
        event(cluster);
        cluster.ok(&format!("topics resume {CHILDREN} -s workers"));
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
    pub(in crate::cluster) fn await_progress(&self, cluster: &Cluster, round: usize) {
        let Workload { client, ledger, .. } = self;
        self.runtime.block_on(within("a new parent", async {
            for attempt in 0.. {
                let payload = format!("probe-{round}-{attempt}");
                if let Some(id) = submit(client, PARENTS, payload.clone(), ledger).await {
                    let node = &cluster.nodes[cluster.ctl_target];
                    return check_end(node, client, &id, &payload).await;
                }
                sleep(SUBMIT_INTERVAL).await;
            }
        }));
    }

    /// Submits parents that become due one after another, so that some run during a backup.
    pub(super) fn submit_delayed_parents(&self, label: &str) {
        let Workload { client, ledger, .. } = self;
        let submissions = (0..DELAYED_PARENTS).map(|number| {
            let payload = format!("delayed-{label}-{number}");
            let message = NewMessage::new(payload.clone()).delay(number * DELAY_INTERVAL);
            submit_message(client, PARENTS, payload, message, ledger)
        });
        self.runtime.block_on(join_all(submissions));
    }

    /// Checks that the tasks acknowledged so far also end on the broker that `restore` returns.
    pub(super) fn check_restored(&self, restore: impl FnOnce() -> Node) {
        let mut before = self.ledger.borrow().clone();
        let node = restore();
        // The exporter has acked more messages before the snapshots were taken.
        before.exported.clone_from(&self.ledger.borrow().exported);
        let ledger = SharedLedger::new(before);
        Runtime::new().expect("threads").block_on(async {
            let client = Client::builder(&node.addresses().broker).build().expect("well formed");
            let _workers = start_consumers(&client, &ledger).await;
            finish_and_check(&node, &client, &ledger).await;
        });
    }

    /// Stops submitting, lets every task end, and checks each one.
    pub(in crate::cluster) fn check(self, cluster: &Cluster) {
        let Workload { ledger, client, workers, submitters, stop, runtime } = self;
        stop.cancel();
        runtime.block_on(async {
            submitters.join_all().await;
            finish_and_check(&cluster.nodes[cluster.ctl_target], &client, &ledger).await;
            drop(workers);
        });
        let Ledger { submitted, delivered, .. } = ledger.borrow().clone();
        let logs = cluster.nodes.iter().map(|node| node.stderr());
        let expired: usize = logs.map(|log| log.matches("deleted an expired topic").count()).sum();
        println!(
            "{} tasks submitted, {} run, {expired} topics expired",
            submitted.len(),
            delivered.len()
        );
    }
}

/// Starts the exporters, and the workers of the parents and the children.
async fn start_consumers(client: &Client, ledger: &SharedLedger) -> [Worker; 2] {
    for queue in [EXPORTED, EXPORTED_PLAIN] {
        tokio::spawn(export(client.clone(), queue, ledger.clone()));
    }
    let shared = ledger.clone();
    let parents = worker(client, PARENTS).start(move |task| handlers::parent(task, shared.clone()));
    [parents.await.expect("starts"), start_echo(client, CHILDREN, ledger).await]
}

async fn finish_and_check(node: &Node, client: &Client, ledger: &SharedLedger) {
    let queues = [EXPORTED, EXPORTED_PLAIN, "/default/idle/*"];
    let _workers = join_all(queues.map(|queue| start_echo(client, queue, ledger))).await;
    check_tasks(node, client, ledger).await;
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
    submit_message(client, queue, payload.clone(), NewMessage::new(payload), ledger).await
}

async fn submit_message(
    client: &Client,
    queue: &str,
    payload: String,
    message: NewMessage,
    ledger: &SharedLedger,
) -> Option<String> {
    let submitted = client.submit(queue, message).await;
    let id = submitted.inspect_err(|error| println!("  not submitted: {error}")).ok()?.to_string();
    ledger.send_modify(|ledger| drop(ledger.submitted.insert(payload, id.clone())));
    Some(id)
}

async fn submit_tasks(client: Client, ledger: SharedLedger, round: usize) {
    for number in 0..PARENTS_PER_ROUND {
        let suffix = if number == round % PARENTS_PER_ROUND { POISON } else { "" };
        submit(&client, PARENTS, format!("parent-{round}-{number}{suffix}"), &ledger).await;
        submit(&client, EXPORTED_PLAIN, format!("plain-{round}-{number}"), &ledger).await;
        sleep(SUBMIT_INTERVAL).await;
    }
}

async fn export(client: Client, queue: &str, ledger: SharedLedger) {
    let consumer = client.consumer(queue, "lakehouse").subscribe().await.expect("subscribes");
    loop {
        let message = consumer.next().await.expect("the client retries through faults");
        ledger.send_modify(|ledger| _ = ledger.exported.insert(text(&message.payload())));
        drop(consumer.ack(&message));
    }
}
