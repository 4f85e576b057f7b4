//! What clients and operators are told while the cluster is not healthy, and that a broker with
//! many topics moves them all away before it stops.

use super::faults::{Fault, Faults};
use super::{Cluster, TIMEOUT, pause_between_polls};
use crate::disk_full::SmallDisk;
use crate::harness::{Node, command, get};
use crate::mocks::Mocks;
use crate::wire::{Control, Wire, message, within};
use danube_sdk::{Client, Position};
use futures::StreamExt;
use serde_json::Value;
use std::any::Any;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::task::block_in_place;

const ALERTS: &str = include_str!("../../../../../deploy/prometheus/alerts.yml");
/// The broker that owns the topic and suffers the fault.
const VICTIM: usize = 0;
/// The broker that clients and operators talk to.
const OBSERVER: usize = 1;

/// A cluster in which [`VICTIM`] owns `topic`.
struct Scene {
    cluster: Cluster,
    topic: String,
    faults: Option<Faults>,
    disk: Option<SmallDisk>,
    /// The runtime of the mock write buffer, which stops when this is dropped.
    buffer: Option<Box<dyn Any>>,
}

impl Scene {
    fn new(mut cluster: Cluster, persistence: &str) -> Scene {
        let mut buffer = None;
        if persistence != "wal" {
            cluster.share_storage();
        }
        if persistence == "wal_buffered" {
            let runtime = tokio::runtime::Runtime::new().expect("threads");
            let server = runtime.block_on(Mocks::start()).valkey;
            cluster.ok(&format!(
                "cluster write-buffer enable --endpoints redis://{server} --profile dev \
                 --on-wait-timeout fail"
            ));
            buffer = Some(Box::new(runtime) as _);
        }
        cluster.ctl_target = OBSERVER;
        let topics = [0, 1, 2].map(|at| format!("/default/t{at}"));
        for topic in &topics {
            cluster.ok(&format!(
                "topics create {topic} --intent audit_log --persistence {persistence}"
            ));
        }
        let topic = topics.into_iter().find(|topic| cluster.owner(topic) == VICTIM);
        let topic = topic.expect("each broker owns a topic");
        Scene { cluster, topic, faults: None, disk: None, buffer }
    }

    fn page(&self, at: usize, path: &str) -> String {
        get(&format!("{}{path}", self.cluster.nodes[at].addresses().http))
    }

    /// Publishes a message that a full disk has no room for. Returns the error, if any.
    fn publish(&self) -> Option<String> {
        let line = format!("topics publish {} -m job-{}", self.topic, "x".repeat(100_000));
        let run = self.cluster.ctl(&line);
        (run.code != 0).then_some(run.stderr)
    }

    fn move_storage(&self, from: &str, to: &str) {
        let home = self.cluster.home.path();
        std::fs::rename(home.join(from), home.join(to)).expect("renamed");
    }

    fn set_fault(&self, fault: Fault<'_>) {
        self.faults.as_ref().expect("started with faults").set(&self.cluster, VICTIM, fault);
    }

    /// Reads every surface of [`OBSERVER`]. Returns the problem codes if all of them agree.
    fn agreed_problems(&self) -> Result<BTreeSet<String>, String> {
        let status = self.cluster.json("cluster status");
        let overview = self.cluster.json("overview");
        let items = overview["attention"].as_array().expect("a list").iter();
        let items: Vec<_> = items.filter(|item| item["topic"] == "").collect();
        let text = |value: &Value| value.as_str().expect("text").to_owned();
        let codes: BTreeSet<_> = items.iter().map(|item| text(&item["code"])).collect();
        let [ready, metrics, home, cluster] =
            ["/readyz", "/metrics", "/", "/cluster"].map(|path| self.page(OBSERVER, path));
        let in_probe =
            ready.lines().filter_map(|line| line.strip_prefix("degraded: ")?.split(':').next());
        let in_metrics = metrics.lines().filter(|line| !line.ends_with(" 0")).filter_map(|line| {
            line.strip_prefix("danube_health_problems{problem=\"")?.split('"').next()
        });
        let health = if codes.contains("no_quorum") {
            "no quorum"
        } else if codes.is_empty() {
            "healthy"
        } else {
            "degraded"
        };
        let listed: BTreeSet<&str> = codes.iter().map(String::as_str).collect();
        let is_ready = ready.starts_with("HTTP/1.1 200");
        let checks = [
            ("cluster status", status["health"] == health),
            ("/readyz", if is_ready { listed == in_probe.collect() } else { !codes.is_empty() }),
            ("/metrics", listed == in_metrics.collect()),
            ("the console", home.matches(">View the cluster<").count() == items.len()),
            ("the console", codes.is_empty() || !home.contains("Nothing needs attention")),
            ("the Cluster page", cluster.contains(&format!("{health}<"))),
        ];
        match checks.into_iter().find(|(_, agrees)| !agrees) {
            Some((surface, _)) => {
                Err(format!("{surface} differs from {codes:?}\n{status}\n{ready}"))
            }
            None => Ok(codes),
        }
    }

