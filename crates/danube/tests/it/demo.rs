//! Tests that `danube demo` runs to completion unattended and removes its temporary files.

use crate::harness::{command, danube};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use tempfile::TempDir;

fn is_empty(dir: &TempDir) -> bool {
    std::fs::read_dir(dir.path()).expect("readable").next().is_none()
}

#[test]
fn the_demo_runs_to_completion() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let output = command().arg("demo").env("TMPDIR", dir.path()).output().expect("it runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    assert!(!stdout.contains('\u{1b}'), "no colours without a terminal");
    let mut rest = &*stdout;
    for expected in [
        "$ danube ctl topics create /default/thumbnails --intent task_queue",
        "fox.png           acknowledged, on disk",
        "worker-1  cat.png           killed",
        "worker-2  cat.png           done (2nd delivery)",
        "worker-2  dog.svg           failed: cannot read SVG (3rd delivery, after ",
        "\"x-failure-reason\": \"cannot read SVG\"",
        "would replay 1 dead letters",
        "worker-3  dog.svg           done",
        "drained: every message is finished",
        "Six jobs in, six jobs done, none lost and none done twice",
    ] {
        let (_, after) =
            rest.split_once(expected).unwrap_or_else(|| panic!("{expected:?} in {stdout}"));
        rest = after;
    }
    assert!(is_empty(&dir), "temporary files are removed");
}

#[test]
fn an_interrupted_demo_removes_its_files() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let mut demo = command();
    demo.arg("demo").env("TMPDIR", dir.path()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = demo.spawn().expect("it runs");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    lines.next().expect("a line").expect("readable");
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("positive");
    kill_process(pid, Signal::INT).expect("a child process of this test");
    // Drain stdout, so that the demo neither blocks nor fails on a closed pipe.
    lines.for_each(drop);
    let output = child.wait_with_output().expect("a child process of this test");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let outcome = (output.status.code(), &*stderr);
    assert_eq!(outcome, (Some(1), "error: the demo was stopped by SIGINT\n"));
    assert!(is_empty(&dir));
}

#[test]
fn an_unknown_flag_is_a_usage_error() {
    assert_eq!(danube(&["demo", "--slow"]).code, 2);
}
