//! A broker and the files of `docs/connectors.md` in a temporary directory.

use serde_json::Value;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub const SOURCE: &str = "file-source";
pub const SINK: &str = "file-sink";
const GUIDE: &str = include_str!("../../../../docs/connectors.md");

/// Returns the guide's block that is marked as tested by `file`.
pub fn guide_block(file: &str) -> &'static str {
    let (_, rest) = GUIDE.split_once(&format!("/{file}\"\n")).expect("the guide has the block");
    rest.split_once("```").expect("a closing fence").0
}

#[track_caller]
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(90);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        pause_ms(50);
    }
}

#[expect(clippy::disallowed_methods, reason = "other processes can only be polled")]
pub fn pause_ms(milliseconds: u64) {
    std::thread::sleep(Duration::from_millis(milliseconds));
}

/// A process group, which gets SIGKILL when it is dropped.
pub struct Process(Child);

impl Process {
    pub fn signal(&self, name: &str) {
        let kill = format!("kill -s {name} -- -{}", self.0.id());
        Command::new("sh").args(["-c", &kill]).output().expect("sh runs");
    }

    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().expect("a child").is_none()
    }

    #[track_caller]
    pub fn exit_code(mut self) -> Option<i32> {
        wait_until(|| !self.is_running());
        self.0.wait().expect("a child").code()
    }

    /// Counts the IPv4 TCP sockets on which the process listens.
    #[cfg(target_os = "linux")]
    pub fn listeners(&self) -> usize {
        let files = fs::read_dir(format!("/proc/{}/fd", self.0.id())).expect("it runs");
        let open: Vec<_> = files.flatten().flat_map(|file| file.path().read_link()).collect();
        let table = fs::read_to_string("/proc/net/tcp").expect("the socket table");
        let rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
        rows.filter(|row| row[3] == "0A" && open.contains(&format!("socket:[{}]", row[9]).into()))
            .count()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal("KILL");
        self.0.wait().expect("a child");
    }
}

pub struct Pipeline {
    pub broker: Option<Process>,
    address: String,
    http: String,
    home: TempDir,
}

impl Pipeline {
    pub fn new() -> Pipeline {
        let address = own_loopback_address();
        let home = TempDir::new().expect("a directory");
        let danube = std::env::var_os("DANUBE_BIN").expect("DANUBE_BIN names the broker binary");
        let danube = fs::canonicalize(danube).expect("DANUBE_BIN exists");
        std::os::unix::fs::symlink(danube, home.path().join("danube")).expect("a link");
        let mut pipeline = Pipeline { broker: None, http: address.clone(), address, home };
        pipeline.start_broker();
        pipeline.run(&guide_block("pipeline.rs").replace("127.0.0.1:6650", &pipeline.address));
        pipeline
    }

    /// Starts the broker, on its previous ports if it has run before.
    pub fn start_broker(&mut self) {
        let flags = format!("--broker-addr {} --http-addr {}", self.address, self.http);
        self.broker = Some(self.spawn("broker", &format!("exec danube start {flags}")));
        wait_until(|| self.read("broker.out").contains('\n'));
        let ready = self.read("broker.out");
        let field = |key| ready.split(' ').find_map(|word| word.strip_prefix(key)).expect(key);
        self.address = field("broker=http://").into();
        self.http = field("http=http://").into();
    }

    pub fn start(&self, connector: &str) -> Process {
        self.spawn(connector, &format!("exec {connector} copy.toml"))
    }

    fn spawn(&self, name: &str, script: &str) -> Process {
        let connectors = Path::new(env!("CARGO_BIN_EXE_file-sink")).with_file_name("");
        let inherited = std::env::var("PATH").expect("PATH is set");
        let child = Command::new("sh")
            .args(["-ec", script])
            .current_dir(&self.home)
            .env_clear()
            .env("PATH", format!(".:{}:{inherited}", connectors.display()))
            .env("HOME", self.home.path())
            .env("DANUBE_ADMIN_ENDPOINT", format!("http://{}", self.address))
            .stdin(Stdio::null())
            .stdout(File::create(self.path(&format!("{name}.out"))).expect("a file"))
            .stderr(self.open_to_append(&format!("{name}.log")))
            .process_group(0)
            .spawn();
        Process(child.expect("sh runs"))
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub fn run(&self, script: &str) -> String {
        assert_eq!(self.spawn("script", script).exit_code(), Some(0), "{script}");
        self.read("script.out")
    }

    pub fn ctl(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.run(&format!("danube ctl {arguments} -o json"))).expect("JSON")
    }

    /// Returns one number of each partition or subscription of the topic.
    pub fn figures(&self, list: &str, key: &str) -> Vec<u64> {
        let topic = self.ctl("topics describe /default/lines");
        let entries = topic[list].as_array().expect(list);
        entries.iter().map(|entry| entry[key].as_u64().expect(key)).collect()
    }

    pub fn page(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.http).expect("the broker serves HTTP");
        write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("a request");
        let mut page = String::new();
        stream.read_to_string(&mut page).expect("a response");
        page
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn open_to_append(&self, name: &str) -> File {
        File::options().create(true).append(true).open(self.path(name)).expect("a file")
    }

    pub fn append(&self, bytes: impl AsRef<[u8]>) {
        self.open_to_append("input.txt").write_all(bytes.as_ref()).expect("a write");
    }

    pub fn append_lines(&self, count: usize) {
        let first = self.read("input.txt").lines().count();
        self.append((first..first + count).map(|at| format!("line {at}\n")).collect::<String>());
    }

    pub fn output(&self) -> String {
        self.run("cat output/* 2>/dev/null || true")
    }

    /// Returns whether the source has published all lines and the sink has acknowledged them.
    pub fn is_drained(&self) -> bool {
        self.read("checkpoint") == self.read("input.txt").len().to_string()
            && self.figures("subscriptions", "backlog") == [0, 0, 0]
    }

    #[track_caller]
    pub fn assert_copied(&self) {
        wait_until(|| self.is_drained());
        assert_eq!(self.output(), self.read("input.txt"));
    }

    #[track_caller]
    pub fn wait_for_log(&self, connector: &str, text: &str) {
        wait_until(|| self.read(&format!("{connector}.log")).contains(text));
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in ["broker", "script", SOURCE, SINK] {
                eprintln!("-- {name}\n{}", self.read(&format!("{name}.log")));
            }
        }
    }
}

/// On Linux each broker has its own host, so that no other test takes its ports during a restart.
fn own_loopback_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    if !cfg!(target_os = "linux") {
        return "127.0.0.1:0".into();
    }
    let process = std::process::id();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{count}:0", 1 + (process >> 8) % 250, process & 0xff)
}
