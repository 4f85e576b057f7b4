//! A consumer in a child process, so that a test can kill or freeze it.
//!
//! The child is this test binary, running only [`child_main`]. It acks every message whose payload
//! does not start with [`HELD`].

use crate::broker::Broker;
use crate::clients::*;
use danube_client::{DanubeClient, SubType};
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

/// Environment variable that passes the broker URL and consumer settings to the child process.
const SETTINGS_VAR: &str = "DANUBE_CHILD_CONSUMER";
/// Payload prefix of the messages that the child process does not ack.
pub const HELD: &str = "held";

pub struct ChildConsumer {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl ChildConsumer {
    /// Spawns a Shared or KeyShared consumer and waits until it is receiving.
    pub async fn open(
        broker: &Broker,
        topic: &str,
        sub: &str,
        kind: &str,
        name: &str,
    ) -> ChildConsumer {
        let binary = std::env::current_exe().expect("the path of the test binary");
        let mut child = Command::new(binary)
            .args([
                "--exact",
                "cases::child_consumer::child_main",
                "--nocapture",
                "--test-threads=1",
            ])
            .env(SETTINGS_VAR, format!("{} {topic} {sub} {kind} {name}", broker.url()))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("the test binary can be spawned");
        let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let mut child_consumer = ChildConsumer { child, lines };
        assert_eq!(child_consumer.read_report().await, "ready");
        child_consumer
    }

    /// Returns the payload of the next message that the child process received.
    pub async fn next(&mut self) -> String {
        self.read_report().await
    }

    async fn read_report(&mut self) -> String {
        loop {
            let line = within("a line from the child process", self.lines.next_line()).await;
            let line = line.expect("a pipe can be read").expect("the child process is running");
            if let Some(report) = line.strip_prefix("consumer: ") {
                return report.to_owned();
            }
        }
    }

    /// Sends SIGKILL and waits for the child process to exit.
    pub async fn kill(mut self) {
        self.child.kill().await.expect("the child process can be reaped");
    }

    /// Sends SIGSTOP. The connection stays open, but the consumer stops responding.
    pub async fn freeze(&self) {
        let pid = self.child.id().expect("the process runs").to_string();
        let status = Command::new("kill").args(["-STOP", &pid]).status().await;
        assert!(status.expect("`kill` is on every Unix").success());
    }
}

/// Runs the consumer in the child process. Does nothing when run as an ordinary test.
#[tokio::test]
async fn child_main() {
    let Ok(settings) = std::env::var(SETTINGS_VAR) else { return };
    let [url, topic, sub, kind, name] = settings.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{SETTINGS_VAR} must have five fields, got: {settings}");
    };
    let client = DanubeClient::builder().service_url(url).build().await;
    let client = client.expect("a well-formed address");
    let kind = if kind == "shared" { SubType::Shared } else { SubType::KeyShared };
    let mut inbox = ConsumerSpec::new(topic, sub, kind, name).open(&client).await;
    // Start a new line, because the test runner has printed the test's name without one.
    println!("\nconsumer: ready");
    while let Some(message) = inbox.next_or_end().await {
        let payload = text(&message);
        println!("consumer: {payload}");
        if !payload.starts_with(HELD) {
            inbox.ack(&message).await;
        }
    }
}
