//! Rolling upgrade and rollback between the previous release and this version, under client
//! traffic. `cargo xtask soak upgrade` builds that release and runs these tests.

mod durable_tasks;

use super::disasters::clients::Clients;
use super::traffic::Traffic;
use super::{Cluster, TIMEOUT};
use crate::harness::{DANUBE, Node};
use crate::wire::within;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

/// The topic that each replaced broker owns.
const JOBS: &str = "/default/jobs";
/// Name, intent and persistence level of the topics with continuous traffic.
const TOPICS: [(&str, &str, &str); 2] = [
    ("/default/lab/jobs", "task_queue", "tier"),
    ("/default/lab/events", "event_stream", "wal_shipped"),
];

/// Returns the directory that has the previous release's source and its builds.
fn previous_release() -> PathBuf {
    let directory = std::env::var_os("PREVIOUS_RELEASE");
    directory.expect("this test needs the previous release; run `cargo xtask soak upgrade`").into()
}

fn previous_binary() -> String {
    previous_release().join("target/debug/danube").display().to_string()
}

#[test]
fn a_replicated_cluster_is_upgraded_and_rolled_back_under_traffic() {
    upgrade_and_roll_back(false);
}

#[test]
fn a_secured_cluster_with_shared_storage_is_upgraded_and_rolled_back_under_traffic() {
    upgrade_and_roll_back(true);
}

fn upgrade_and_roll_back(has_shared_storage: bool) {
    let previous = previous_binary();
    let links = tempfile::tempdir().expect("a directory");
    let install = |at: usize, binary: &str| {
        let link = links.path().join(at.to_string());
        let _ = std::fs::remove_file(&link);
        symlink(binary, &link).expect("linked");
        link.display().to_string()
    };
    let is_secured = has_shared_storage;
    let mut cluster = Cluster::start_with_launcher(is_secured, &|at, flags| {
        Node::start_under(&["sh", "-c", r#"shift; exec "$0" "$@""#, &install(at, &previous)], flags)
    });
    if has_shared_storage {
        cluster.share_storage();
    }
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let traffic = Traffic::start(&cluster, &TOPICS);
    let released_level = cluster.json("cluster upgrade-status")["level"].as_u64().expect("a level");
    // These workers and publishers use the previous release's libraries, and have no tokens.
    let mut clients = (!is_secured).then(|| Clients::start_released(&cluster, &previous_release()));
    let mut await_progress = |cluster: &Cluster| {
        traffic.await_progress(cluster, TOPICS.len());
        if let Some(clients) = &mut clients {
            clients.await_progress();
        }
    };

    let runtime = tokio::runtime::Runtime::new().expect("threads");
    let client = cluster.client(0);
    let producer = runtime.block_on(client.producer(JOBS).timeout(TIMEOUT).open()).expect("opens");
    let consumer = runtime.block_on(client.consumer(JOBS, "workers").subscribe());
    let consumer = consumer.expect("subscribes");
    // Each step writes enough data to seal a segment, and finds any message that is delivered
    // again.
    let round_trips = async |step: usize| {
        for payload in (0..12).map(|number| format!("{step} {number:02} ").repeat(20_000)) {
            producer.send(payload.clone(), None).await.expect("published");
            let message = within("a message", consumer.next()).await.expect("received");
            assert!(message.payload() == payload, "step {step}");
            consumer.ack(&message).await.expect("acknowledged");
        }
    };

    let binaries = [DANUBE, &previous];
    let steps = binaries.into_iter().flat_map(|binary| [0, 1, 2].map(|at| (at, binary)));
    for (step, (at, binary)) in steps.enumerate() {
        // Always replace the topic's owner, so that the topic moves and fails over between
        // versions.
        cluster.avoid(at);
        cluster.move_jobs_to(at);
        if step % 2 == 0 {
            cluster.nodes[at].kill();
        } else {
            cluster.nodes[at].terminate();
        }
        runtime.block_on(round_trips(step));
        install(at, binary);
        cluster.nodes[at].restart();
        cluster.until_healthy();
        await_progress(&cluster);
    }

    for at in 0..3 {
        cluster.avoid(at);
        cluster.nodes[at].kill();
        install(at, DANUBE);
        cluster.nodes[at].restart();
        cluster.until_healthy();
        await_progress(&cluster);
    }
    let before = cluster.json("cluster upgrade-status");
    assert_eq!(before["level"], released_level, "only an operator raises the level");
    cluster.ok("cluster finalize-upgrade --yes");
    cluster.until("the level is the newest", |cluster| {
        cluster.json("cluster upgrade-status")["level"] == before["newest_level"]
    });
    cluster.ok(&format!("topics create-subscription {JOBS} -s workers --ordered"));
    cluster.move_jobs_away();
    runtime.block_on(round_trips(6));
    await_progress(&cluster);
    traffic.check(&cluster);
    // Without a new level, finalizing changes nothing, so a broker can still go back.
    if before["newest_level"] != released_level {
        cluster.assert_refuses_downgrade(&previous);
    }
}

impl Cluster {
    /// Moves [`JOBS`] to the broker `at`, by draining the only other broker that could get it.
    pub(super) fn move_jobs_to(&self, at: usize) {
        self.until_moves_finish();
        let owner = self.owner(JOBS);
        if owner == at {
            return;
        }
        let third = (0..3).find(|index| ![at, owner].contains(index)).expect("three brokers");
        let third = self.ids[third];
        self.ok(&format!("brokers unload --broker-id {third}"));
        self.move_jobs_away();
        self.ok(&format!("brokers activate --broker-id {third}"));
    }

    /// Moves [`JOBS`] to another broker. The command waits for only 10 s, and its move is refused
    /// or cancelled if a slow broker is declared dead meanwhile.
    fn move_jobs_away(&self) {
        let owner = self.owner(JOBS);
        self.until("the topic has moved", |cluster| {
            let run = cluster.ctl(&format!("topics unload {JOBS}"));
            if run.code == 0 {
                return true;
            }
            assert!(run.stderr.contains("has not moved"), "{run:?}");
            cluster.until_moves_finish();
            cluster.owner(JOBS) != owner
        });
    }

    fn assert_refuses_downgrade(&mut self, previous: &str) {
        assert!(self.nodes[0].terminate().success());
        let mut start = Command::new(previous);
        start.args(["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"]);
        start.args(["--extra-admin-addr", "off", "--raft-addr", &self.raft[0]]);
        start.arg("--config-file").arg(self.home.path().join("danube.yml"));
        let run = start.arg("--data-dir").arg(self.nodes[0].data_dir()).output().expect("it runs");
        let stderr = String::from_utf8_lossy(&run.stderr);
        assert!(!run.status.success() && stderr.contains("level"), "{stderr}");
    }
}