    /// Waits until all surfaces agree and report `code`, or agree that nothing is wrong.
    #[track_caller]
    fn until_all_report(&self, code: Option<&str>) {
        let begun = Instant::now();
        loop {
            match self.agreed_problems() {
                Ok(codes) if code.map_or(codes.is_empty(), |code| codes.contains(code)) => return,
                other => assert!(begun.elapsed() < TIMEOUT, "expected {code:?}: {other:?}"),
            }
            pause_between_polls();
        }
    }
}

/// An unhealthy state, and what each party must be told in it.
struct State {
    start: fn() -> Scene,
    cause: fn(&mut Scene),
    /// The problem that every surface must report.
    code: &'static str,
    /// Part of the error that a producer gets, or `None` if its publish succeeds.
    refusal: Option<&'static str>,
    /// The status of the victim's `/readyz`, or `None` if it is not running.
    probe: Option<u16>,
    repair: Option<fn(&mut Scene)>,
}

fn check(state: &State) {
    let mut scene = (state.start)();
    // The mock write buffer stores nothing, so that cluster is never healthy.
    if scene.buffer.is_none() {
        scene.until_all_report(None);
        assert_eq!(scene.publish(), None);
    }
    (state.cause)(&mut scene);
    scene.cluster.until("the producer has the expected outcome", |_| {
        let error = scene.publish();
        error.iter().for_each(|error| print!("{error}"));
        state.refusal.map_or(error.is_none(), |why| error.is_some_and(|error| error.contains(why)))
    });
    scene.until_all_report(Some(state.code));
    if let Some(status) = state.probe {
        let probe = scene.page(VICTIM, "/readyz");
        assert!(probe.starts_with(&format!("HTTP/1.1 {status}")), "{probe}");
    }
    // `DanubeClusterDegraded` fires for every code that its expression does not name.
    let degraded = ALERTS.lines().find(|line| line.contains("danube_health_problems{problem!~"));
    if degraded.expect("the alert exists").contains(state.code) {
        let gauge = format!("danube_{}", state.code);
        assert!(ALERTS.contains(&format!("{gauge} > 0")), "no alert for {}", state.code);
        assert!(scene.page(VICTIM, "/metrics").contains(&format!("{gauge} 1")));
    }
    if let Some(repair) = state.repair {
        repair(&mut scene);
        scene.until_all_report(None);
        assert_eq!(scene.publish(), None);
    }
}

macro_rules! states {
    ($($name:ident: $state:expr,)+) => {
        $(#[test]
        fn $name() {
            check(&$state);
        })+
    };
}

