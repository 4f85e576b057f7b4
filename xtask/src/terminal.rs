//! Executes the code blocks of a documentation page in simulated terminals.
//!
//! Each terminal is a process group, which is killed if the page fails.

use crate::tour::{Action, Block};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// Time limit for one documented command, long enough for a release build on a small machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(40 * 60);
/// How long to wait for an expected line of output.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for exiting after SIGTERM. A clustered broker may spend 35 s moving its topics.
const STOP_TIMEOUT: Duration = Duration::from_secs(50);
const SIGTERM: i32 = 15;
/// Capacity of the queue of unread output lines of one terminal.
const LINES_MAX: usize = 4096;

/// Runs the code blocks of one documentation page.
pub struct PageRunner<'g> {
    page: &'g str,
    folder: &'g Path,
    target: &'g Path,
    environment: Vec<(&'static str, String)>,
    terminals: BTreeMap<u8, Terminal>,
}

impl<'g> PageRunner<'g> {
    /// Creates a runner whose commands run in `folder`, with `target` as Cargo's target directory.
    pub fn new(
        page: &'g str,
        folder: &'g Path,
        target: &'g Path,
        environment: Vec<(&'static str, String)>,
    ) -> PageRunner<'g> {
        PageRunner { page, folder, target, environment, terminals: BTreeMap::new() }
    }

    /// Runs the blocks in order. An error names the page and line of the block that failed.
    pub fn run(mut self, blocks: &[Block]) -> Result<()> {
        let page = self.page;
        for block in blocks {
            let location = || format!("{page} line {}, terminal {}", block.line, block.terminal);
            match &block.action {
                Action::Run { script, until } => {
                    self.start(block.terminal, script, until.as_deref()).with_context(location)?;
                }
                Action::Expect(lines) => {
                    let terminal =
                        self.terminals.get_mut(&block.terminal).with_context(location)?;
                    terminal.expect(lines).with_context(location)?;
                }
            }
        }
        // Close in reverse order, so that the broker outlives its clients.
        while let Some((number, mut terminal)) = self.terminals.pop_last() {
            terminal.close().with_context(|| format!("closing terminal {number} of the tour"))?;
        }
        Ok(())
    }

    fn start(&mut self, number: u8, script: &str, until: Option<&str>) -> Result<()> {
        if let Some(mut previous) = self.terminals.remove(&number) {
            previous.finish(OUTPUT_TIMEOUT)?;
        }
        let mut terminal = Terminal::open(number, script, self)?;
        match until {
            Some(text) => terminal.wait_for(text, COMMAND_TIMEOUT)?,
            None => terminal.finish(COMMAND_TIMEOUT)?,
        }
        self.terminals.insert(number, terminal);
        Ok(())
    }
}

/// A shell script that runs in its own process group, and the output it has produced.
struct Terminal {
    child: Child,
    lines: Receiver<String>,
    output: Vec<String>,
    /// The number of output lines that earlier expectations have consumed.
    matched: usize,
    has_exited: bool,
}

