//! Locks entries of the name table, which maps task names to their latest tasks, so that one write
//! at a time changes each entry. Such a lock is a *claim*.

use danube_core::Offset;
use danube_core::task::KeyHash;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::Notify;

/// The state of a queue's sessions (named workflows) that its actor shares with request handlers.
#[derive(Debug, Default)]
pub(in crate::topic) struct SessionState {
    /// The task name table's keys that are locked by a pending write, each with the lowest offset
    /// in the steps topic that the write may need. The map is bounded by the requests in progress.
    claimed: Mutex<BTreeMap<KeyHash, Option<Offset>>>,
    released: Notify,
    /// Notified when the journal records that a finished task has handed over its signals and
    /// published any successor.
    pub(in crate::topic) handed_over: Notify,
    /// Whether the refusal of a second subscription has been logged.
    pub(super) has_warned: AtomicBool,
}

/// A lock on some entries of the name table. Keep it until the log has completed the write.
pub(super) struct Claim {
    state: Arc<SessionState>,
    keys: Vec<KeyHash>,
}

impl SessionState {
    pub(super) fn try_claim(
        self: &Arc<Self>,
        keys: &[KeyHash],
        steps_from: Option<Offset>,
    ) -> Option<Claim> {
        let mut claimed = self.claimed.lock();
        if keys.iter().any(|key| claimed.contains_key(key)) {
            return None;
        }
        claimed.extend(keys.iter().map(|key| (*key, steps_from)));
        Some(Claim { state: Arc::clone(self), keys: keys.to_vec() })
    }

    pub(super) async fn claim(
        self: &Arc<Self>,
        keys: &[KeyHash],
        steps_from: Option<Offset>,
    ) -> Claim {
        loop {
            let released = self.released.notified();
            if let Some(claim) = self.try_claim(keys, steps_from) {
                return claim;
            }
            released.await;
        }
    }

    pub(super) fn oldest_record(&self) -> Option<Offset> {
        self.claimed.lock().values().flatten().copied().min()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claimed = self.state.claimed.lock();
        for key in &self.keys {
            claimed.remove(key);
        }
        drop(claimed);
        self.state.released.notify_waiters();
    }
}
