//! Runs `danube doctor` on a data directory that is mounted read-only.

use crate::harness::{DANUBE, Node, Run, danube_ok};
use std::process::Command;

const MOUNT_AND_RUN: &str = r#"mount --bind "$1" "$1"; mount -o remount,bind,ro "$1"
exec "$0" doctor "$@""#;

fn doctor(node: &Node, flags: &[&str]) -> Run {
    Command::new("unshare")
        .args(["--user", "--map-root-user", "--mount", "sh", "-ec", MOUNT_AND_RUN, DANUBE])
        .arg(node.data_dir())
        .args(flags)
        .output()
        .expect("unshare of util-linux is installed")
        .into()
}

#[test]
fn doctor_inspects_a_read_only_directory() {
    let mut node = Node::start();
    let endpoint = node.addresses().admin.clone();
    let ctl = |line: &str| {
        danube_ok(&format!("ctl {line} --endpoint {endpoint}").split(' ').collect::<Vec<_>>())
    };
    ctl("topics create /default/jobs --intent task_queue");
    for payload in ["first-payload", "second-payload", "third-payload"] {
        ctl(&format!("topics publish /default/jobs -m {payload}"));
    }
    let run = doctor(&node, &[]);
    assert!(run.code == 1 && run.stderr.contains("in use by another process"), "{run:?}");

    node.kill();
    let run = doctor(&node, &[]);
    assert!(run.code == 0 && run.stdout.contains("0 to 3"), "{run:?}");
    let run = doctor(&node, &["--repair"]);
    assert!(run.code == 1 && run.stderr.contains("Read-only file system"), "{run:?}");

    let log = node.data_dir().join("wal");
    std::fs::remove_file(log.join("LOCK")).expect("removed");
    for entry in std::fs::read_dir(&log).expect("listed") {
        let path = entry.expect("an entry").path();
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        if let Some(at) = bytes.windows(13).position(|window| window == b"first-payload") {
            bytes[at] ^= 1;
            std::fs::write(path, bytes).expect("written");
        }
    }
    let run = doctor(&node, &[]);
    assert!(run.code == 1 && run.stderr.contains("damage was found"), "{run:?}");
}
