//! Unpacks a data directory that an earlier release wrote, from `compat/data`, and compares the
//! current version's command output on it with the output of that release.

use crate::harness::{Node, Run, address, danube, danube_ok};
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tempfile::TempDir;

/// JSON fields that are excluded from the comparison because they depend on the current time.
/// `next` is the next run time of a schedule. A task's `spans` and `waited_ms` are not stored: they
/// reach from an estimate of its arrival to the present, along its `events` and `history`.
const CHANGING_FIELDS: [&str; 3] = ["next", "spans", "waited_ms"];

/// Values that an earlier release printed incorrectly, as (command and JSON path, value that the
/// release printed, correct value).
const CORRECTED: [(&str, &str, &str); 1] = [
    // Release 7d52b48 showed the configured `max_message_size`, but enforced the smaller limit of
    // the wire protocol.
    ("namespaces policies shop .policies [6] .value", "10485760", "4128768"),
];

/// Fields of a peeked message that earlier releases printed, as (former name, present name).
/// Release 7d52b48 printed only the former names.
const RENAMED_IN_PEEK: [(&str, &str); 2] = [("key", "routing_key"), ("producer", "producer_name")];

/// A shell script that runs a command in the directory `$0`.
const IN_DIRECTORY: &str = r#"cd "$0" && exec "$@""#;

/// Timeout for anything that a test waits for. It expires only if something hangs.
pub const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Archive {
    dir: TempDir,
    /// The command under which its brokers run.
    wrapper: Vec<String>,
}

