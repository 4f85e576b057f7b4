//! A broker whose disk fails or hangs, or whose serving thread is blocked, says why it cannot
//! serve. It leaves its queues and clients to the others if they can, and returns by itself.

use super::Cluster;
use super::faults::{Fault, Faults, REPORTS_SERVING_IO, assert_no_serving_io};
use super::membership::find_leader;
use crate::harness::{Node, danube, get};
use crate::puller::ctl;
use crate::queues::{Queues, batch};
use crate::wire::{connect, within};
use crate::workers::ScriptedWorker;
use danube_sdk::Outcome;
use danube_wire::proto::stream::ClientFrame;
use danube_wire::proto::stream::stream_client::StreamClient;
use std::time::Duration;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than the watchdog needs to give a broker up.
const BEYOND_THE_LIMIT: Duration = Duration::from_secs(13);
const CANNOT_SERVE: &str = "this broker cannot serve";
const STEPS_ASIDE: &str = "ends its sessions";

fn page(node: &Node, path: &str) -> String {
    get(&format!("{}{path}", node.addresses().http))
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    within(what, async {
        while !block_in_place(&condition) {
            sleep(POLL_INTERVAL).await;
        }
    })
    .await;
}

async fn until_logged(node: &Node, text: &str) {
    until(text, || node.stderr().contains(text)).await;
}

/// Publishes `payload` at `node` until the task is aborted, whatever the outcomes.
async fn keep_publishing(node: &Node, topic: &str, payload: &'static str) -> JoinHandle<()> {
    let queues = Queues::connect(node).await;
    let topic = topic.to_owned();
    tokio::spawn(async move {
        loop {
            let _ = queues.publish(batch(&topic, &[payload])).await;
            sleep(POLL_INTERVAL).await;
        }
    })
}

/// Returns the error with which `node` refuses a new stream.
async fn refusal_of_a_stream(node: &Node) -> tonic::Status {
    let mut client = StreamClient::new(connect(&node.addresses().broker).await);
    let opening = client.session(futures::stream::pending::<ClientFrame>());
    match within("the refusal", opening).await {
        Ok(frames) => within("its end", frames.into_inner().message()).await.expect_err("refused"),
        Err(status) => status,
    }
}

/// A replicated cluster whose leader, the victim, owns a queue. A worker is attached to it, and
/// tasks are published at another broker.
struct Scene {
    cluster: Cluster,
    faults: Faults,
    victim: usize,
    queue: String,
    worker: ScriptedWorker,
    publisher: JoinHandle<()>,
}

impl Scene {
    async fn start(serving_threads: usize) -> Scene {
        let variables = |_| vec![format!("TOKIO_WORKER_THREADS={serving_threads}")];
        let (mut cluster, faults) = block_in_place(|| Faults::start_on(&[], false, &variables));
        cluster.until_healthy();
        let victim = find_leader(&cluster);
        cluster.avoid(victim);
        let mut names = (0..9).map(|number| format!("/default/jobs{number}"));
        let queue = names.find(|name| {
            cluster.ok(&format!("topics create {name} --intent task_queue --persistence tier"));
            cluster.owner(name) == victim
        });
        let queue = queue.expect("queues are spread evenly");
        let mut worker = ScriptedWorker::start(&cluster.client(victim), &queue).await;
        let publisher = keep_publishing(&cluster.nodes[cluster.ctl_target], &queue, "task").await;
        worker.end(Outcome::Done).await;
        Scene { cluster, faults, victim, queue, worker, publisher }
    }

    fn victim(&self) -> &Node {
        &self.cluster.nodes[self.victim]
    }

    fn set(&self, fault: Fault<'_>) {
        self.faults.set(&self.cluster, self.victim, fault);
    }

    async fn until_failed_over(&self) {
        until("the failover", || self.cluster.owner(&self.queue) != self.victim).await;
    }

    /// Waits until the worker, which was attached before the fault, gets a task that is new.
    async fn until_the_worker_goes_on(&mut self) {
        self.publisher.abort();
        let other = &self.cluster.nodes[self.cluster.ctl_target];
        self.publisher = keep_publishing(other, &self.queue, "afterwards").await;
        loop {
            let (task, end) = self.worker.next().await;
            // The handler of a task from a stream that has ended may be gone.
            let _ = end.send(Outcome::Done);
            if &task.payload()[..] == b"afterwards" {
                return;
            }
        }
    }

