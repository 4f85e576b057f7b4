//! Whether the rest of the cluster may have declared this broker dead.
//!
//! A broker that is fenced and cut off, or whose disk has stalled, may never see the catalog change
//! that takes its topics away. It must stop serving them on its own evidence.

use crate::storage::RemoteStorage;
use danube_catalog::Topic;
use danube_protocol::admission::{Displacement, PresumedDead};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// Error text for clients while this broker's disk is stalled.
pub const STALLED: &str = "this broker's disk is not responding; connect to another broker";

const OUTDATED_DISK: &str =
    "this broker's disk is older than its log in remote storage; connect to another broker";
const DAMAGED_DISK: &str = "this broker's log is damaged, and is being rebuilt from its \
                            replicas; connect to another broker";
const OTHER_CLUSTER: &str =
    "this broker's remote storage belongs to another cluster; see danube ctl cluster status";
const REMOVED: &str = "this broker was removed from its cluster; connect to another broker";

/// Detects, from this broker's own state (a stalled or outdated disk, or a fenced log that it
/// cannot continue), that other brokers may have taken over its topics.
pub struct Availability {
    storage: Arc<RemoteStorage>,
    /// Whether this broker's disk has stopped responding. Always `false` on a standalone broker.
    is_stalled: watch::Sender<bool>,
    /// Whether this broker wants its topics to fail over because it cannot upload its log.
    is_evacuating: AtomicBool,
    /// Whether the cluster's leader has said that this broker is no member.
    is_removed: AtomicBool,
}

impl Availability {
    pub fn new(storage: Arc<RemoteStorage>) -> Availability {
        Availability {
            storage,
            is_stalled: watch::Sender::new(false),
            is_evacuating: false.into(),
            is_removed: false.into(),
        }
    }

    fn presumed_dead(&self) -> Option<PresumedDead> {
        if self.is_removed.load(Ordering::Relaxed) {
            return Some(PresumedDead::Removed);
        }
        self.storage.phase().presumed_dead(self.is_stalled())
    }

    /// Returns why the cluster may be continuing without this broker, or `None` if it is healthy.
    pub fn why_presumed_dead(&self) -> Option<&'static str> {
        self.presumed_dead().map(|reason| self.describe(reason))
    }

    /// Returns whether this broker must declare itself dead, so that its topics fail over.
    pub fn must_fail_over(&self) -> bool {
        self.is_evacuating.load(Ordering::Relaxed)
            || self.presumed_dead().is_some_and(PresumedDead::must_fail_over)
    }

    /// Returns why this broker must not serve `topic` although the local catalog assigns it here.
    pub fn may_have_lost(&self, topic: &Topic) -> Option<&'static str> {
        self.presumed_dead()
            .filter(|reason| reason.stops(topic))
            .map(|reason| self.describe(reason))
    }

    pub fn set_evacuating(&self, is_evacuating: bool) {
        self.is_evacuating.store(is_evacuating, Ordering::Relaxed);
    }

    /// Records whether this broker was removed, and returns the previous value.
    pub fn replace_removed(&self, is_removed: bool) -> bool {
        self.is_removed.swap(is_removed, Ordering::Relaxed)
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

    fn describe(&self, reason: PresumedDead) -> &'static str {
        match reason {
            PresumedDead::StalledDisk => STALLED,
            PresumedDead::Displaced(Displacement::OutdatedDisk) => OUTDATED_DISK,
            PresumedDead::Displaced(Displacement::DamagedDisk) => DAMAGED_DISK,
            PresumedDead::Displaced(Displacement::OtherCluster) => OTHER_CLUSTER,
            PresumedDead::Removed => REMOVED,
            PresumedDead::CutOff => self.storage.cut_off_text(),
        }
    }
}
