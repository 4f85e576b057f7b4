//! The moves and backups that an operator begins just before a disaster.

use crate::cluster::Cluster;
use crate::harness::{Node, Run, danube_ok};
use std::thread::JoinHandle;

/// Commands that are running. A disaster may make any of them fail.
#[derive(Default)]
pub(super) struct Operations {
    unload: Option<JoinHandle<Run>>,
    backup: Option<JoinHandle<Run>>,
}

impl Operations {
    pub(super) fn begin_move(&mut self, cluster: &Cluster, topic: &str) {
        self.unload = Some(begin(cluster, &format!("topics unload {topic}")));
    }

    pub(super) fn begin_backup(&mut self, cluster: &Cluster) {
        self.backup = Some(begin(cluster, &backup_command(cluster)));
    }

    /// Waits for the commands, and verifies a backup that has succeeded.
    pub(super) fn finish(self, cluster: &Cluster) {
        if let Some(unload) = self.unload {
            unload.join().expect("it does not panic");
        }
        if let Some(backup) = self.backup {
            let run = backup.join().expect("it does not panic");
            if run.code == 0 {
                verify_backup(cluster);
            } else {
                println!("  no backup: {}", run.stderr.trim());
            }
        }
    }
}

/// Takes a backup, which must succeed in the end, and verifies it.
pub(super) fn back_up(cluster: &Cluster) {
    cluster.until("a backup succeeds", |cluster| cluster.ctl(&backup_command(cluster)).code == 0);
    verify_backup(cluster);
}

/// Starts a standalone broker from the last backup.
pub(super) fn restore(cluster: &Cluster) -> Node {
    Node::start_with(&["--restore-from", &backup_url(cluster)])
}

fn begin(cluster: &Cluster, line: &str) -> JoinHandle<Run> {
    println!("  meanwhile: {line}");
    cluster.begin_ctl(line)
}

fn backup_url(cluster: &Cluster) -> String {
    let dir = cluster.home.path().join("backups");
    std::fs::create_dir_all(&dir).expect("created");
    format!("file://{}", dir.display())
}

fn backup_command(cluster: &Cluster) -> String {
    format!("cluster backup --to {}", backup_url(cluster))
}

fn verify_backup(cluster: &Cluster) {
    danube_ok(&["tier", "verify", &backup_url(cluster)]);
    println!("  the backup is verified");
}
