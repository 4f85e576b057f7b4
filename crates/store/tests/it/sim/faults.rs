//! The faults of one simulated process, chosen before it starts.
//!
//! Faults are tied to operation numbers and not to time, so that a history is reproducible
//! regardless of thread timing.

use super::random::Random;
use std::ops::Range;

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Crash {
    /// The process closed the store successfully.
    Close,
    /// The process was killed. Its writes survive in the page cache.
    Kill,
    /// The power failed. Synced data survives, along with an arbitrary part of the rest.
    Power,
}

/// A kind of disk failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Writes fail partway with an I/O error.
    Write,
    /// File syncs fail, and the kernel marks the dirty pages as clean.
    Sync,
    /// Syncing a directory fails.
    SyncDir,
    /// Truncating or extending a file fails.
    SetLen,
    /// Preallocation fails as unsupported.
    Preallocate,
    /// Creating a file fails.
    Create,
    /// Removing a file fails.
    Remove,
    /// Renaming a file fails.
    Rename,
    /// The disk has only this many free bytes.
    Full(u64),
    /// The file system has gone read-only.
    ReadOnly,
    /// Creating, renaming or removing a file fails with a permission error.
    Denied,
}

/// The crash and the faults of one simulated process.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The operation number at which the process crashes, and the kind of crash.
    pub crash: Option<(u64, Crash)>,
    /// Each fault, with the range of operation numbers in which it is active.
    pub faults: Vec<(Range<u64>, Fault)>,
    /// How many of 1000 first reads of a file fail. About half of the failures are short reads.
    pub reads_fail: u64,
}

impl Plan {
    /// Generates a random plan for a process that performs about `ops` operations.
    pub fn draw(random: &mut Random, ops: u64, crash: Option<Crash>, faulty: bool) -> Plan {
        let crash = crash.map(|kind| (random.below(ops.max(1)), kind));
        let mut faults = Vec::new();
        if faulty {
            for _ in 0..random.within(1, 3) {
                let from = random.below(ops.max(1));
                let len = if random.chance(50) { 1 } else { random.within(1, 12) };
                faults.push((from..from + len, Plan::fault(random)));
            }
        }
        Plan { crash, faults, reads_fail: 0 }
    }

    fn fault(random: &mut Random) -> Fault {
        let free_bytes = random.below(6000);
        random.pick(&[
            Fault::Write,
            Fault::Write,
            Fault::Sync,
            Fault::Sync,
            Fault::Sync,
            Fault::SyncDir,
            Fault::SetLen,
            Fault::Preallocate,
            Fault::Create,
            Fault::Remove,
            Fault::Rename,
            Fault::Full(free_bytes),
            Fault::ReadOnly,
            Fault::Denied,
        ])
    }

    /// Returns whether the plan has no faults other than a crash.
    pub fn is_faultless(&self) -> bool {
        self.faults.is_empty() && self.reads_fail == 0
    }

    /// Returns the faults that are active at operation `number`.
    pub fn at(&self, number: u64) -> impl Iterator<Item = Fault> + '_ {
        self.faults.iter().filter(move |(at, _)| at.contains(&number)).map(|(_, fault)| *fault)
    }
}
