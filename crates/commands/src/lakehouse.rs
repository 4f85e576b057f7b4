//! Runs `danube-lakehouse` as a child process, and restarts it when it exits.
//!
//! The child commits and exits when its stdin closes, so it also ends if this process is killed.

mod log;

use crate::config::secret_variables;
use crate::failure::Failure;
use crate::signals;
use danube_wire::proto::control::ExporterProcess;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::signal::unix::Signal;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const PROGRAM: &str = "danube-lakehouse";
/// The exporter's exit code for a bad configuration.
const BAD_CONFIGURATION: i32 = 2;
/// The pause before a restart doubles, and is reset by a run that outlasts the longest pause.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// How long a stopping exporter may take before it is killed. The exporter itself abandons its
/// final commit after 20 seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);
/// How long to wait for a killed child, which a hung file system can keep from exiting.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the exporter may take to check its configuration.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the last log lines of a child that has exited.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// An exporter that is installed and accepts its configuration.
pub struct Exporter {
    command: Command,
    exits: Signal,
    status: watch::Sender<ExporterProcess>,
}

pub struct RunningExporter {
    stop: CancellationToken,
    supervisor: JoinHandle<Result<(), String>>,
}

impl Exporter {
    /// Finds the program, and blocks while it checks `config`.
    pub fn prepare(config: &Path) -> Result<Exporter, Failure> {
        let program = program()?;
        let exits = signals::child_exits()?;
        check(&program, config)?;
        let mut command = command(&program, config);
        command.env("DANUBE_LAKEHOUSE_STOP_ON_EOF", "1").stdin(Stdio::piped());
        let status = ExporterProcess { state: "starting".into(), ..ExporterProcess::default() };
        Ok(Exporter { command, exits, status: watch::Sender::new(status) })
    }

    pub fn watch(&self) -> watch::Receiver<ExporterProcess> {
        self.status.subscribe()
    }

    pub fn start(self) -> RunningExporter {
        let stop = CancellationToken::new();
        RunningExporter { supervisor: tokio::spawn(self.supervise(stop.clone())), stop }
    }

    /// Runs until `stop`. Fails with the last child's exit status unless that is a success.
    async fn supervise(mut self, stop: CancellationToken) -> Result<(), String> {
        let mut pause = FIRST_PAUSE;
        loop {
            let started = Instant::now();
            let (is_clean, exit) = match self.run_once(&stop).await {
                Ok(status) => (status.success(), status.to_string()),
                Err(error) => (false, error.to_string()),
            };
            if started.elapsed() > LONGEST_PAUSE {
                pause = FIRST_PAUSE;
            }
            if !stop.is_cancelled() {
                tracing::warn!(exit, ?pause, "{PROGRAM} has ended; restarting it");
                self.status.send_modify(|status| status.last_exit = Some(exit.clone()));
                self.set_state("restarting", None);
            }
            if stop.run_until_cancelled(sleep(pause)).await.is_none() {
                return if is_clean { Ok(()) } else { Err(exit) };
            }
            pause = LONGEST_PAUSE.min(2 * pause);
            self.status.send_modify(|status| status.restarts += 1);
        }
    }

    async fn run_once(&mut self, stop: &CancellationToken) -> io::Result<ExitStatus> {
        let mut child = self.command.spawn()?;
        let relayed = log::relay(child.stderr.take().expect("stderr is a pipe"));
        tracing::info!(pid = child.id(), "started {PROGRAM}");
        self.set_state("running", Some(child.id()));
        if stop.run_until_cancelled(self.wait(&mut child)).await.is_none() {
            self.set_state("stopping", Some(child.id()));
            drop(child.stdin.take());
            if timeout(STOP_TIMEOUT, self.wait(&mut child)).await.is_err() {
                child.kill()?;
            }
        }
        let _ = timeout(LOG_TIMEOUT, relayed).await;
        timeout(KILL_TIMEOUT, self.wait(&mut child)).await?
    }

    async fn wait(&mut self, child: &mut Child) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            self.exits.recv().await;
        }
    }

    fn set_state(&self, state: &str, pid: Option<u32>) {
        self.status.send_modify(|status| (status.state, status.pid) = (state.to_owned(), pid));
    }
}

impl RunningExporter {
    /// Asks the exporter at once to commit and exit. The future waits for that.
    pub fn stop(self) -> impl Future<Output = Result<(), Failure>> {
        self.stop.cancel();
        async move {
            let ended = self.supervisor.await.unwrap_or_else(|panic| Err(panic.to_string()));
            ended.map_err(|exit| {
                Failure::refused(format!(
                    "{PROGRAM} did not stop cleanly ({exit}); the next start continues the export"
                ))
            })
        }
    }
}

fn program() -> Result<PathBuf, Failure> {
    let own = std::env::current_exe()
        .map_err(|error| Failure::refused(format!("cannot locate {PROGRAM}: {error}")))?;
    Ok(own.with_file_name(PROGRAM))
}

fn command(program: &Path, config: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("DANUBE_LAKEHOUSE_CONFIG", config).stdout(Stdio::null()).stderr(Stdio::piped());
    for name in secret_variables() {
        command.env_remove(name);
    }
    command
}

fn check(program: &Path, config: &Path) -> Result<(), Failure> {
    let checked = crate::child::run(command(program, config).arg("--check"), CHECK_TIMEOUT);
    let checked = checked.map_err(|error| {
        if error.kind() == io::ErrorKind::TimedOut {
            return Failure::refused(format!("{PROGRAM} --check {error}"))
                .help(format!("check that {} can be read", config.display()));
        }
        Failure::refused(format!(
            "cannot run the lakehouse exporter {}: {error}",
            program.display()
        ))
        .help(
            "build it with `cargo build --release --manifest-path lakehouse/Cargo.toml \
             --target-dir target` and keep it beside `danube`, or start with --node-role broker",
        )
    })?;
    let stderr = String::from_utf8_lossy(&checked.stderr);
    let why = stderr.trim().trim_start_matches("error: ");
    match checked.status.code() {
        Some(0) => Ok(()),
        Some(BAD_CONFIGURATION) => Err(Failure::usage(format!("lakehouse configuration {why}"))),
        _ => Err(Failure::refused(format!("{PROGRAM} --check failed ({}): {why}", checked.status))),
    }
}