states! {
    all_report_a_broker_that_is_down: State {
        start: || Scene::new(Cluster::start(), "wal"),
        cause: |scene| _ = scene.cluster.nodes[VICTIM].kill(),
        code: "broker_down",
        refusal: Some("its disk has the only copy"),
        probe: None,
        repair: Some(|scene| scene.cluster.nodes[VICTIM].restart()),
    },
    all_report_a_lost_quorum: State {
        start: || Scene::new(Cluster::start(), "wal"),
        cause: |scene| [2, VICTIM].into_iter().for_each(|at| _ = scene.cluster.nodes[at].kill()),
        code: "no_quorum",
        refusal: Some("majority"),
        probe: None,
        repair: None,
    },
    all_report_a_removed_store: State {
        start: || Scene::new(Cluster::start(), "wal_shipped"),
        cause: |scene| scene.move_storage("shared", "away"),
        code: "upload_failing",
        refusal: Some("danube ctl cluster storage status"),
        probe: Some(200),
        repair: Some(|scene| scene.move_storage("away", "shared")),
    },
    all_report_a_stuck_failover: State {
        start: || Scene::new(Cluster::start(), "tier"),
        cause: |scene| {
            assert_eq!([scene.publish(), scene.publish()], [None, None]);
            // A running owner would repair the loss.
            scene.cluster.nodes[VICTIM].signal(rustix::process::Signal::STOP);
            scene.cluster.delete_chunk(VICTIM, 1);
            scene.cluster.nodes[VICTIM].kill();
        },
        code: "failover_stuck",
        refusal: Some("is taking the topic over"),
        probe: None,
        repair: None,
    },
    all_report_a_stalled_disk: State {
        start: || {
            let (cluster, faults) = Faults::start(false);
            Scene { faults: Some(faults), ..Scene::new(cluster, "tier") }
        },
        cause: |scene| scene.set_fault(Fault::LogStalls),
        code: "not_serving",
        refusal: None,
        probe: Some(503),
        repair: Some(|scene| scene.set_fault(Fault::None)),
    },
    all_report_a_full_disk: State {
        start: || {
            let disk = SmallDisk::make();
            let cluster = Cluster::start_with_launcher(false, &|at, flags| {
                if at == VICTIM { disk.start(flags) } else { Node::start_with(flags) }
            });
            Scene { disk: Some(disk), ..Scene::new(cluster, "wal") }
        },
        cause: |scene| scene.disk.iter().for_each(SmallDisk::fill),
        code: "disk_full",
        refusal: Some("space"),
        probe: Some(200),
        repair: None,
    },
    all_report_a_superseded_cluster: State {
        start: || Scene::new(Cluster::start(), "tier"),
        cause: |scene| {
            scene.cluster.kill_all();
            drop(scene.cluster.restore());
            scene.cluster.restart_all();
        },
        code: "not_serving",
        refusal: Some("another cluster"),
        probe: Some(503),
        repair: None,
    },
    all_report_a_write_buffer_that_is_down: State {
        start: || Scene::new(Cluster::start(), "wal_buffered"),
        cause: |scene| scene.buffer = None,
        code: "buffer_failing",
        refusal: Some("write buffer"),
        probe: Some(200),
        repair: None,
    },
}

