//! Runs the binary with no inherited environment variables, in a temporary directory.

use crate::harness::DANUBE;
use std::process::{Command, Stdio};
use tempfile::TempDir;

pub struct Program {
    home: TempDir,
}

/// The exit code and output of a process that has exited.
pub struct Finished {
    /// The exit code, or `None` if a signal killed the process.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Program {
    pub fn new() -> Program {
        Program { home: tempfile::tempdir().expect("a temporary directory") }
    }

    /// Writes a file into the working directory.
    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.home.path().join(name), text).expect("the directory is writable");
    }

    pub fn command(&self, arguments: impl IntoIterator<Item: AsRef<std::ffi::OsStr>>) -> Command {
        let home = self.home.path();
        let mut command = Command::new(DANUBE);
        command.args(arguments).env_clear().env("HOME", home).current_dir(home);
        command.stdin(Stdio::null());
        command
    }
}

/// Runs a command, waits for it to exit, and returns its exit code and output.
pub fn finish(command: &mut Command) -> Finished {
    let output = command.output().expect("the binary can be run");
    Finished {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Returns the text between the first `start` and the `end` that follows it.
pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
