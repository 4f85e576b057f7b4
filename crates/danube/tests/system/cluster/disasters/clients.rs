//! Real Python and TypeScript clients, which stay connected through all disasters of a cluster.
//! `interop/workers/progress.py` runs and checks them.

use crate::cluster::Cluster;
use crate::harness::{DANUBE, repository};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

/// The topics that `progress.py` uses, each with its intent.
pub(super) const CLIENT_TOPICS: [(&str, &str); 4] = [
    ("/default/progress-python", "task_queue"),
    ("/default/progress-python-events", "event_stream"),
    ("/default/progress-typescript", "task_queue"),
    ("/default/progress-typescript-events", "event_stream"),
];

pub(in crate::cluster) struct Clients {
    checker: Child,
    reports: BufReader<ChildStdout>,
}

impl Clients {
    /// Starts clients that are given only the address of the first broker.
    pub(super) fn start(cluster: &Cluster) -> Clients {
        Clients::start_with(cluster, checker_command(&repository()), "")
    }

    /// Starts the clients of the release whose source and built TypeScript package are in `source`.
    pub(in crate::cluster) fn start_released(cluster: &Cluster, source: &Path) -> Clients {
        let mut command = checker_command(source);
        command.env("TYPESCRIPT_PACKAGE", source.join("typescript"));
        // The default level of that release can lose an event in a failover.
        Clients::start_with(cluster, command, "--persistence tier")
    }

    fn start_with(cluster: &Cluster, mut command: Command, topic_flags: &str) -> Clients {
        for (topic, intent) in CLIENT_TOPICS {
            cluster.ok(&format!("topics create {topic} --intent {intent} {topic_flags}"));
        }
        let addresses = cluster.nodes[0].addresses();
        let mut checker = command
            .args([&addresses.broker, &addresses.http])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("Python starts");
        let reports = BufReader::new(checker.stdout.take().expect("piped"));
        let mut clients = Clients { checker, reports };
        clients.await_progress();
        clients
    }

    /// Waits until each client has sent, handled and received something that is newer than this
    /// call. Fails if one of their calls has failed.
    pub(in crate::cluster) fn await_progress(&mut self) {
        // If the checker has ended, the read below says so.
        let _ = writeln!(self.checker.stdin.as_mut().expect("piped"));
        let mut report = String::new();
        self.reports.read_line(&mut report).expect("a pipe can be read");
        assert!(!report.is_empty(), "a client did not go on; the checker's stderr says why");
        println!("  seconds until the clients went on: {}", report.trim_end());
    }
}

/// Returns the command for `progress.py` and the Python package of the source tree `source`.
fn checker_command(source: &Path) -> Command {
    let python = std::env::var_os("WORKERS_PYTHON")
        .expect("this test needs both packages; run `cargo xtask verify system --test disasters`");
    let paths = ["python/src", "interop/common"].map(|path| source.join(path));
    let mut command = Command::new(python);
    command
        .args(["-B", "-m", "progress"])
        .current_dir(source.join("interop/workers"))
        .env("PYTHONPATH", std::env::join_paths(paths).expect("plain paths"))
        .env("DANUBE_BIN", DANUBE);
    command
}

impl Drop for Clients {
    fn drop(&mut self) {
        // Waiting closes the checker's input, at which it stops its clients.
        let _ = self.checker.wait();
    }
}
