//! Tracks the free disk space on this broker and on the followers of its log.
//! `danube_protocol::space` derives the write limits from these measurements.

mod reserved_disk;
mod volume;

pub use volume::Volume;

use crate::environment::ReplicaOptions;
use crate::storage::blocking;
use danube_core::{Fault, NodeId};
use danube_protocol::space::{DiskRole, DiskState, DiskUsage, ReplicaWrite, Room};
use danube_store::disk::Disk;
use danube_wire::peer::DiskRoom;
use parking_lot::Mutex;
use reserved_disk::ReservedDisk;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a follower's report of its free space stays valid.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The space on the disks that hold this broker's log.
#[derive(Debug, Clone)]
pub struct LogSpace {
    /// The state of the disk with this broker's data directory, or `None` if it cannot be measured.
    pub own: Option<DiskState>,
    /// The remaining disk capacity of each other broker that has a replica of this broker's log and
    /// has reported recently.
    pub followers: BTreeMap<NodeId, Room>,
    /// The number of replicas of this broker's log.
    pub members: usize,
}

impl LogSpace {
    /// Returns the disk capacity left for writes to this broker's log: the smaller of what this
    /// broker has and what a majority of the log's replicas have.
    pub fn room(&self) -> Room {
        let majority = Room::of_majority(self.members, self.followers.values().copied());
        self.own.map_or(majority, |own| own.room.min(majority))
    }
}

pub(crate) struct Space {
    /// The disk for the replicas' files.
    pub disk: Arc<dyn Disk>,
    volume: Arc<Volume>,
    started: Instant,
    state: Mutex<Option<DiskState>>,
    /// The remaining disk capacity that each other broker last reported, and when the report
    /// arrived.
    reports: Mutex<BTreeMap<NodeId, (Room, Instant)>>,
}

impl Space {
    pub(crate) fn new(options: &ReplicaOptions) -> Space {
        let volume = Volume::new(Arc::clone(&options.disk), options.dir.clone(), DiskRole::Data);
        let volume = Arc::new(volume);
        let disk = ReservedDisk { disk: Arc::clone(&options.disk), volume: Arc::clone(&volume) };
        Space {
            disk: Arc::new(disk),
            volume,
            started: options.started,
            state: Mutex::default(),
            reports: Mutex::default(),
        }
    }

    pub(crate) fn state(&self) -> Option<DiskState> {
        *self.state.lock()
    }

    pub(crate) async fn measure(&self, usage: DiskUsage) {
        let volume = Arc::clone(&self.volume);
        let now = self.started.elapsed();
        let state = blocking(move || Ok(volume.measure(usage, now))).await;
        *self.state.lock() = state.unwrap_or_default();
    }

    /// Deletes the file that reserves emergency disk space, and lifts the free-space limits on
    /// replica writes. Called when the cluster does not replicate logs.
    pub(crate) async fn forget(&self) {
        if self.state.lock().take().is_some() {
            let volume = Arc::clone(&self.volume);
            let release = move || {
                volume.release();
                Ok(())
            };
            let _ = blocking(release).await;
        }
    }

    /// Fails if the disk is too full for `write`, because the remaining space is reserved for
    /// writes of a higher priority.
    pub(crate) fn admit(&self, write: ReplicaWrite) -> Result<(), Fault> {
        if self.state.lock().as_mut().is_none_or(|state| state.admit(write)) {
            Ok(())
        } else {
            Err(Fault::retry("its disk is full"))
        }
    }

    /// Returns this disk's remaining capacity, as reported to other brokers in status replies.
    pub(crate) fn report(&self) -> Option<DiskRoom> {
        self.state().map(|state| DiskRoom { bytes: state.room.bytes, is_low: state.room.is_low })
    }

    pub(crate) fn on_report(&self, broker: NodeId, report: Option<DiskRoom>) {
        let room =
            report.map_or(Room::UNLIMITED, |room| Room { bytes: room.bytes, is_low: room.is_low });
        self.reports.lock().insert(broker, (room, Instant::now()));
    }

    /// Returns the free disk space for this broker's log, on this broker and on the `members` that
    /// hold its replicas.
    pub(crate) fn of_log(&self, members: &BTreeSet<NodeId>) -> LogSpace {
        let mut reports = self.reports.lock();
        reports.retain(|_, (_, at)| at.elapsed() < REPORT_TIMEOUT);
        let followers = members.iter().filter_map(|node| Some((*node, reports.get(node)?.0)));
        LogSpace { own: self.state(), followers: followers.collect(), members: members.len() }
    }
}
