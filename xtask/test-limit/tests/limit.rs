//! Runs this test binary again, with one test that behaves as the variable `BEHAVIOUR` says.

use std::io::Write;
use std::process::{Command, Output};
use std::time::Duration;
use test_limit as _;

const SUBJECT: &str = "a_failure_keeps_its_exit_code_and_output";

fn run_subject(behaviour: &str, limit: &str) -> Output {
    let mut tests = Command::new(std::env::current_exe().expect("a path"));
    tests.args(["--exact", SUBJECT, "--test-threads", "1"]);
    tests.env("BEHAVIOUR", behaviour).env("DANUBE_TEST_LIMIT_S", limit).env_remove("NEXTEST");
    tests.output().expect("the tests start")
}

#[test]
fn a_failure_keeps_its_exit_code_and_output() {
    match std::env::var("BEHAVIOUR").as_deref() {
        Ok("fail") => panic!("on purpose"),
        Ok("hang") => loop {
            // The harness does not capture this, and it must not count as progress.
            std::io::stdout().write_all(b"still here\n").expect("written");
            std::thread::park_timeout(Duration::from_millis(100));
        },
        // The child inherits the pipes, so the outermost test ends only if the child is killed too.
        Ok("hang in a child") => {
            let mut child = Command::new(std::env::current_exe().expect("a path"));
            child.args(["--exact", SUBJECT, "--test-threads", "1"]).env("BEHAVIOUR", "hang");
            child.status().expect("the child starts");
        }
        _ => {
            let output = run_subject("fail", "600");
            assert_eq!(output.status.code(), Some(101));
            assert!(String::from_utf8_lossy(&output.stdout).contains("on purpose"), "{output:?}");
        }
    }
}

#[test]
#[cfg(not(target_env = "musl"))]
fn a_hanging_test_fails_with_its_name() {
    let behaviour = if cfg!(target_os = "linux") { "hang in a child" } else { "hang" };
    let output = run_subject(behaviour, "10");
    assert_eq!(output.status.code(), Some(101));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains(&format!("hanging tests: {SUBJECT}\n")), "{output:?}");
}

#[test]
#[cfg(not(target_env = "musl"))]
fn a_limit_that_is_not_a_number_is_refused() {
    let output = run_subject("fail", "ten");
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("a number of seconds"), "{output:?}");
}
