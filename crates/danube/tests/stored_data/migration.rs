//! Tests the migration of a data directory from release 7d52b48 when something goes wrong: the
//! broker is killed, or files are missing.
//!
//! `crates/store/tests/it/migration.rs` tests a crash at each step of the migration.

use crate::archive::Archive;
use crate::harness::{command, danube};
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

fn start_arguments(data_dir: &str) -> [&str; 7] {
    ["start", "--data-dir", data_dir, "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"]
}

/// Tries to start a broker on the archive, asserts that startup fails, and returns its error
/// output.
fn refused(archive: &Archive) -> String {
    let run = danube(&start_arguments(&archive.path("data")));
    assert_eq!((run.code, run.stdout.as_str()), (1, ""), "{run:?}");
    run.stderr
}

#[test]
fn the_migration_logs_its_progress_and_survives_being_killed() {
    let archive = Archive::unpack("7d52b48", "standalone");
    let mut start = command();
    start.args(start_arguments(&archive.path("data"))).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut broker = start.spawn().expect("the binary is built");
    let log = BufReader::new(broker.stderr.take().expect("piped")).lines().map_while(Result::ok);
    let mut progress = log.filter(|line| line.contains("migrating the log from format 3"));
    let second_report = progress.nth(1);
    broker.kill().expect("the child process exists");
    broker.wait().expect("the child process exists");
    assert!(second_report.is_some());
    archive.assert_unchanged(&archive.start("data", &[]), &[]);
}

#[test]
fn a_log_volume_that_is_not_mounted_is_refused() {
    let archive = Archive::unpack("7d52b48", "standalone");
    fs::rename(archive.path("data/wal"), archive.path("elsewhere")).expect("moved");
    assert!(refused(&archive).contains("the log is missing"));
    let node = archive.start("data", &["--wal-dir", &archive.path("elsewhere")]);
    archive.assert_unchanged(&node, &[]);
}

#[test]
fn a_missing_catalog_is_refused_and_the_messages_stay() {
    let archive = Archive::unpack("7d52b48", "standalone");
    fs::rename(archive.path("data/raft"), archive.path("elsewhere")).expect("moved");
    assert!(refused(&archive).contains("the catalog is older than the log"));
    fs::remove_dir_all(archive.path("data/raft")).expect("the refused start made an empty catalog");
    fs::rename(archive.path("elsewhere"), archive.path("data/raft")).expect("moved");
    archive.assert_unchanged(&archive.start("data", &[]), &[]);
}

#[test]
fn a_failed_migration_leaves_the_catalog_unchanged() {
    let archive = Archive::unpack("7d52b48", "standalone");
    let path = archive.path(&format!("data/raft/{}", danube_broker::CATALOG_FILE_NAME));
    let catalog = || fs::read(&path).expect("the catalog");
    let before = catalog();
    fs::rename(archive.path("data/wal/segments"), archive.path("elsewhere")).expect("moved");
    assert!(refused(&archive).contains("the file is missing"));
    assert!(catalog() == before);
    fs::rename(archive.path("elsewhere"), archive.path("data/wal/segments")).expect("moved");
    archive.assert_unchanged(&archive.start("data", &[]), &[]);
}