impl Archive {
    pub fn unpack(commit: &str, scenario: &str) -> Archive {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path =
            format!("{}/../../compat/data/{commit}/{scenario}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let file = File::open(path).expect("the archive is checked in");
        tar::Archive::new(GzDecoder::new(file)).unpack(dir.path()).expect("a valid archive");
        let wrapper =
            ["/bin/sh", "-c", IN_DIRECTORY, &dir.path().to_string_lossy()].map(str::to_owned);
        Archive { dir, wrapper: wrapper.into() }
    }

    /// Sets the wall clock of the archive's brokers, for data that cannot be kept for ever. This
    /// relies on `LD_PRELOAD`, so only the tests for Linux may call it.
    pub fn a_day_after_recording(mut self) -> Archive {
        const DAY_S: i64 = 24 * 60 * 60;
        let recorded_at = self.read_json("recorded-at").as_i64().expect("Unix seconds");
        let now = UNIX_EPOCH.elapsed().expect("the clock is set").as_secs().cast_signed();
        let shift = format!("-DSHIFT_S={}", recorded_at + DAY_S - now);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stored_data/clock.c");
        let library = self.path("clock.so");
        let arguments = ["-shared", "-fPIC", &shift, source, "-ldl", "-o", &library];
        assert!(Command::new("cc").args(arguments).status().expect("cc is installed").success());
        self.wrapper.extend(["/usr/bin/env".to_owned(), format!("LD_PRELOAD={library}")]);
        self
    }

    fn wrapper(&self) -> Vec<&str> {
        self.wrapper.iter().map(String::as_str).collect()
    }

    /// Returns the absolute path of a file in the archive.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Starts a broker on a data directory of the archive, with the archive as its working
    /// directory.
    pub fn start(&self, data_dir: &str, flags: &[&str]) -> Node {
        self.start_with_config(data_dir, "danube.yml", flags)
    }

    /// Like [`Archive::start`], with another configuration file of the archive.
    pub fn start_with_config(&self, data_dir: &str, config: &str, flags: &[&str]) -> Node {
        let flags = [&["--config-file", config], flags].concat();
        Node::start_in(Path::new(&self.path(data_dir)), &self.wrapper(), &flags)
    }

    /// Like [`Archive::start`], with the address for clients that the archive has stored.
    pub fn start_on(&self, broker_addr: &str, data_dir: &str, flags: &[&str]) -> Node {
        let flags = [&["--config-file", "danube.yml"], flags].concat();
        Node::start_on(broker_addr, Path::new(&self.path(data_dir)), &self.wrapper(), &flags)
    }

    /// Verifies the archive's only backup, and restores it onto a new standalone broker.
    pub fn restore_backup(&self) -> Node {
        let url = format!("file://{}", self.path("backups"));
        danube_ok(&["tier", "verify", &url, "--backup", "1"]);
        self.start("restored", &["--restore-from", &url, "--restore-backup", "1"])
    }

    /// Parses a JSON file of the archive.
    pub fn read_json(&self, name: &str) -> Value {
        let bytes = fs::read(self.path(name)).expect("the archive has the file");
        serde_json::from_slice(&bytes).expect("JSON")
    }

    /// Runs every `danube ctl` command recorded in the archive against `node`, and asserts that its
    /// output still contains everything that the earlier release printed.
    #[track_caller]
    pub fn assert_unchanged(&self, node: &Node, access: &[&str]) {
        let files = fs::read_dir(self.path("observed")).expect("the archive has observations");
        let files = files.map(|entry| entry.expect("a directory entry").path());
        let commands: Vec<PathBuf> =
            files.filter(|path| path.extension().is_some_and(|end| end == "args")).collect();
        assert!(!commands.is_empty());
        for path in commands {
            let command = fs::read_to_string(&path).expect("a command");
            let recorded = fs::read(path.with_extension("json")).expect("its output");
            let mut recorded: Value = serde_json::from_slice(&recorded).expect("JSON");
            if command.starts_with("topics peek ") {
                rename_message_fields(&mut recorded);
            }
            let printed = json(&once_available(node, access, &format!("{command} -o json")));
            assert_contains(&printed, &recorded, command.trim());
        }
    }
}

/// Gives the fields of recorded messages their present names, so that their values are compared.
fn rename_message_fields(messages: &mut Value) {
    for message in messages.as_array_mut().expect("a list") {
        let fields = message.as_object_mut().expect("a message");
        for (former, present) in RENAMED_IN_PEEK {
            if let Some(value) = fields.remove(former) {
                fields.entry(present).or_insert(value);
            }
        }
    }
}

/// Runs a `danube ctl` command against `node`. `command` is split at whitespace, so no argument can
/// contain a space.
pub fn ctl(node: &Node, access: &[&str], command: &str) -> Run {
    let words: Vec<&str> = command.split_whitespace().collect();
    danube(&[&["ctl", "--endpoint", &node.addresses().admin], access, &words].concat())
}

/// Runs a read-only `danube ctl` command, and repeats it while its topic is unavailable. On a busy
/// machine, a failover can take longer than one command waits.
fn once_available(node: &Node, access: &[&str], command: &str) -> Run {
    let begun = Instant::now();
    loop {
        let run = ctl(node, access, command);
        if !run.stderr.contains("try again in a moment") || begun.elapsed() > TIMEOUT {
            return run;
        }
    }
}

/// Asserts that the command succeeded, and parses its output.
#[track_caller]
pub fn json(run: &Run) -> Value {
    assert_eq!(run.code, 0, "{run:?}");
    serde_json::from_str(&run.stdout).expect("JSON")
}

/// Runs a `danube ctl` command that must succeed, and returns its JSON output.
#[track_caller]
pub fn succeeds(node: &Node, command: &str) -> Value {
    json(&ctl(node, &[], &format!("{command} -o json")))
}

/// Repeats a `danube ctl` command until it succeeds with JSON output that satisfies `condition`.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the tests block on child processes anyway")]
pub fn until(node: &Node, command: &str, condition: impl Fn(&Value) -> bool) {
    let begun = Instant::now();
    loop {
        let run = ctl(node, &[], &format!("{command} -o json"));
        if serde_json::from_str(&run.stdout).is_ok_and(|output| condition(&output)) {
            return;
        }
        assert!(begun.elapsed() < TIMEOUT, "timed out at `{command}`: {run:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the tests block on child processes anyway")]
pub fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the payloads that a topic retains.
#[track_caller]
pub fn payloads(node: &Node, topic: &str) -> Vec<String> {
    let peeked = succeeds(node, &format!("topics peek {topic} --from earliest -n 1000"));
    let messages = peeked.as_array().expect("a list").iter();
    messages.map(|message| message["payload"].as_str().expect("text").to_owned()).collect()
}

/// Posts JSON to the broker's HTTP port, asserts the status 200, and returns the response. Each
/// line of `headers` ends in CRLF.
#[track_caller]
pub fn post(node: &Node, path: &str, headers: &str, body: &Value) -> Value {
    request(node, "POST", path, headers, &body.to_string())
}

/// Like [`post`], for a `GET` request.
#[track_caller]
pub fn get(node: &Node, path: &str) -> Value {
    request(node, "GET", path, "", "")
}

#[track_caller]
fn request(node: &Node, method: &str, path: &str, headers: &str, body: &str) -> Value {
    let host = address(&node.addresses().http);
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: {host}\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(host).expect("the broker listens");
    stream.write_all(request.as_bytes()).expect("written");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("text");
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    assert_eq!(head.split(' ').nth(1), Some("200"), "{response}");
    serde_json::from_str(body).expect("JSON")
}

/// Leases the next task of a queue.
#[track_caller]
pub fn pull(node: &Node, queue: &str) -> Value {
    let request = json!({"subscription": "workers", "wait_ms": 60_000, "lease_ms": 600_000});
    post(node, &format!("/v1/topics/default/{queue}:pull"), "", &request)["messages"][0].take()
}

/// Returns the details of a task.
#[track_caller]
pub fn describe(node: &Node, id: &str) -> Value {
    succeeds(node, &format!("tasks get {id}"))["tasks"][0].take()
}

pub fn field_of_each<'a>(list: &'a Value, field: &str) -> Vec<&'a Value> {
    list.as_array().expect("a list").iter().map(|item| &item[field]).collect()
}

