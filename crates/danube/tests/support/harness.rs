//! Runs a broker as a child process, and runs other `danube` commands to completion.
//!
//! [`Node`] runs `danube start` on free ports of a unique loopback address and reads the ports from
//! the ready line. It can be stopped, killed and restarted with the same ports and data directory.
//! Dropping a node kills its process.

// Several test binaries include this file, and each uses only part of it.
#![allow(dead_code)]

use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use tempfile::TempDir;

/// The binary under test.
pub const DANUBE: &str = env!("CARGO_BIN_EXE_danube");
/// The shell and `env` have absolute paths, because the PATH may have only Rust and a C compiler.
pub const SH: &str = "/bin/sh";
pub const ENV: &str = "/usr/bin/env";
/// How long a test waits for a broker's ready line, so that a stuck start fails only that test.
const START_TIMEOUT: std::time::Duration = std::time::Duration::from_mins(5);

/// The URLs that a broker prints in its ready line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addresses {
    /// Where clients connect, such as `http://127.1.2.3:34567`.
    pub broker: String,
    /// Where `danube ctl` connects. Equals `broker` unless `--admin-addr` is set.
    pub admin: String,
    /// Base URL of `/healthz`, `/readyz` and `/metrics`.
    pub http: String,
    /// The MQTT listener, if there is one.
    pub mqtt: Option<String>,
}

impl Addresses {
    /// Parses the `danube ready` line that a broker prints on stdout.
    fn parse(line: &str) -> Option<Addresses> {
        let fields = line.strip_prefix("danube ready ")?;
        let field = |key: &str| {
            fields.split(' ').find_map(|field| field.strip_prefix(key)).map(str::to_owned)
        };
        Some(Addresses {
            broker: field("broker=")?,
            admin: field("admin=")?,
            http: field("http=")?,
            mqtt: field("mqtt="),
        })
    }
}

/// A running broker, or one that was stopped and may be started again.
pub struct Node {
    data_dir: PathBuf,
    flags: Vec<String>,
    /// Command and arguments that the broker is run through, such as `env` or `sh`; may be empty.
    wrapper: Vec<String>,
    addresses: Addresses,
    running: Option<Running>,
    stderr: Arc<Mutex<String>>,
    // Declared last, so that the process is killed before its directory is deleted.
    _home: Option<TempDir>,
}

struct Running {
    child: Child,
    readers: Vec<JoinHandle<()>>,
}

impl Node {
    /// Starts a broker with a fresh data directory and waits until it serves.
    pub fn start() -> Node {
        Node::start_with(&[])
    }

    /// Starts a broker with a fresh data directory and extra flags for `danube start`.
    pub fn start_with(flags: &[&str]) -> Node {
        Node::start_under(&[], flags)
    }

    /// Starts a broker with a fresh data directory through `wrapper`, which must `exec` the broker.
    pub fn start_under(wrapper: &[&str], flags: &[&str]) -> Node {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = home.path().join("data");
        Node::start_at(data_dir, Some(home), None, wrapper, flags)
    }

    /// Starts a broker through the command `wrapper`, with a data directory that the caller owns.
    pub fn start_in(data_dir: &Path, wrapper: &[&str], flags: &[&str]) -> Node {
        Node::start_at(data_dir.to_path_buf(), None, None, wrapper, flags)
    }

    /// Like [`Node::start_in`], with a fixed `host:port` for clients.
    pub fn start_on(broker_addr: &str, data_dir: &Path, wrapper: &[&str], flags: &[&str]) -> Node {
        Node::start_at(data_dir.to_path_buf(), None, Some(broker_addr), wrapper, flags)
    }

    fn start_at(
        data_dir: PathBuf,
        home: Option<TempDir>,
        broker_addr: Option<&str>,
        wrapper: &[&str],
        flags: &[&str],
    ) -> Node {
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        let host = unique_loopback_address();
        let free = format!("{host}:0");
        let listen = [broker_addr.unwrap_or(&free).to_owned(), free];
        let stderr = Arc::default();
        let wrapper: Vec<String> = wrapper.iter().map(|word| (*word).to_owned()).collect();
        let (running, addresses) = spawn(&wrapper, &data_dir, &listen, &flags, &stderr);
        Node { data_dir, flags, wrapper, addresses, running: Some(running), stderr, _home: home }
    }

