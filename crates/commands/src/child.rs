//! Blocking waits for child processes, each with a timeout.

use rustix::process::{Pid, Signal, kill_process};
use std::io::{self, BufRead, BufReader};
use std::process::{ChildStdout, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// Runs `command` without input, and collects the streams that it has set to be piped. Kills the
/// process and fails with [`io::ErrorKind::TimedOut`] after `limit`.
pub fn run(command: &mut Command, limit: Duration) -> io::Result<Output> {
    let child = command.stdin(Stdio::null()).spawn()?;
    let pid = Pid::from_child(&child);
    within(limit, move || child.wait_with_output()).inspect_err(|_| {
        // The kill fails only if the process has just exited, so its error is ignored.
        let _ = kill_process(pid, Signal::KILL);
    })
}

/// Reads the first line that a child prints. After an error, the caller must kill the child.
pub fn first_line(stdout: ChildStdout, limit: Duration) -> io::Result<String> {
    within(limit, move || {
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        Ok(line)
    })
}

fn within<T: Send + 'static>(
    limit: Duration,
    wait: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (tx, rx) = mpsc::sync_channel(1);
    std::thread::Builder::new().spawn(move || {
        let _ = tx.send(wait());
    })?;
    rx.recv_timeout(limit).unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {limit:?}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn a_child_that_hangs_is_killed() {
        let (mut reader, writer) = io::pipe().expect("a pipe");
        // The shell stops itself with a built-in command, so the test needs nothing on the PATH.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "kill -STOP $$"]).stdout(writer);
        let ended = run(&mut command, Duration::from_millis(10));
        drop(command);
        assert_eq!(ended.expect_err("it hangs").kind(), io::ErrorKind::TimedOut);
        let closed = within(Duration::from_secs(90), move || reader.read_to_end(&mut Vec::new()));
        closed.expect("the pipe closes when the child ends");
    }
}