/// Reserves the loopback addresses `NET.*`, which an archive has stored, until the result is
/// dropped. The lock is a port and not a file, so that it works between test runs of any users.
#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "the tests block on child processes anyway")]
pub fn reserve(net: &str) -> std::net::TcpListener {
    loop {
        match std::net::TcpListener::bind(format!("{net}.254:21999")) {
            Ok(lock) => return lock,
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::AddrInUse, "{error}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Receives and acknowledges `count` messages, and returns their payloads.
#[track_caller]
pub fn consume(node: &Node, topic: &str, subscription: &str, count: usize) -> Vec<String> {
    let url = &node.addresses().broker;
    let command =
        format!("consume -s {url} -t {topic} -m {subscription} --count {count} --timeout 60");
    let run = danube(&command.split(' ').collect::<Vec<_>>());
    assert_eq!(run.code, 0, "{run:?}");
    let payloads = run.stdout.lines().filter_map(|line| line.split_once("payload="));
    payloads.map(|(_, payload)| payload.to_owned()).collect()
}

/// Asserts that the JSON value `printed` equals `recorded`, except that its objects may have
/// additional fields.
#[track_caller]
pub fn assert_contains(printed: &Value, recorded: &Value, at: &str) {
    match (printed, recorded) {
        (Value::Object(printed), Value::Object(recorded)) => {
            for (name, value) in
                recorded.iter().filter(|(name, _)| !CHANGING_FIELDS.contains(&&***name))
            {
                let found =
                    printed.get(name).unwrap_or_else(|| panic!("{at}: `{name}` is missing"));
                assert_contains(found, value, &format!("{at} .{name}"));
            }
        }
        (Value::Array(printed), Value::Array(recorded)) => {
            assert_eq!(printed.len(), recorded.len(), "{at}");
            for (index, (found, value)) in printed.iter().zip(recorded).enumerate() {
                assert_contains(found, value, &format!("{at} [{index}]"));
            }
        }
        _ => match CORRECTED
            .iter()
            .find(|(path, recorded_value, _)| *path == at && recorded == recorded_value)
        {
            Some((_, _, correct_value)) => assert_eq!(printed, correct_value, "{at}"),
            None => assert_eq!(printed, recorded, "{at}"),
        },
    }
}