    /// Returns the broker's addresses, which stay the same across restarts.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the process id. Panics if the broker is stopped.
    pub fn pid(&self) -> u32 {
        self.running.as_ref().expect("the node is running").child.id()
    }

    /// Returns everything that the broker has written to stderr, across restarts.
    pub fn stderr(&self) -> String {
        self.stderr.lock().expect("a reader never panics").clone()
    }

    /// Returns a function that reads [`stderr`](Node::stderr), also during a restart.
    #[cfg(target_os = "linux")]
    pub fn stderr_reader(&self) -> impl Fn() -> String + use<> {
        let stderr = Arc::clone(&self.stderr);
        move || stderr.lock().expect("a reader never panics").clone()
    }

    /// Replaces the broker's fault points, each given as `POINT=ACTIONS`. They outlast a restart.
    pub fn set_fault_points(&self, points: &[&str]) {
        let file = fault_points_file(&self.data_dir);
        let draft = file.with_extension("draft");
        std::fs::write(&draft, points.join("\n")).expect("the fault points are written");
        std::fs::rename(draft, file).expect("the fault points are replaced");
    }

    /// Returns how often the broker has reached `point` while it was set.
    pub fn times_reached(&self, point: &str) -> usize {
        self.stderr().matches(&format!("reached fault point `{point}`")).count()
    }

    /// Sends a signal and does not wait.
    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw);
        kill_process(pid.expect("a process id is positive"), signal)
            .expect("a child process of this test");
    }

    /// Sends SIGTERM and waits for the broker to exit.
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Sends SIGKILL and waits for the broker to exit.
    pub fn kill(&mut self) -> ExitStatus {
        self.signal(Signal::KILL);
        self.wait()
    }

    /// Waits for the broker to exit, without sending a signal.
    pub fn wait(&mut self) -> ExitStatus {
        let mut running = self.running.take().expect("the node is running");
        let status = running.child.wait().expect("a child process of this test");
        for reader in running.readers {
            reader.join().expect("a reader never panics");
        }
        status
    }

    /// Simulates the loss of the machine: moves the data directory to the new path `to` and
    /// replaces the flags for the next start. The broker must be stopped.
    pub fn lose_machine(&mut self, to: &Path, flags: &[&str]) {
        assert!(self.running.is_none(), "stop the node before removing its data");
        std::fs::rename(&self.data_dir, to).expect("the data directory can be moved");
        self.flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }

    /// Adds flags for subsequent restarts.
    pub fn add_flags(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }

    /// Starts a stopped broker again with the same data directory, ports and flags.
    pub fn restart(&mut self) {
        assert!(self.running.is_none(), "stop the node before starting it again");
        let Addresses { broker, http, .. } = &self.addresses;
        let listen = [broker, http].map(|url| address(url).to_owned());
        let (running, addresses) =
            spawn(&self.wrapper, &self.data_dir, &listen, &self.flags, &self.stderr);
        assert_eq!(addresses, self.addresses, "a restart keeps the ports");
        self.running = Some(running);
    }

    /// Like [`restart`](Node::restart), for a broker that must exit by itself. Returns its stderr.
    pub fn refused_restart(&self) -> String {
        let Addresses { broker, http, .. } = &self.addresses;
        let listen = ["--broker-addr", address(broker), "--http-addr", address(http)];
        let data_dir = self.data_dir.to_str().expect("text");
        let flags = Vec::from_iter(self.flags.iter().map(String::as_str));
        let run = danube(&[&["start", "--data-dir", data_dir][..], &listen, &flags].concat());
        assert_ne!(run.code, 0, "{run:?}");
        run.stderr
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut running) = self.running.take() {
            if let (Ok(Some(status)), true) = (running.child.try_wait(), std::thread::panicking()) {
                eprintln!("the broker exited unexpectedly: {status}");
            }
            // Errors mean that the process has already exited.
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("stderr of the broker:\n{}", self.stderr());
        }
    }
}

/// Returns a loopback address for one node, so that no other test takes its ports between a kill
/// and a restart. Only Linux treats all of 127.0.0.0/8 as loopback; other systems use 127.0.0.1.
fn unique_loopback_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    if !cfg!(target_os = "linux") {
        return "127.0.0.1".into();
    }
    let process = std::process::id();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}", 1 + (process >> 8) % 250, process & 0xff, 1 + count % 250)
}

fn fault_points_file(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("fault-points")
}