    /// Waits until `cluster status` at `asked` gives `reason`, and checks the rest of that output.
    async fn check_status(&self, asked: usize, reason: &str) {
        let status = within("the reason", async {
            loop {
                let status = block_in_place(|| ctl(&self.cluster.nodes[asked], "cluster status"));
                if status.contains(reason) && status.contains("2 of 3 voting brokers can serve") {
                    return status;
                }
                sleep(POLL_INTERVAL).await;
            }
        });
        let status = status.await;
        let id = self.cluster.ids[self.victim];
        for untrue in ["has been unreachable", "is unreachable", "does not respond"] {
            assert!(!status.contains(&format!("Broker {id} {untrue}")), "{status}");
        }
        let is_active = |line: &str| line.contains(&id.to_string()) && line.contains(" active ");
        assert!(!status.lines().any(is_active), "{status}");
    }

    /// Ends all faults, and waits until the victim serves again without an operator's help.
    async fn recover(self) {
        self.faults.clear();
        let cluster = &self.cluster;
        until("recovery", || cluster.json("cluster status")["health"] == "healthy").await;
        until("the victim is active", || cluster.member(self.victim)["state"] == "active").await;
        assert!(page(self.victim(), "/readyz").starts_with("HTTP/1.1 200"));
        self.publisher.abort();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_disk_fails_sends_its_worker_away_and_returns_by_itself() {
    let mut scene = Scene::start(2).await;
    scene.set(Fault::DataFails);
    // A change makes the victim's catalog write, and so stop.
    block_in_place(|| scene.cluster.ctl("namespaces create other"));
    scene.until_failed_over().await;
    scene.until_the_worker_goes_on().await;
    let refused = refusal_of_a_stream(scene.victim()).await;
    assert_eq!(refused.code(), tonic::Code::Unavailable);
    assert!(refused.message().ends_with("connect to another broker"), "{refused}");
    for asked in [scene.cluster.ctl_target, scene.victim] {
        scene.check_status(asked, "Input/output error").await;
    }
    assert!(ctl(scene.victim(), "cluster status").contains("its outdated catalog"));
    let victim = scene.cluster.ids[scene.victim];
    until("no copy on the victim is in sync", || {
        let status = scene.cluster.json("cluster status");
        let logs = status["replication"]["logs"].as_array().expect("a list").iter();
        let mut copies = logs.flat_map(|log| log["copies"].as_array().expect("a list"));
        !copies.any(|copy| copy["broker_id"] == victim && copy["state"] == "in_sync")
    })
    .await;
    scene.recover().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_disk_fails_again_while_it_restarts_waits_for_that_disk() {
    const POINT: &str = "restart.before_start";
    let scene = Scene::start(1).await;
    scene.victim().set_fault_points(&[&format!("{POINT}=pause")]);
    scene.set(Fault::DataFails);
    block_in_place(|| scene.cluster.ctl("namespaces create other"));
    scene.until_failed_over().await;
    scene.set(Fault::None);
    until("the restart", || scene.victim().times_reached(POINT) > 0).await;
    scene.set(Fault::DataFails);
    scene.victim().set_fault_points(&[]);
    until_logged(scene.victim(), "trying again once the disks work").await;
    scene.recover().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_without_copies_moves_off_a_disk_that_has_become_read_only() {
    const QUEUE: &str = "/default/local";
    let (mut cluster, faults) = block_in_place(|| Faults::start(false));
    cluster.ok("cluster replication --disable --force");
    cluster.ok(&format!("topics create {QUEUE} --intent task_queue --persistence wal"));
    cluster.ok(&format!("topics publish {QUEUE} -m kept"));
    let owner = cluster.owner(QUEUE);
    cluster.avoid(owner);
    faults.set(&cluster, owner, Fault::WalReadOnly);
    let publisher = keep_publishing(&cluster.nodes[cluster.ctl_target], QUEUE, "task").await;
    until("the move", || cluster.owner(QUEUE) != owner).await;
    publisher.abort();
    assert_eq!(cluster.payloads(QUEUE)[0], "kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_refuses_streams_until_it_works_again() {
    let mut scene = Scene::start(1).await;
    scene.set(Fault::DataHangs);
    scene.until_failed_over().await;
    scene.until_the_worker_goes_on().await;
    let refused = refusal_of_a_stream(scene.victim()).await;
    assert!(refused.message().ends_with("connect to another broker"), "{refused}");
    scene.check_status(scene.cluster.ctl_target, "disk is not responding").await;
    scene.recover().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_fails_and_then_hangs_blocks_no_serving_thread_and_displaces_no_broker() {
    let mut scene = Scene::start(1).await;
    scene.set(Fault::WalFails);
    until_logged(scene.victim(), "shipped-to: Input/output error").await;
    scene.set(Fault::WalHangs);
    scene.until_failed_over().await;
    scene.until_the_worker_goes_on().await;
    assert!(page(scene.victim(), "/healthz").starts_with("HTTP/1.1 200"));
    scene.recover().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blocked_serving_thread_costs_a_broker_its_queues_and_a_busy_one_does_not() {
    let scene = Scene::start(1).await;
    scene.set(Fault::ServingSpins);
    sleep(BEYOND_THE_LIMIT).await;
    assert!(!scene.victim().stderr().contains("serving thread"));
    scene.set(Fault::ServingBlocks);
    until_logged(scene.victim(), "a serving thread of this broker is blocked").await;
    scene.until_failed_over().await;
    scene.check_status(scene.cluster.ctl_target, "a serving thread of this broker").await;
    scene.recover().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fault_that_all_brokers_share_moves_nothing_although_only_one_of_them_writes() {
    let mut scene = Scene::start(2).await;
    (0..3).for_each(|at| scene.faults.set(&scene.cluster, at, Fault::WalFails));
    until_logged(scene.victim(), CANNOT_SERVE).await;
    sleep(BEYOND_THE_LIMIT).await;
    assert!(!scene.victim().stderr().contains("changes its state"));
    (0..3).for_each(|at| scene.faults.set(&scene.cluster, at, Fault::WalHangs));
    for node in &scene.cluster.nodes {
        until_logged(node, CANNOT_SERVE).await;
    }
    scene.faults.clear();
    scene.until_the_worker_goes_on().await;
    assert!(scene.cluster.nodes.iter().all(|node| !node.stderr().contains(STEPS_ASIDE)));
    scene.recover().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_broker_reports_a_hung_disk_everywhere_until_it_works_again() {
    const QUEUE: &str = "/default/jobs";
    const REASON: &str = "this broker's disk is not responding";
    let faults = Faults::build();
    let wrapper = faults.wrapper(0);
    let wrapper = Vec::from_iter(wrapper.iter().map(String::as_str));
    let node = block_in_place(|| Node::start_under(&wrapper, &[]));
    ctl(&node, &format!("topics create {QUEUE} --intent task_queue"));
    faults.set_standalone(0, Fault::DataHangs);
    let publisher = keep_publishing(&node, QUEUE, "task").await;
    until_logged(&node, CANNOT_SERVE).await;

    let ready = page(&node, "/readyz");
    assert!(ready.starts_with("HTTP/1.1 503") && ready.contains(REASON), "{ready}");
    let http = node.addresses().http.replace("http://", "");
    assert_eq!(danube(&["health", "--http-addr", &http]).code, 1);
    let status = ctl(&node, "cluster status");
    for text in ["degraded", "not_serving", REASON] {
        assert!(status.contains(text), "{status}");
    }
    let metrics = page(&node, "/metrics");
    for line in ["danube_wal_failing 1", "danube_health_problems{problem=\"not_serving\"} 1"] {
        assert!(metrics.contains(line), "{metrics}");
    }
    assert!(!node.stderr().contains(STEPS_ASIDE));

    faults.clear();
    until_logged(&node, "this broker can serve again").await;
    assert!(page(&node, "/readyz").starts_with("HTTP/1.1 200"));
    publisher.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_serving_thread_touches_a_disk_with_replicas() {
    check_serving_threads(|_| ()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_serving_thread_touches_a_disk_with_a_shared_directory() {
    check_serving_threads(Cluster::share_storage).await;
}

/// Publishes, moves, backs up, fails over and reads, and checks that no serving thread has made a
/// file operation.
async fn check_serving_threads(configure: fn(&mut Cluster)) {
    const QUEUE: &str = "/default/jobs";
    const THREADS: [usize; 3] = [1, 2, 1];
    let variables = |at: usize| {
        vec![format!("TOKIO_WORKER_THREADS={}", THREADS[at]), REPORTS_SERVING_IO.to_owned()]
    };
    let (mut cluster, _faults) = block_in_place(|| Faults::start_on(&[], false, &variables));
    configure(&mut cluster);
    cluster.ok(&format!("topics create {QUEUE} --intent task_queue --persistence tier"));
    let queues = Queues::connect(&cluster.nodes[0]).await;
    let payload = "x".repeat(400_000);
    for _ in 0..6 {
        within("a publish", async {
            while queues.publish(batch(QUEUE, &[&payload])).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
    }
    cluster.until("a move", |cluster| cluster.ctl(&format!("topics unload {QUEUE}")).code == 0);
    let backups = cluster.home.path().join("backups");
    std::fs::create_dir(&backups).expect("created");
    let backup = format!("cluster backup --to file://{}", backups.display());
    cluster.until("a backup", |cluster| cluster.ctl(&backup).code == 0);
    let owner = cluster.owner(QUEUE);
    cluster.avoid(owner);
    cluster.nodes[owner].kill();
    cluster.until("the failover", |cluster| cluster.owner(QUEUE) != owner);
    cluster.ok(&format!("topics peek {QUEUE} --from earliest -n 1"));
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    for node in &cluster.nodes {
        page(node, "/metrics");
    }
    assert_no_serving_io(&cluster, THREADS);
}