impl Terminal {
    fn open(number: u8, script: &str, runner: &PageRunner<'_>) -> Result<Terminal> {
        eprintln!("[{number}] $ {}", script.replace('\n', &format!("\n[{number}] $ ")));
        let mut command = Command::new("sh");
        // Run with default settings, as a new user would.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("DANUBE_") {
                command.env_remove(name);
            }
        }
        let mut child = command
            .args(["-e", "-c", script])
            .current_dir(runner.folder)
            .env("CARGO_TARGET_DIR", runner.target)
            .envs(runner.environment.iter().map(|(name, value)| (name, value)))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .context("cannot start `sh`")?;
        let (sender, lines) = sync_channel(LINES_MAX);
        let stdout = child.stdout.take().context("stdout is not piped")?;
        let stderr = child.stderr.take().context("stderr is not piped")?;
        forward(number, stdout, sender.clone());
        forward(number, stderr, sender);
        Ok(Terminal { child, lines, output: Vec::new(), matched: 0, has_exited: false })
    }

    /// Waits for the next output line that contains `text`.
    fn wait_for(&mut self, text: &str, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        loop {
            let found = self.output[self.matched..].iter().position(|line| line.contains(text));
            if let Some(position) = found {
                self.matched += position + 1;
                return Ok(());
            }
            if !self.read_line(deadline)? {
                let rest = self.output[self.matched..].join("\n");
                bail!("the command exited without showing `{text}`; its output was:\n{rest}");
            }
        }
    }

    fn expect(&mut self, lines: &[String]) -> Result<()> {
        lines.iter().try_for_each(|line| self.wait_for(line, OUTPUT_TIMEOUT))
    }

    /// Waits for the script to exit and checks that it succeeded.
    fn finish(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        while self.read_line(deadline)? {}
        let status = self.child.wait()?;
        self.has_exited = true;
        if !status.success() {
            bail!("the command failed with {status}");
        }
        Ok(())
    }

    /// Sends SIGTERM and waits until every process has closed its output. The shell and cargo
    /// may die from the signal, which counts as success.
    fn close(&mut self) -> Result<()> {
        if self.has_exited {
            return Ok(());
        }
        if self.child.try_wait()?.is_none() {
            // Not SIGINT: processes that a script starts in the background ignore it.
            self.signal("TERM");
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.read_line(deadline).context("the command did not exit after SIGTERM")? {}
        let status = self.child.wait()?;
        self.has_exited = true;
        if !status.success() && status.signal() != Some(SIGTERM) {
            bail!("the command failed after SIGTERM with {status}");
        }
        Ok(())
    }

    /// Reads one line of output. Returns `false` at the end of the output.
    fn read_line(&mut self, deadline: Instant) -> Result<bool> {
        match self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => self.output.push(line),
            Err(RecvTimeoutError::Disconnected) => return Ok(false),
            Err(RecvTimeoutError::Timeout) => bail!("timed out waiting for the command"),
        }
        Ok(true)
    }

    fn signal(&self, name: &str) {
        // The process group has the ID of its leader. `kill` fails if the group has already exited.
        let group = format!("-{}", self.child.id());
        let _ = Command::new("kill").args(["-s", name, "--", &group]).status();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if !self.has_exited {
            self.signal("KILL");
            let _ = self.child.wait();
        }
    }
}

/// Spawns a thread that logs each line with the terminal's number and sends it to `to`.
fn forward(number: u8, from: impl Read + Send + 'static, to: SyncSender<String>) {
    std::thread::spawn(move || {
        for line in BufReader::new(from).lines().map_while(std::result::Result::ok) {
            eprintln!("[{number}] {line}");
            if to.send(line).is_err() {
                break;
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(readme: &str) -> Result<()> {
        let folder = tempfile::tempdir()?;
        PageRunner::new("README.md", folder.path(), folder.path(), Vec::new())
            .run(&crate::tour::parse_readme(readme)?)
    }

    #[test]
    fn a_page_with_a_server_a_receiver_and_a_sender_runs() {
        // Terminal 1 blocks until it is terminated. Terminal 2 blocks until terminal 3 writes.
        let readme = "```sh tour terminal=1 until=\"ready\"\n\
            trap 'exit 0' TERM; mkfifo never; echo ready; cat never\n```\n\
            ```sh tour terminal=2 until=\"waiting\"\nmkfifo mail; echo waiting; cat mail\n```\n\
            ```sh tour terminal=3\necho one >mail\n```\n\
            ```text tour terminal=2\none\n```\n";
        run(readme).expect("each terminal does what the tour says");
    }

    #[test]
    fn a_failing_command_and_a_missing_line_are_reported_with_their_location() {
        let failing = run("```sh tour terminal=1\nfalse\n```\n").expect_err("it fails");
        assert!(format!("{failing:#}").contains("line 1, terminal 1"), "{failing:#}");
        let missing = "```sh tour terminal=1\necho a\n```\n```text tour terminal=1\nb\n```\n";
        let missing = format!("{:#}", run(missing).expect_err("b is never shown"));
        assert!(missing.contains("without showing `b`"), "{missing}");
    }
}
