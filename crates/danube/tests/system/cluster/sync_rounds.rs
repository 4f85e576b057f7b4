//! Counts the fsyncs in series that a request waits for.
//!
//! All syncs of all brokers are held, and released in rounds. One that begins after a release waits
//! for the next, so a count is never too low. It is too high if a round ends before a broker has
//! reached its sync, or if a background sync is in the way. It is then repeated with longer rounds.

use super::faults::Faults;
use super::{Cluster, TIMEOUT};
use crate::harness::Node;
use crate::puller::{ACK, Puller};
use crate::queues::{Queues, batch};
use crate::results::worker;
use crate::workers::JOBS;
use danube_sdk::{Client, NewMessage};
use danube_wire::proto::queue::Ack;
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::stream::TaskResult;
use std::pin::pin;
use std::time::{Duration, Instant};

const SHORTEST_ROUND: Duration = Duration::from_millis(40);
/// Too short for a broker to be taken for one with a stalled disk.
const LONGEST_ROUND: Duration = Duration::from_millis(640);
/// The count at which a request is left to finish.
const ROUNDS_MAX: u8 = 10;

/// The control file that all brokers share, so that a round ends for all at once.
struct SyncGate(Faults);

impl SyncGate {
    /// Returns the number of rounds that `request` needs.
    async fn count(&self, round: Duration, request: impl Future<Output = ()>) -> u8 {
        let mut request = pin!(request);
        let mut released = 0;
        self.0.set_sync_round(0, 1);
        while tokio::time::timeout(round, &mut request).await.is_err() {
            released += 1;
            if released == ROUNDS_MAX {
                self.0.set_sync_round(0, 0);
                request.await;
                break;
            }
            self.0.set_sync_round(0, released + 1);
        }
        self.0.set_sync_round(0, 0);
        released
    }
}

/// Asserts that `expected` is the lowest result of `count`, which gets the length of a round.
async fn assert_rounds(what: &str, expected: u8, count: impl AsyncFn(Duration) -> u8) {
    let begun = Instant::now();
    let mut round = SHORTEST_ROUND;
    let mut counts = vec![count(round).await];
    while counts.iter().all(|count| *count > expected) && begun.elapsed() < TIMEOUT {
        round = LONGEST_ROUND.min(2 * round);
        counts.push(count(round).await);
    }
    assert_eq!(counts.last(), Some(&expected), "{what}: {counts:?}");
}

async fn assert_one_round_for_each_write(gate: &SyncGate, node: &Node, client: &Client) {
    let queues = Queues::connect(node).await;
    let puller = Puller::connect(node).await;
    let publish = async || drop(queues.store(batch(JOBS, &["task"])).await);
    let complete = async || {
        let result = Some(TaskResult::default());
        let leased = puller.take(JOBS, 1).await;
        puller
            .settle(&leased, Action::Ack(Ack { result, ..Ack::default() }))
            .await
            .expect("stored");
    };
    // The first task creates the subscription and the history topic.
    publish().await;
    complete().await;

    assert_rounds("a publish", 1, async |round| {
        let count = gate.count(round, publish()).await;
        complete().await;
        count
    })
    .await;
    assert_rounds("a lease", 1, async |round| {
        publish().await;
        gate.count(round, async { drop(puller.take(JOBS, 1).await) }).await
    })
    .await;
    assert_rounds("an ack", 1, async |round| {
        publish().await;
        let leased = puller.take(JOBS, 1).await;
        gate.count(round, async { drop(puller.settle(&leased, ACK).await.expect("stored")) }).await
    })
    .await;
    assert_rounds("a result of a waiting pull", 2, async |round| {
        let mut completed = pin!(complete());
        tokio::time::timeout(round, &mut completed).await.expect_err("the queue is empty");
        gate.count(round, async { _ = tokio::join!(publish(), completed) }).await
    })
    .await;

    let _worker = worker(client).await;
    let run = async || {
        let id = client.submit(JOBS, NewMessage::new("task")).await.expect("stored");
        client.result(id, TIMEOUT).await.expect("succeeds").expect("a result");
    };
    run().await;
    assert_rounds("a result of a waiting worker", 2, async |round| gate.count(round, run()).await)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_task_takes_two_syncs_in_series() {
    let gate = SyncGate(Faults::build());
    let wrapper = gate.0.wrapper(0);
    let node = Node::start_under(&Vec::from_iter(wrapper.iter().map(String::as_str)), &[]);
    crate::puller::ctl(&node, &format!("topics create {JOBS} --intent task_queue"));
    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    assert_one_round_for_each_write(&gate, &node, &client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replicated_task_takes_two_syncs_in_series() {
    let gate = SyncGate(Faults::build());
    let wrapper = gate.0.wrapper(0);
    let wrapper = Vec::from_iter(wrapper.iter().map(String::as_str));
    let cluster =
        Cluster::start_with_launcher(false, &|_, flags| Node::start_under(&wrapper, flags));
    cluster.ok(&format!("topics create {JOBS} --intent task_queue"));
    cluster.until_healthy();
    let owner = cluster.owner(JOBS);
    assert_one_round_for_each_write(&gate, &cluster.nodes[owner], &cluster.client(owner)).await;
}
