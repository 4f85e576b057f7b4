//! Tests file permissions: messages and secrets are private, and shared files stay readable.

use crate::harness::{Node, SH, danube_ok};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// Wrapper command that runs the broker with umask 022, regardless of the test's own umask.
const UMASK_022: [&str; 4] = [SH, "-c", "umask 022 && exec \"$@\"", "sh"];

fn mode(path: &Path) -> String {
    format!("{:o}", fs::metadata(path).expect("it exists").mode() & 0o777)
}

#[test]
fn new_and_existing_directories_become_private_and_shared_storage_does_not() {
    let home = tempfile::tempdir().expect("a directory");
    let wal = home.path().join("volume/wal");
    let shared = home.path().join("shared");
    let mut node = Node::start_under(&UMASK_022, &["--wal-dir", wal.to_str().expect("text")]);
    let data = node.data_dir().to_owned();
    let catalog = data.join("raft").join(danube_broker::CATALOG_FILE_NAME);
    let paths = [&data, &data.join("raft"), &wal, &catalog];
    assert_eq!(paths.map(|path| mode(path)), ["700", "700", "700", "600"]);
    assert_eq!(mode(&wal.join("started")), "600");
    assert_eq!(mode(&home.path().join("volume")), "755");

    // Simulate a data directory with wider permissions, which a restart must tighten.
    assert!(node.terminate().success());
    for (path, mode) in paths.into_iter().zip([0o755, 0o755, 0o755, 0o644]) {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("the test owns the file");
    }
    node.restart();
    assert_eq!(paths.map(|path| mode(path)), ["700", "700", "700", "600"]);

    fs::create_dir(&shared).expect("created");
    let ctl = |line: &str| {
        let line = format!("ctl --endpoint {} {line}", node.addresses().admin);
        danube_ok(&line.split(' ').collect::<Vec<_>>())
    };
    ctl(&format!("cluster storage shared-fs --root {}", shared.display()));
    ctl("topics create /default/ledger --intent audit_log --persistence tier");
    ctl("topics publish /default/ledger -m stored");
    assert_eq!(mode(&shared.join("log")), "755");
}

#[test]
fn other_users_can_reach_the_ca_certificate_and_nothing_else() {
    let node = Node::start_under(&UMASK_022, &["--auth-mode", "auto-tls"]);
    let modes = ["", "tls", "tls/ca.pem", "tls/bootstrap_admin.token", "raft", "wal"]
        .map(|name| mode(&node.data_dir().join(name)));
    assert_eq!(modes, ["711", "755", "644", "600", "700", "700"]);
}

#[test]
fn the_mcp_audit_log_is_created_private() {
    let node = Node::start();
    let home = tempfile::tempdir().expect("a directory");
    let log = home.path().join("audit.jsonl");
    let mut mcp = std::process::Command::new(UMASK_022[0]);
    mcp.args(&UMASK_022[1..]).args([crate::harness::DANUBE, "mcp", "--audit-log"]).arg(&log);
    mcp.args(["--endpoint", &node.addresses().admin]).output().expect("it exits when stdin closes");
    assert_eq!(mode(&log), "600");
}
