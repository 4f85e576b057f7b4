//! Injects network, disk and clock faults into real broker processes without root privileges, by
//! loading `faults.c` with `LD_PRELOAD`. Linux only.
//!
//! Network faults affect only traffic between brokers. Clients can always reach every broker.

use super::Cluster;
use crate::disk_full::SmallDisk;
use crate::harness::{Node, address};
use std::net::SocketAddrV4;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::LazyLock;
use tempfile::TempDir;

/// Size of a control file, which holds the `faults` structure of `faults.c`.
const CONTROL_BYTES: usize = 128;
/// The position of its field `sync_round`.
const SYNC_ROUND_AT: usize = 120;
/// With this variable, each file operation of a serving thread is written to stderr. The journal's
/// writes are not seen, because they do not pass through libc.
pub(super) const REPORTS_SERVING_IO: &str = "REPORTS_SERVING_IO=1";

/// A fault that is injected into one broker.
#[derive(Debug, Clone, Copy)]
pub(super) enum Fault<'a> {
    None,
    /// The broker's wall clock is off by this many seconds.
    Clock(i64),
    /// Every fsync of the journal blocks.
    LogStalls,
    /// Every fsync of the journal fails, also one that was blocked.
    LogFails,
    /// The same for one fsync in the life of the process.
    LogFailsOnce,
    /// Every fsync blocks, including those of the catalog.
    DiskStalls,
    /// Opens, reads and syncs in the log's directory return EIO.
    WalFails,
    /// Those calls block.
    WalHangs,
    /// The same for the log, the catalog and the replicas.
    DataFails,
    DataHangs,
    /// The journal's fsyncs fail, and no file of the log can be opened for writing.
    WalReadOnly,
    /// A serving thread sleeps when it next sends something.
    ServingBlocks,
    /// It stays runnable instead, like one that is busy or gets no processor.
    ServingSpins,
    /// Traffic that the broker sends to the listed brokers is silently dropped.
    PartitionedFrom(&'a [usize]),
    /// Connections to the listed brokers are reset and refused, as if those had exited.
    RejectedBy(&'a [usize]),
    /// The broker's established connections to other brokers go silent, as when a firewall forgets
    /// them. New connections work.
    ConnectionsDropped,
    /// Traffic to the listed brokers is delayed, and connections are reset at random. The second
    /// field is the random seed, which must not be 0.
    Lossy(&'a [usize], i64),
    /// Each connection to another broker is reset once it has sent this many bytes, which must be
    /// more than 1.
    ResetsAfter(i64),
    /// Each connection to another broker, and each response on the Raft port, is limited to this
    /// many bytes per second.
    Slow(i64),
    /// Every fsync takes this many milliseconds longer.
    SlowSyncs(i64),
}

/// Returns the numbers at the start of the control file, and the brokers whose ports follow them.
fn encode<'a>(fault: Fault<'a>, others: &'a [usize]) -> ([i64; 6], &'a [usize]) {
    match fault {
        Fault::None => ([0; 6], &[]),
        Fault::Clock(seconds) => ([seconds, 0, 0, 0, 0, 0], &[]),
        Fault::LogStalls => ([0, 1, 0, 0, 0, 0], &[]),
        Fault::DiskStalls => ([0, 2, 0, 0, 0, 0], &[]),
        Fault::LogFails => ([0, 3, 0, 0, 0, 0], &[]),
        Fault::LogFailsOnce => ([0, 4, 0, 0, 0, 0], &[]),
        Fault::WalFails => ([0, 5, 0, 0, 0, 0], &[]),
        Fault::WalHangs => ([0, 6, 0, 0, 0, 0], &[]),
        Fault::DataFails => ([0, 7, 0, 0, 0, 0], &[]),
        Fault::DataHangs => ([0, 8, 0, 0, 0, 0], &[]),
        Fault::ServingBlocks => ([0, 9, 0, 0, 0, 0], &[]),
        Fault::ServingSpins => ([0, 10, 0, 0, 0, 0], &[]),
        Fault::WalReadOnly => ([0, 11, 0, 0, 0, 0], &[]),
        Fault::PartitionedFrom(peers) => ([0; 6], peers),
        Fault::RejectedBy(peers) => ([0, 0, -1, 0, 0, 0], peers),
        Fault::ConnectionsDropped => ([0, 0, 0, 0, 0, 1], others),
        Fault::Lossy(peers, seed) => ([0, 0, seed, 0, 0, 0], peers),
        Fault::ResetsAfter(bytes) => ([0, 0, -bytes, 0, 0, 0], others),
        Fault::Slow(bytes_per_s) => ([0, 0, 0, bytes_per_s, 0, 0], others),
        Fault::SlowSyncs(delay_ms) => ([0, 0, 0, 0, delay_ms, 0], &[]),
    }
}

/// Checks the brokers that were started with [`REPORTS_SERVING_IO`] and these numbers of serving
/// threads. A single one may write a lone append, which can begin a new journal file. Its standby
/// thread covers that.
pub(super) fn assert_no_serving_io(cluster: &Cluster, serving_threads: [usize; 3]) {
    let is_of_journal = |call: &str| call.ends_with("/wal") || call.contains("/wal/journal");
    for (node, threads) in cluster.nodes.iter().zip(serving_threads) {
        let log = node.stderr();
        let calls = log.lines().filter(|line| line.contains("a serving thread has called"));
        let calls = calls.filter(|call| threads > 1 || !is_of_journal(call));
        assert_eq!(Vec::from_iter(calls), Vec::<&str>::new());
    }
}

fn compile_library() -> Vec<u8> {
    let dir = tempfile::tempdir().expect("a directory");
    let source = dir.path().join("faults.c");
    let library = dir.path().join("faults.so");
    std::fs::write(&source, include_str!("faults.c")).expect("written");
    let built = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .arg("-ldl")
        .status();
    assert!(built.expect("`cc` is installed, because Rust links with it").success());
    std::fs::read(library).expect("readable")
}

/// Holds one control file per broker. `faults.c` maps it to learn which fault to inject.
pub(super) struct Faults(TempDir);

impl Faults {
    /// Writes the library to a new directory. Only the first call compiles it.
    pub(super) fn build() -> Faults {
        static LIBRARY: LazyLock<Vec<u8>> = LazyLock::new(compile_library);
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("faults.so"), LIBRARY.as_slice()).expect("written");
        Faults(dir)
    }

    pub(super) fn start(is_secured: bool) -> (Cluster, Faults) {
        Faults::start_on(&[], is_secured, &|_| Vec::new())
    }

    /// Like [`start`](Self::start), with further `NAME=value` variables for each broker, and the
    /// data directories of the first brokers on `disks`.
    pub(super) fn start_on(
        disks: &[SmallDisk],
        is_secured: bool,
        variables: &(impl Fn(usize) -> Vec<String> + Sync),
    ) -> (Cluster, Faults) {
        let faults = Faults::build();
        let cluster = Cluster::start_with_launcher(is_secured, &|at, flags| {
            let wrapper = [faults.wrapper(at), variables(at)].concat();
            let wrapper = Vec::from_iter(wrapper.iter().map(String::as_str));
            match disks.get(at) {
                Some(disk) => Node::start_in(&disk.data_dir(), &wrapper, flags),
                None => Node::start_under(&wrapper, flags),
            }
        });
        (cluster, faults)
    }

    /// Adds a broker that can have faults too, and returns its index.
    pub(super) fn add_broker(&self, cluster: &mut Cluster) -> usize {
        let wrapper = self.wrapper(cluster.nodes.len());
        let wrapper = Vec::from_iter(wrapper.iter().map(String::as_str));
        cluster.add_learner(|flags| Node::start_under(&wrapper, flags))
    }

    /// Creates the control file of broker `at`, and returns the command that must start that
    /// broker.
    pub(super) fn wrapper(&self, at: usize) -> Vec<String> {
        let file = self.0.path().join(at.to_string());
        std::fs::write(&file, [0; CONTROL_BYTES]).expect("written");
        vec![
            "env".to_owned(),
            format!("LD_PRELOAD={}", self.0.path().join("faults.so").display()),
            format!("FAULTS={}", file.display()),
        ]
    }

    /// Replaces the current fault of broker `at`.
    pub(super) fn set(&self, cluster: &Cluster, at: usize, fault: Fault<'_>) {
        let others = Vec::from_iter((0..cluster.raft.len()).filter(|other| *other != at));
        let (numbers, peers) = encode(fault, &others);
        let own_port = matches!(fault, Fault::Slow(_)).then_some(&*cluster.raft[at]);
        let ports = peers.iter().flat_map(|peer| {
            [&cluster.raft[*peer], address(&cluster.nodes[*peer].addresses().broker)]
        });
        let ports = ports.chain(own_port);
        let ports = ports.map(|port| port.parse::<SocketAddrV4>().expect("an address"));
        let ports =
            ports.map(|socket| i64::from(socket.ip().to_bits()) << 16 | i64::from(socket.port()));
        self.write(at, numbers.into_iter().chain(ports).flat_map(i64::to_ne_bytes).collect());
    }

    /// Like [`set`](Self::set), for a broker that is in no cluster.
    pub(super) fn set_standalone(&self, at: usize, fault: Fault<'_>) {
        let (numbers, _) = encode(fault, &[]);
        self.write(at, numbers.into_iter().flat_map(i64::to_ne_bytes).collect());
    }

    /// Lets the syncs of the previous round proceed, and holds new ones unless `round` is 0.
    pub(super) fn set_sync_round(&self, at: usize, round: u8) {
        self.write(at, [vec![0; SYNC_ROUND_AT], i64::from(round).to_ne_bytes().into()].concat());
    }

    /// Ends the faults of all brokers.
    pub(super) fn clear(&self) {
        let has_file = |at: &usize| self.0.path().join(at.to_string()).exists();
        (0..).take_while(has_file).for_each(|at| self.write(at, Vec::new()));
    }

    fn write(&self, at: usize, mut bytes: Vec<u8>) {
        bytes.resize(CONTROL_BYTES, 0);
        // Overwrite in place: truncating a mapped file would crash the broker with SIGBUS.
        let file = std::fs::File::options().write(true).open(self.0.path().join(at.to_string()));
        file.and_then(|file| file.write_all_at(&bytes, 0)).expect("written");
    }
}
