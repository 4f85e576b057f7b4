//! Power loss for real brokers: every file goes back to its content at its last fsync, which
//! `faults.c` has copied. Changes to directories are kept; only the simulations lose those.

use super::Cluster;
use super::faults::Faults;
use super::replication::files_below;
use crate::disk_full::SmallDisk;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

pub(super) struct Power(TempDir);

impl Power {
    pub(super) fn start(disks: &[SmallDisk]) -> (Cluster, Faults, Power) {
        Power::start_with(disks, &|_| Vec::new())
    }

    /// Like [`start`](Self::start), with further `NAME=value` variables for each broker.
    pub(super) fn start_with(
        disks: &[SmallDisk],
        variables: &(impl Fn(usize) -> Vec<String> + Sync),
    ) -> (Cluster, Faults, Power) {
        // Copies in memory keep each fsync fast. Containers often have too little space there.
        let is_large = rustix::fs::statvfs("/dev/shm")
            .is_ok_and(|found| found.f_bavail * found.f_frsize > 4 << 30);
        let dir = if is_large { tempfile::tempdir_in("/dev/shm") } else { tempfile::tempdir() };
        let power = Power(dir.expect("a directory"));
        let (cluster, faults) = Faults::start_on(disks, false, &|at| {
            fs::create_dir(power.copies(at)).expect("created");
            let mut variables = variables(at);
            variables.push(format!("SYNCED={}", power.copies(at).display()));
            variables.push(format!("BOOT_ID={}", power.new_boot_id(at).display()));
            variables
        });
        (cluster, faults, power)
    }

    fn copies(&self, at: usize) -> PathBuf {
        self.0.path().join(at.to_string())
    }

    fn new_boot_id(&self, at: usize) -> PathBuf {
        let path = self.copies(at).with_extension("boot");
        fs::write(&path, fs::read("/proc/sys/kernel/random/uuid").expect("readable"))
            .expect("written");
        path
    }

    /// Discards the unsynced data of a broker that has been killed.
    pub(super) fn lose(&self, cluster: &Cluster, at: usize) {
        let mut unused = BTreeSet::from_iter(files_below(&self.copies(at)));
        for path in files_below(cluster.nodes[at].data_dir()) {
            let about = path.metadata().expect("it exists");
            let born = about
                .created()
                .unwrap_or(SystemTime::UNIX_EPOCH)
                .duration_since(UNIX_EPOCH)
                .expect("a time");
            let copy = self.copies(at).join(format!(
                "{}-{}-{}",
                about.ino(),
                born.as_secs(),
                born.subsec_nanos()
            ));
            fs::write(path, fs::read(&copy).unwrap_or_default()).expect("written");
            unused.remove(&copy);
        }
        unused.iter().for_each(|copy| fs::remove_file(copy).expect("removed"));
        self.new_boot_id(at);
    }
}