/// Returns the first line that a command prints to stderr, and ends the command.
fn first_warning(line: &str) -> String {
    let mut command = command();
    command.args(line.split(' ')).stdin(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("it starts");
    let first = BufReader::new(child.stderr.take().expect("piped")).lines().next();
    child.kill().and_then(|()| child.wait()).expect("it ends");
    first.expect("a line").expect("text")
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_of_a_dead_owner_are_told_why_and_continue_when_it_returns() {
    let mut scene = block_in_place(|| Scene::new(Cluster::start(), "wal"));
    let topic = &scene.topic.clone();
    let id = scene.cluster.ids[VICTIM];
    let url = |at: usize| scene.cluster.nodes[at].addresses().broker.clone();
    let victim = url(VICTIM);
    let observer = url(OBSERVER);
    let assert_told = |text: &str| {
        let is_told = text.contains(&format!("broker {id} has been unreachable"));
        assert!(is_told && text.contains("its disk has the only copy"), "{text}");
    };
    scene.cluster.ok(&format!("topics create-subscription {topic} -s s"));
    // This client was given only the address of the broker that dies.
    let (tx, mut reasons) = tokio::sync::watch::channel(String::new());
    let client = Client::builder(&victim).call_timeout(TIMEOUT);
    let client = client.on_unavailable(move |why| _ = tx.send(why.to_string())).build().unwrap();
    let patient = client.producer(topic).open().await.unwrap();
    patient.send("before", None).await.unwrap();
    let hasty = Client::builder(&observer).call_timeout(Duration::from_secs(15)).build().unwrap();
    let opened = hasty.producer(topic).open().await.unwrap();

    scene.cluster.nodes[VICTIM].kill();
    let during = tokio::spawn(async move { patient.send("during", None).await });
    scene.cluster.until_declared_dead(VICTIM);
    assert_told(&within("the reason", reasons.wait_for(|why| !why.is_empty())).await.unwrap());
    let mut wire = Wire::connect(&observer).await;
    let (sent, reopened, subscribed, compatible) = tokio::join!(
        opened.send("unacknowledged", None),
        hasty.producer(topic).open(),
        hasty.consumer(topic, "s").subscribe(),
        wire.create_producer(topic, "p"),
    );
    for error in [sent.unwrap_err(), reopened.unwrap_err(), subscribed.unwrap_err()] {
        assert!(error.is_retryable(), "{error}");
        assert_told(&error.to_string());
    }
    let compatible = compatible.unwrap_err();
    assert_eq!(compatible.code(), tonic::Code::Unavailable);
    assert_told(compatible.message());
    for verb in ["describe", "peek"] {
        assert_told(&scene.cluster.ctl(&format!("topics {verb} {topic}")).stderr);
    }
    for line in ["produce -m x", "consume --subscription s", "produce -m x --wire compatible"] {
        let warning = first_warning(&format!("{line} --topic {topic} --service-addr {observer}"));
        assert!(warning.ends_with("; retrying"), "{line}: {warning}");
        assert_told(&warning);
    }

    for listing in ["overview", "topics list"] {
        let text = scene.cluster.ok(listing);
        for row in text.lines().filter(|line| line.starts_with("/default/t")) {
            assert_eq!(row.contains("unknown"), row.starts_with(topic), "{text}");
        }
        assert!(text.contains(topic) && !text.contains("Nothing needs attention"), "{text}");
    }
    assert_eq!(scene.cluster.json("overview")["total"]["unknown_partitions"], 1);
    assert!(scene.cluster.ok("topics why /default/* -s s").contains("is unknown"));
    assert!(scene.page(OBSERVER, "/topics").contains("Broker unreachable"));

    scene.cluster.nodes[VICTIM].restart();
    during.await.unwrap().expect("the producer has kept retrying");
    assert_eq!(scene.cluster.payloads(topic), ["before", "during"]);
    scene.cluster.until("the backlog is known again", |cluster| {
        let total = &cluster.json("overview")["total"];
        total["backlog"] == 2 && total["unknown_partitions"] == 0
    });
}

/// `DANUBE_TEST_QUEUES` sets the number of queues.
#[tokio::test(flavor = "multi_thread")]
async fn sigterm_hands_over_many_queues_with_their_messages() {
    let count = std::env::var("DANUBE_TEST_QUEUES").map_or(200, |text| text.parse().unwrap());
    let mut cluster = block_in_place(Cluster::start);
    cluster.share_storage();
    let others = [cluster.ids[1], cluster.ids[2]];
    others.iter().for_each(|id| _ = cluster.ok(&format!("brokers unload --broker-id {id}")));
    let at = cluster.nodes[VICTIM].addresses().clone();
    let queues: BTreeSet<_> = (0..count).map(|number| format!("/default/q/n{number}")).collect();
    let channel = crate::wire::connect(&at.broker).await;
    let started = Instant::now();
    let fill = async |queue: &String| {
        Control::connect(&at.admin).await.create_topic(queue, "task_queue").await;
        let mut wire = Wire::over(channel.clone());
        let id = wire.create_producer(queue, "p").await.expect("created");
        // On a loaded machine, the upload may lag while the queues are being created.
        while let Err(status) = wire.send(message(queue, id, "p", queue.clone().into())).await {
            assert!(status.code() == tonic::Code::ResourceExhausted, "{status}");
            assert!(started.elapsed() < TIMEOUT, "{status}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    futures::stream::iter(&queues).for_each_concurrent(64, fill).await;
    others.iter().for_each(|id| _ = cluster.ok(&format!("brokers activate --broker-id {id}")));
    assert_eq!(cluster.member(VICTIM)["topics"], 2 * count, "each has a dead-letter topic");

    let begun = Instant::now();
    assert!(block_in_place(|| cluster.nodes[VICTIM].terminate()).success());
    println!("{count} queues: stopped after {:?}", begun.elapsed());
    cluster.ctl_target = OBSERVER;
    let log = cluster.nodes[VICTIM].stderr();
    let outcome = log.lines().find(|line| line.contains("moved to other brokers"));
    assert!(outcome.is_some_and(|line| line.contains("topics have moved")), "{outcome:?}");
    cluster.until("no topic is left", |cluster| cluster.member(VICTIM)["topics"] == 0);

    let consumer = cluster.client(OBSERVER).consumer("/default/q/*", "s").start(Position::Earliest);
    let consumer = consumer.subscribe().await.unwrap();
    let mut consumed = BTreeSet::new();
    while consumed.len() < count {
        let message = within("a message", consumer.next()).await.unwrap();
        assert_eq!(message.offset(), 0, "the queue has moved, not failed over");
        consumed.insert(String::from_utf8_lossy(&message.payload()).into_owned());
    }
    assert_eq!(consumed, queues);
}
