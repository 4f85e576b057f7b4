//! Bad networks, disks and clocks for real brokers, without privileges: `faults.c` is loaded into them, on Linux.
//!
//! Law: clients reach every broker all the time; it is the calls between brokers that are cut.

use super::Cluster;
use crate::harness::{Node, address};
use std::net::SocketAddrV4;
use std::os::unix::fs::FileExt;
use std::process::Command;
use tempfile::TempDir;

/// What is wrong with one broker.
#[derive(Clone, Copy)]
pub(super) enum Fault<'a> {
    None,
    /// Its time of day is off by so many seconds.
    Clock(i64),
    /// Syncs of its journal do not return.
    LogStalls,
    /// No sync does.
    DiskStalls,
    /// Its calls of these brokers vanish.
    CutFrom(&'a [usize]),
    /// They are late and break at times, by this seed, which is not 0.
    Lossy(&'a [usize], i64),
}

/// The files through which the brokers of a cluster are told.
pub(super) struct Faults(TempDir);

impl Faults {
    pub(super) fn start(is_secured: bool) -> (Cluster, Faults) {
        let dir = tempfile::tempdir().expect("a directory");
        let (source, library) = (dir.path().join("faults.c"), dir.path().join("faults.so"));
        std::fs::write(&source, include_str!("faults.c")).expect("written");
        let built = Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .arg("-ldl")
            .status();
        assert!(built.expect("Rust links with it").success());
        let cluster = Cluster::start_by(is_secured, &|at, flags| {
            let file = dir.path().join(at.to_string());
            std::fs::write(&file, [0; 64]).expect("written");
            let (preload, file) =
                (format!("LD_PRELOAD={}", library.display()), format!("FAULTS={}", file.display()));
            Node::start_under(&["env", &preload, &file], flags)
        });
        (cluster, Faults(dir))
    }

    /// Replaces what was wrong with a broker.
    pub(super) fn set(&self, cluster: &Cluster, at: usize, fault: Fault<'_>) {
        let (numbers, peers): ([i64; 3], &[usize]) = match fault {
            Fault::None => ([0; 3], &[]),
            Fault::Clock(seconds) => ([seconds, 0, 0], &[]),
            Fault::LogStalls => ([0, 1, 0], &[]),
            Fault::DiskStalls => ([0, 2, 0], &[]),
            Fault::CutFrom(peers) => ([0; 3], peers),
            Fault::Lossy(peers, seed) => ([0, 0, seed], peers),
        };
        let ports = peers
            .iter()
            .flat_map(|it| [&cluster.raft[*it], address(&cluster.nodes[*it].addresses().broker)]);
        let ports = ports.map(|port| port.parse::<SocketAddrV4>().expect("an address"));
        let ports = ports.map(|it| i64::from(it.ip().to_bits()) << 16 | i64::from(it.port()));
        let mut bytes: Vec<u8> =
            numbers.into_iter().chain(ports).flat_map(i64::to_ne_bytes).collect();
        bytes.resize(64, 0);
        // In place: a file that is mapped must never be shorter.
        let file = std::fs::File::options().write(true).open(self.0.path().join(at.to_string()));
        file.and_then(|file| file.write_all_at(&bytes, 0)).expect("written");
    }
}
