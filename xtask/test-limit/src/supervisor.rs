//! Runs the tests in a child process, and kills it once no test has ended for too long.

use crate::LIMIT_VARIABLE;
use crate::progress::Progress;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, IsTerminal, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

/// Holds the process id of the supervisor, in the process that runs the tests.
const SUPERVISOR_VARIABLE: &str = "TEST_LIMIT_SUPERVISOR";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long to wait for the end of the output after the tests have exited. A process that a test
/// has left behind may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// In the process that runs the tests, arranges that it is killed when its supervisor is.
#[cfg(target_os = "linux")]
pub(crate) fn end_with_supervisor() {
    let parent = std::os::unix::process::parent_id().to_string();
    if std::env::var(SUPERVISOR_VARIABLE).is_ok_and(|supervisor| supervisor == parent) {
        // Without it, the tests run all the same.
        let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn end_with_supervisor() {}

/// Runs the tests of this binary with its arguments, and returns their exit code.
pub(crate) fn run_tests(limit: Duration) -> Result<i32, String> {
    let mut child = start().map_err(|error| format!("failed to start the tests: {error}"))?;
    let outcome = watch(&mut child, limit);
    if outcome.is_err() && matches!(child.try_wait(), Ok(None)) {
        kill_tree(Pid::from_child(&child));
        // The error that led here is the one to report.
        let _ = child.wait();
    }
    outcome
}

fn start() -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    let chooses_color = std::env::args_os().any(|word| word.to_string_lossy().contains("--color"));
    if io::stdout().is_terminal() && !chooses_color {
        command.arg("--color=always");
    }
    command
        .args(std::env::args_os().skip(1))
        .env(LIMIT_VARIABLE, "0")
        .env(SUPERVISOR_VARIABLE, std::process::id().to_string())
        .stdout(Stdio::piped())
        .spawn()
}

/// Returns whether the harness prints a line with the name of each test.
fn prints_names() -> bool {
    !std::env::args_os().any(|word| {
        let word = word.to_string_lossy();
        ["-q", "--quiet", "terse", "--format=terse"].contains(&&*word)
    })
}

fn watch(child: &mut Child, limit: Duration) -> Result<i32, String> {
    let output = read_in_background(child.stdout.take().expect("the output is piped"));
    let prints_names = prints_names();
    let mut progress = Progress::new(!prints_names);
    let mut waited = Duration::ZERO;
    loop {
        let has_exited = matches!(child.try_wait(), Ok(Some(_)));
        if waited >= limit && !has_exited {
            return Err(describe_hang(&progress, limit, prints_names));
        }
        let began = Instant::now();
        let received = output.recv_timeout(if has_exited { DRAIN_TIMEOUT } else { POLL_INTERVAL });
        // Time during which the run was suspended does not count.
        waited += began.elapsed().min(POLL_INTERVAL);
        match received {
            Ok(piece) => {
                if progress.read(&piece) {
                    waited = Duration::ZERO;
                }
                let passed_on = io::stdout().write_all(&piece).and_then(|()| io::stdout().flush());
                passed_on.map_err(|error| format!("failed to print the tests' output: {error}"))?;
                if has_exited && waited >= limit {
                    return exit_code(child);
                }
            }
            Err(RecvTimeoutError::Timeout) if !has_exited => {}
            Err(_) => return exit_code(child),
        }
    }
}

fn describe_hang(progress: &Progress, limit: Duration, prints_names: bool) -> String {
    let names = progress.unfinished().join(", ");
    let names = match (names.is_empty(), prints_names) {
        (false, true) => names,
        (true, true) => "unknown; repeat the run with --test-threads 1".to_owned(),
        (false, false) => format!("some of {names}"),
        (true, false) => "unknown; repeat the run without --quiet".to_owned(),
    };
    format!(
        "no test has ended for {} s, the limit that {LIMIT_VARIABLE} sets; hanging tests: {names}",
        limit.as_secs_f64()
    )
}

fn read_in_background(mut pipe: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = sync_channel(16);
    std::thread::spawn(move || {
        let mut buffer = [0; 8192];
        while let Ok(length @ 1..) = pipe.read(&mut buffer) {
            if sender.send(buffer[..length].to_vec()).is_err() {
                return;
            }
        }
    });
    receiver
}

fn exit_code(child: &mut Child) -> Result<i32, String> {
    let status = child.wait().map_err(|error| format!("failed to wait for the tests: {error}"))?;
    status.code().ok_or_else(|| format!("the tests were ended by {status}"))
}

/// Kills a process and the brokers that its tests have started.
fn kill_tree(process: Pid) {
    let children = children_of(process);
    // An error means that the process has ended already.
    let _ = kill_process(process, Signal::KILL);
    children.into_iter().for_each(kill_tree);
}

#[cfg(target_os = "linux")]
fn children_of(process: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
    let mut children = Vec::new();
    for thread in threads.into_iter().flatten().flatten() {
        let list = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(list.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)));
    }
    children
}

/// Other systems have no such list, so the brokers of a hanging test keep running there.
#[cfg(not(target_os = "linux"))]
fn children_of(_process: Pid) -> Vec<Pid> {
    Vec::new()
}
