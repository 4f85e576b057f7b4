//! Whether the rest of the cluster may have declared this broker dead.
//!
//! A broker that is fenced and cut off, or whose disk has stalled, may never see the catalog change
//! that takes its topics away. It must stop serving them on its own evidence.

use crate::storage::{Displacement, FENCED_AND_ISOLATED, RemoteStorage};
use danube_catalog::Topic;
use danube_core::intent::Persistence;
use std::sync::Arc;
use tokio::sync::watch;

/// Error text for clients while this broker's disk is stalled.
pub const STALLED: &str = "this broker's disk is not responding; connect to another broker";

const OUTDATED_DISK: &str =
    "this broker's disk is older than its log in remote storage; connect to another broker";
const OTHER_CLUSTER: &str =
    "this broker's remote storage belongs to another cluster; see danube ctl cluster status";

/// Detects, from this broker's own state (a stalled or outdated disk, or a fenced log that it cannot
/// continue), that other brokers may have taken over its topics.
pub struct Availability {
    storage: Arc<RemoteStorage>,
    /// Whether this broker's disk has stopped responding. Always `false` on a standalone broker.
    is_stalled: watch::Sender<bool>,
}

impl Availability {
    pub fn new(storage: Arc<RemoteStorage>) -> Availability {
        Availability { storage, is_stalled: watch::Sender::new(false) }
    }

    /// Returns why the cluster may be continuing without this broker, or `None` if it is healthy.
    pub fn why_presumed_dead(&self) -> Option<&'static str> {
        let stalled = self.is_stalled().then_some(STALLED);
        let displaced = self.storage.displacement().map(|displacement| match displacement {
            Displacement::OutdatedDisk => OUTDATED_DISK,
            Displacement::OtherCluster => OTHER_CLUSTER,
        });
        stalled.or(displaced).or_else(|| self.storage.is_cut_off().then_some(FENCED_AND_ISOLATED))
    }

    /// Returns whether this broker must declare itself dead, so that its topics fail over.
    pub fn must_fail_over(&self) -> bool {
        self.is_stalled() || self.storage.displacement() == Some(Displacement::OutdatedDisk)
    }

    /// Returns why another broker may serve `topic` although the local catalog assigns it to this
    /// one. A topic that is stored only on this disk never fails over.
    pub fn may_have_lost(&self, topic: &Topic) -> Option<&'static str> {
        self.why_presumed_dead().filter(|_| topic.persistence() != Persistence::Wal)
    }

    pub fn is_stalled(&self) -> bool {
        *self.is_stalled.borrow()
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.send_if_modified(|old| std::mem::replace(old, is_stalled) != is_stalled);
    }

    /// Waits until the disk next becomes stalled.
    pub async fn next_stall(&self) {
        let mut rx = self.is_stalled.subscribe();
        while rx.changed().await.is_ok() && !*rx.borrow_and_update() {}
    }
}
