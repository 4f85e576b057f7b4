//! A broker of the observed binary, on free loopback ports.

use super::program::Program;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// Every address is given, so that no version listens on a default port.
const ADDRESSES: [&str; 3] =
    ["--broker-addr=127.0.0.1:0", "--admin-addr=127.0.0.1:0", "--http-addr=127.0.0.1:0"];

pub struct Broker {
    child: Child,
    /// Empty if the binary refused to start.
    pub ready_line: String,
}

impl Broker {
    /// Starts a broker and waits for its ready line.
    pub fn start(program: &Program, flags: &[&str]) -> Broker {
        let mut command = program.command([&["start"], &ADDRESSES[..], flags].concat());
        let spawned = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut child = spawned.expect("the binary can be run");
        let mut ready_line = String::new();
        let stdout = child.stdout.as_mut().expect("piped");
        BufReader::new(stdout).read_line(&mut ready_line).expect("a pipe can be read");
        Broker { child, ready_line }
    }

    /// Returns `host:port` of a field of the ready line: `broker`, `admin` or `http`.
    pub fn address(&self, name: &str) -> &str {
        let mut fields = self.ready_line.split_whitespace().filter_map(|it| it.split_once('='));
        let (_, url) = fields.find(|(key, _)| *key == name).expect("the broker has started");
        url.rsplit('/').next().unwrap_or(url)
    }

    /// Returns a command that talks to this broker.
    pub fn client<'a>(
        &self,
        program: &Program,
        arguments: impl IntoIterator<Item = &'a str>,
    ) -> Command {
        let mut command = program.command(arguments);
        command.env("DANUBE_SERVICE_ADDR", format!("http://{}", self.address("broker")));
        command.env("DANUBE_ADMIN_ENDPOINT", format!("http://{}", self.address("admin")));
        command.env("DANUBE_HTTP_ADDR", self.address("http"));
        command
    }

    /// Sends SIGTERM and returns the exit code.
    pub fn stop(mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.child), Signal::TERM).expect("our own child");
        self.child.wait().expect("our own child").code()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Both fail only if it has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
