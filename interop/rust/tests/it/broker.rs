//! Runs a broker as a child process on its own loopback address.
//!
//! Dropping a [`Broker`] kills the process and removes its files.

use danube_client::DanubeClient;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tonic::transport::{Channel, Endpoint};

use crate::clients::within;

/// A running broker, or one that was stopped and may be started again on the same addresses.
pub struct Broker {
    url: String,
    admin_url: String,
    data_dir: PathBuf,
    arguments: Vec<String>,
    child: Option<Child>,
    log: Arc<Mutex<String>>,
    // Declared last, so that the process is killed before its directory is removed.
    _home: TempDir,
}

impl Broker {
    /// Starts a broker on an empty data directory and waits until it serves.
    pub async fn start() -> Broker {
        Broker::start_with(&[]).await
    }

    /// Starts a broker with additional command-line arguments and waits until it is ready.
    pub async fn start_with(arguments: &[&str]) -> Broker {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let host = own_loopback_address();
        let mut broker = Broker {
            url: format!("http://{host}:0"),
            admin_url: format!("http://{host}:0"),
            data_dir: home.path().join("data"),
            arguments: arguments.iter().map(ToString::to_string).collect(),
            child: None,
            log: Arc::default(),
            _home: home,
        };
        broker.spawn().await;
        broker
    }

    /// Returns the URL of the client port.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the path of a file in the broker's data directory.
    pub fn file(&self, path: &str) -> PathBuf {
        self.data_dir.join(path)
    }

    /// Returns a new client, which shares no connection with other clients.
    pub async fn client(&self) -> DanubeClient {
        let client = DanubeClient::builder().service_url(&self.url).build().await;
        client.expect("a well-formed address")
    }

    /// Opens a gRPC channel to the client port, for generated stubs.
    pub async fn channel(&self) -> Channel {
        connect(&self.url).await
    }

    /// Opens a gRPC channel to the admin port.
    pub async fn admin_channel(&self) -> Channel {
        connect(&self.admin_url).await
    }

    /// Runs `danube ctl` with space-separated arguments, asserts success and returns stdout.
    pub async fn ctl(&self, words: &str) -> String {
        let mut ctl = Command::new(std::env::var_os("DANUBE_BIN").expect("DANUBE_BIN is set"));
        ctl.args(["ctl", "--endpoint", &self.admin_url]).args(words.split(' '));
        let output = within("danube ctl", ctl.env_remove("DANUBE_BIN").output()).await;
        let output = output.expect("the process runs");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "danube ctl {words}: {stderr}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Sends SIGKILL and waits for the broker to exit.
    pub async fn kill(&mut self) {
        let mut child = self.child.take().expect("the broker is running");
        child.kill().await.expect("the child process can be reaped");
    }

    /// Sends SIGTERM without waiting for the broker to exit.
    pub async fn send_sigterm(&self) {
        let pid = self.child.as_ref().and_then(Child::id).expect("the broker is running");
        let status = Command::new("kill").arg("-TERM").arg(pid.to_string()).status().await;
        assert!(status.expect("`kill` is on every Unix").success());
    }

    /// Waits for the broker to exit.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the broker is running");
        within("the broker to exit", child.wait()).await.expect("the child process can be reaped")
    }

    /// Sends SIGTERM and waits for the broker to exit successfully.
    pub async fn terminate(&mut self) {
        self.send_sigterm().await;
        let status = self.wait_for_exit().await;
        assert!(status.success(), "after SIGTERM: {status}");
    }

    /// Starts a stopped broker again on the same data directory and ports.
    pub async fn restart(&mut self) {
        assert!(self.child.is_none(), "stop the broker before starting it again");
        let before = (self.url.clone(), self.admin_url.clone());
        self.spawn().await;
        assert_eq!(before, (self.url.clone(), self.admin_url.clone()), "a restart keeps the ports");
    }

    async fn spawn(&mut self) {
        let binary = std::env::var_os("DANUBE_BIN").expect(
            "DANUBE_BIN is not set: set it to the path of the broker binary, \
             for example DANUBE_BIN=$PWD/target/debug/danube in the repository's root",
        );
        let address = |url: &str| url.split_once("://").expect("a URL").1.to_owned();
        let host = address(&self.url);
        let host = host.split(':').next().expect("a first part");
        let mut child = Command::new(&binary)
            .arg("start")
            .args(["--broker-addr", &address(&self.url), "--admin-addr", &address(&self.admin_url)])
            .args(["--http-addr", &format!("{host}:0")])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(&self.arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            // The broker would warn about it as an unknown `DANUBE_*` variable.
            .env_remove("DANUBE_BIN")
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|e| panic!("cannot run DANUBE_BIN={}: {e}", binary.display()));
        let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
        let mut stderr = BufReader::new(child.stderr.take().expect("piped")).lines();
        let log = Arc::clone(&self.log);
        tokio::spawn(async move {
            while let Ok(Some(line)) = stderr.next_line().await {
                let mut log = log.lock().expect("not poisoned");
                log.push_str(&line);
                log.push('\n');
            }
        });
        let mut line = String::new();
        within("the ready line", stdout.read_line(&mut line)).await.expect("a pipe can be read");
        let field = |key: &str| {
            let mut fields = line.trim_end().strip_prefix("danube ready ")?.split(' ');
            fields.find_map(|field| field.strip_prefix(key)).map(str::to_owned)
        };
        let (Some(url), Some(admin_url)) = (field("broker="), field("admin=")) else {
            let _ = child.wait().await;
            panic!("expected the ready line, got {line:?}; stderr:\n{}", self.log());
        };
        self.url = url;
        self.admin_url = admin_url;
        self.child = Some(child);
        // Keep draining stdout, so that the broker never blocks on a full pipe.
        tokio::spawn(async move { stdout.read_to_end(&mut Vec::new()).await });
    }

    fn log(&self) -> String {
        self.log.lock().expect("not poisoned").clone()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("stderr of the broker:\n{}", self.log());
        }
    }
}

async fn connect(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("a well-formed address");
    within("a connection", endpoint.connect()).await.expect("the broker serves")
}

/// Returns a loopback address for one broker, so that no other test takes its ports during a
/// restart. Only Linux treats all of 127.0.0.0/8 as loopback; other systems get 127.0.0.1.
pub fn own_loopback_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    if !cfg!(target_os = "linux") {
        return "127.0.0.1".into();
    }
    let process = std::process::id();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}", 1 + (process >> 8) % 250, process & 0xff, 1 + count % 250)
}