/// Starts the process and returns once it printed its ready line.
fn spawn(
    wrapper: &[String],
    data_dir: &Path,
    listen: &[String; 2],
    flags: &[String],
    log: &Arc<Mutex<String>>,
) -> (Running, Addresses) {
    let mut child = command_under(wrapper)
        .arg("start")
        .args(["--broker-addr", &listen[0], "--http-addr", &listen[1]])
        .arg("--data-dir")
        .arg(data_dir)
        .args(flags)
        .env("FAULT_POINTS_FILE", fault_points_file(data_dir))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
    let stderr = BufReader::new(child.stderr.take().expect("piped"));
    let log_reader = std::thread::spawn({
        let log = Arc::clone(log);
        move || {
            for line in stderr.lines().map_while(Result::ok) {
                let mut log = log.lock().expect("a reader never panics");
                log.push_str(&line);
                log.push('\n');
            }
        }
    });
    let (line_tx, line_rx) = std::sync::mpsc::sync_channel(1);
    let stdout_reader = std::thread::spawn(move || {
        let mut line = String::new();
        stdout.read_line(&mut line).expect("a pipe can be read");
        let _ = line_tx.send(line);
        // Nothing more is expected on stdout; reading on keeps the pipe from filling up.
        let _ = stdout.read_to_end(&mut Vec::new());
    });
    let line = line_rx.recv_timeout(START_TIMEOUT).unwrap_or_default();
    let Some(addresses) = Addresses::parse(line.trim_end()) else {
        let _ = child.kill();
        let status = child.wait().expect("a child process of this test");
        log_reader.join().expect("a reader never panics");
        let log = log.lock().expect("a reader never panics").clone();
        panic!("expected the ready line, got {line:?}; {status}; stderr:\n{log}");
    };
    (Running { child, readers: vec![log_reader, stdout_reader] }, addresses)
}

/// Returns the root of the checkout.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns a command for the `danube` binary without inherited `DANUBE_*` and `RUST_LOG` variables.
pub fn command() -> Command {
    command_under(&[])
}

fn command_under(wrapper: &[String]) -> Command {
    let mut command = match wrapper.split_first() {
        Some((program, arguments)) => {
            let mut command = Command::new(program);
            command.args(arguments).arg(DANUBE);
            command
        }
        None => Command::new(DANUBE),
    };
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DANUBE_") || name == "RUST_LOG" {
            command.env_remove(name);
        }
    }
    // Do not bind the fixed port 50051: tests run in parallel, possibly next to a local broker.
    command.env("DANUBE_EXTRA_ADMIN_ADDR", "off");
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        command.env("TOKIO_WORKER_THREADS", serving_threads());
    }
    command
}

/// Chooses one serving thread or two by the length of the test's name. The broker has a different
/// runtime and write path for each, and every machine should test both.
fn serving_threads() -> &'static str {
    let name_len = std::thread::current().name().map_or(0, str::len);
    if name_len.is_multiple_of(2) { "1" } else { "2" }
}

/// Copies a directory tree to the new path `to`.
pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("the directory is new");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let copy = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &copy);
        } else {
            std::fs::copy(entry.path(), copy).expect("copied");
        }
    }
}

/// Returns the `host:port` part of a URL that has no path.
pub fn address(url: &str) -> &str {
    url.rsplit('/').next().expect("there is a last part")
}

/// Sends an HTTP GET to an `http://` URL and returns the raw response, including headers.
#[track_caller]
pub fn get(url: &str) -> String {
    let rest = url.strip_prefix("http://").expect("a URL");
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let mut stream = TcpStream::connect(host).expect("the broker listens");
    let request = format!("GET /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("written");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("text");
    response
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct Run {
    /// Exit code, or -1 if the process was killed by a signal.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl From<Output> for Run {
    fn from(output: Output) -> Run {
        Run {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// Runs `danube` to completion.
pub fn danube(arguments: &[&str]) -> Run {
    danube_with(arguments, &[])
}

/// Runs `danube` to completion with extra environment variables.
pub fn danube_with(arguments: &[&str], environment: &[(&str, &str)]) -> Run {
    command()
        .args(arguments)
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .output()
        .expect("the binary was built for this test")
        .into()
}

/// Runs `danube` and requires exit code 0; returns stdout.
#[track_caller]
pub fn danube_ok(arguments: &[&str]) -> String {
    let run = danube(arguments);
    assert_eq!(run.code, 0, "danube {arguments:?} failed: {}{}", run.stdout, run.stderr);
    run.stdout
}
