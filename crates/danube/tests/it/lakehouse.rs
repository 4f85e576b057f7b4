//! `lakehouse status`, and the supervision of a script that stands in for the exporter.
//! `interop/lakehouse` runs the real one.

use crate::harness::{DANUBE, Node, Run, SH, get};
use crate::observe::status_when;
use crate::puller::ctl;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::fs::Permissions;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use tempfile::TempDir;

const EXPORTER: &str = r#"#!/bin/sh
[ "$DANUBE_LAKEHOUSE_CONFIG" = good ] || { echo 'error: bad: no topics' >&2; exit 2; }
[ "$1" = --check ] && exit
[ "$DANUBE_LAKEHOUSE_STOP_ON_EOF" = 1 ] || exit 1
read -r line
echo 'now  WARN committed at the end' >&2
"#;

/// A directory with `danube`, and optionally the exporter.
struct Installation(TempDir);

impl Installation {
    fn new() -> Installation {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        std::fs::hard_link(DANUBE, folder.path().join("danube")).expect("one file system");
        Installation(folder)
    }

    fn with_exporter(self) -> Installation {
        // If this process wrote it, another test's fork could hold it open, and it could not be
        // run.
        let script = r#"printf %s "$0" > danube-lakehouse"#;
        let written = Command::new(SH).args(["-c", script, EXPORTER]).current_dir(&self.0).status();
        assert!(written.expect("sh runs").success());
        let exporter = self.0.path().join("danube-lakehouse");
        std::fs::set_permissions(exporter, Permissions::from_mode(0o755)).expect("it exists");
        self
    }

    fn up(&self, config: &str) -> Command {
        let mut command = Command::new(self.0.path().join("danube"));
        command.current_dir(&self.0).env_clear().env("DANUBE_LAKEHOUSE_CONFIG", config);
        command.args([
            "up",
            "--broker-addr=127.0.0.1:0",
            "--http-addr=127.0.0.1:0",
            "--extra-admin-addr=off",
        ]);
        command
    }

    fn has_data(&self) -> bool {
        self.0.path().join("danube-data").exists()
    }
}

#[test]
fn the_exporter_is_restarted_and_stopped_with_the_broker() {
    let installed = Installation::new().with_exporter();
    let script = r#"shift; export DANUBE_LAKEHOUSE_CONFIG=good; exec "$0/danube" "$@""#;
    let wrapper = [SH, "-c", script, installed.0.path().to_str().unwrap()];
    let mut node = Node::start_under(&wrapper, &[]);
    let running = |restarts: u64| {
        let mut status = status_when(&node, "lakehouse", |status| {
            let exporter = &status["exporters"][0];
            exporter["state"] == "running" && exporter["restarts"] == restarts
        });
        status["exporters"][0].take()
    };
    let pid = Pid::from_raw(running(0)["pid"].as_i64().unwrap() as i32).unwrap();
    kill_process(pid, Signal::KILL).unwrap();
    assert_eq!(running(1)["last_exit"], "signal: 9 (SIGKILL)");
    assert!(ctl(&node, "lakehouse status").contains("restarts: 1"));
    assert!(get(&format!("{}/lakehouse", node.addresses().http)).contains("SIGKILL"));
    assert!(node.terminate().success());
    assert!(node.stderr().contains("WARN danube_lakehouse: committed at the end"));
}

#[test]
fn a_missing_exporter_or_its_bad_configuration_stops_the_start() {
    let installed = Installation::new();
    let run = Run::from(installed.up("good").output().unwrap());
    assert!(run.code == 1 && run.stderr.contains("cargo build --release"), "{run:?}");
    let installed = installed.with_exporter();
    let run = Run::from(installed.up("bad").output().unwrap());
    assert!(run.code == 2 && run.stderr.contains("bad: no topics"), "{run:?}");
    assert!(!installed.has_data());
}

#[test]
fn the_role_lakehouse_runs_no_broker() {
    let installed = Installation::new().with_exporter();
    let mut up = installed.up("good");
    up.arg("--node-role=lakehouse").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = up.spawn().unwrap();
    let ready = BufReader::new(child.stdout.take().unwrap()).lines().next();
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let run = Run::from(child.wait_with_output().unwrap());
    assert!(run.code == 0 && run.stderr.contains("committed at the end"), "{run:?}");
    assert_eq!(ready.unwrap().unwrap(), "danube ready role=lakehouse");
    assert!(!installed.has_data());
}

#[test]
fn the_status_has_the_lag_of_the_exporters_subscriptions_only() {
    let node = Node::start();
    ctl(&node, "topics create /default/a --intent event_stream");
    for name in ["lakehouse", "lakehouse.b", "lakehouses"] {
        ctl(&node, &format!("topics create-subscription /default/a --subscription {name}"));
    }
    for _ in 0..3 {
        ctl(&node, "topics publish /default/a -m row");
    }
    ctl(&node, "topics seek /default/a --subscription lakehouse --to offset:2 --yes");
    let status = status_when(&node, "lakehouse", |status| status["lag"] == 4);
    let exports = json!([
        {"topic": "/default/a", "subscription": "lakehouse.b", "cursor": 0, "lag": 3},
        {"topic": "/default/a", "subscription": "lakehouse", "cursor": 2, "lag": 1},
    ]);
    assert_eq!((&status["exports"], &status["exporters"]), (&exports, &json!([])));
    let first = ctl(&node, "lakehouse status --limit 1");
    assert!(first.contains("committed: 4") && first.matches("/default/a").count() == 1, "{first}");
    assert!(get(&format!("{}/lakehouse", node.addresses().http)).contains("4 messages are"));
}
