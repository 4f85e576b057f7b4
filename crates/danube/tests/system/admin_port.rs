//! Tests the additional admin API listener on 127.0.0.1:50051. Each test runs in its own network
//! namespace, so no other process competes for the default ports.

use crate::harness::{Run, command, danube, danube_ok};
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

const ADMIN: &str = "127.0.0.1:50051";
/// Environment variable that is set when the test binary runs itself again inside a new network
/// namespace.
const INSIDE: &str = "INSIDE_NETWORK_NAMESPACE";
/// A Python script that brings the loopback interface up (`SIOCSIFFLAGS`) and then executes its
/// arguments. It is used because the `ip` command may not be installed.
const LOOPBACK_UP: &str = "import fcntl, os, socket, struct, sys
fcntl.ioctl(socket.socket(), 0x8914, struct.pack('16sH22x', b'lo', 1))
os.execv(sys.argv[1], sys.argv[1:])";

/// Runs `body` in a new network namespace, by executing the calling test again in a child process.
fn in_own_network(body: impl FnOnce()) {
    if std::env::var_os(INSIDE).is_some() {
        return body();
    }
    let test = std::thread::current().name().expect("tests name their threads").to_owned();
    let run: Run = Command::new("unshare")
        .args(["--user", "--map-root-user", "--net", "python3", "-c", LOOPBACK_UP])
        .arg(std::env::current_exe().expect("the test binary has a path"))
        .args(["--exact", &test])
        .env(INSIDE, "1")
        .output()
        .expect("unshare of util-linux is installed")
        .into();
    assert!(run.code == 0 && run.stdout.contains("1 passed"), "{}{}", run.stdout, run.stderr);
}

/// A broker process that listens on the default addresses unless its flags override them.
struct Broker {
    child: Child,
    ready_line: String,
    data: TempDir,
}

impl Broker {
    fn start(flags: &[&str]) -> Broker {
        let data = tempfile::tempdir().expect("a temporary directory");
        let mut command = command();
        command.env_remove("DANUBE_EXTRA_ADMIN_ADDR").stdout(Stdio::piped());
        command.args(["start", "--http-addr=127.0.0.1:0", "--data-dir"]).arg(data.path());
        let mut child = command.args(flags).spawn().expect("the binary was built");
        let mut ready_line = String::new();
        let stdout = child.stdout.as_mut().expect("piped");
        BufReader::new(stdout).read_line(&mut ready_line).expect("a pipe can be read");
        let broker = Broker { child, ready_line, data };
        assert!(broker.ready_line.starts_with("danube ready "), "{flags:?} did not start");
        broker
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn topics_at(endpoint: &str) -> String {
    danube_ok(&["ctl", "--endpoint", endpoint, "topics", "list"])
}

#[test]
fn the_first_broker_serves_both_ports_and_a_second_one_still_starts() {
    in_own_network(|| {
        let first = Broker::start(&[]);
        assert!(first.ready_line.contains(" admin=http://127.0.0.1:6650 "), "{}", first.ready_line);
        danube_ok(&[
            "ctl",
            "--endpoint",
            ADMIN,
            "topics",
            "create",
            "first",
            "--intent=task_queue",
        ]);
        danube_ok(&["ctl", "--endpoint", ADMIN, "topics", "publish", "first", "-m", "hello"]);
        let peek = danube(&["ctl", "topics", "peek", "first"]);
        assert!(peek.stdout.contains("hello") && peek.stderr.is_empty(), "{peek:?}");

        let _second = Broker::start(&["--broker-addr=127.0.0.1:6651"]);
        assert!(!topics_at("127.0.0.1:6651").contains("/default/first"));
        assert!(topics_at(ADMIN).contains("/default/first"));
    });
}

#[test]
fn the_extra_admin_port_is_not_bound_if_in_use_disabled_or_overridden() {
    in_own_network(|| {
        let other_program = TcpListener::bind(ADMIN).expect("the namespace is new");
        drop(Broker::start(&[]));
        drop(other_program);
        for flag in
            ["--extra-admin-addr=off", "--admin-addr=127.0.0.1:7000", "--admin-addr=127.0.0.1:6650"]
        {
            let _broker = Broker::start(&[flag]);
            assert!(TcpStream::connect(ADMIN).is_err(), "{flag}");
        }
        let _broker = Broker::start(&["--broker-addr", ADMIN]);
        topics_at(ADMIN);
    });
}

#[test]
fn the_port_requires_tls_and_a_token_like_the_main_one() {
    in_own_network(|| {
        let broker = Broker::start(&["--auth-mode=auto-tls"]);
        let file = |name: &str| broker.data.path().join("tls").join(name).display().to_string();
        let ca = file("ca.pem");
        let token = file("bootstrap_admin.token");
        let list = |endpoint: &str, flags: &[&str]| {
            danube(&[&["ctl", "topics", "list", "--endpoint", endpoint], flags].concat())
        };
        let plain = list("http://127.0.0.1:50051", &["--token-file", &token]);
        assert!(plain.code == 1 && plain.stderr.contains("TLS"), "{plain:?}");
        let anonymous = list("https://127.0.0.1:50051", &["--ca", &ca]);
        assert!(anonymous.code == 1 && anonymous.stderr.contains("token"), "{anonymous:?}");
        let admin = list("https://127.0.0.1:50051", &["--ca", &ca, "--token-file", &token]);
        assert_eq!(admin.code, 0, "{admin:?}");
    });
}

#[test]
fn ctl_without_an_address_uses_only_the_client_port() {
    in_own_network(|| {
        let _broker = Broker::start(&["--broker-addr=127.0.0.1:7000"]);
        topics_at(ADMIN);
        let run = danube(&["ctl", "topics", "list"]);
        assert!(run.code == 3 && run.stderr.contains("127.0.0.1:6650"), "{run:?}");
    });
}
