//! The audit log: who changed what, and who was denied.
//!
//! Calls hand in what happened and are answered once that is on the disk. One task writes it to a topic like
//! any other, which people read, subscribe to and keep as long as they like; nobody else can write there. How a
//! line looks, and that none can be changed unseen, is up to [`danube_keys::Chain`].
//!
//! Law: no administrative change is made while the log cannot be written. Denials never fill the disk: above
//! so many in a second they are counted.

use danube_core::{Fault, WallMs};
use danube_keys::AuditEntry;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::{mpsc, oneshot};

/// Entries that may wait for the log.
const WAITING_MAX: usize = 1_024;
/// Denials in one second that get a line.
const DENIALS_MAX: u32 = 20;

/// What is written, and who waits for it.
type Wanted = (AuditEntry, oneshot::Sender<Result<(), Fault>>);

/// Where calls hand in what happened.
pub struct Audit {
    entries: mpsc::Sender<Wanted>,

    denials: Mutex<Denials>,
    /// The last line was not written.
    is_failing: Arc<AtomicBool>,
}

/// The writer's end of an [`Audit`].
pub struct AuditQueue {
    /// Entries to write, each with the sender for the result of its write.
    pub entries: mpsc::Receiver<Wanted>,
    /// To be set by the writer while its last write has failed.
    pub is_failing: Arc<AtomicBool>,
}

/// How many denials there were.
#[derive(Default)]
struct Denials {
    second: u64,
    written: u32,
    missed: u64,
}

impl Denials {
    /// Whether one at `now` gets a line; then how many before it got none.
    fn take(&mut self, now: WallMs) -> Option<u64> {
        if self.second != now.0 / 1_000 {
            (self.second, self.written) = (now.0 / 1_000, 0);
        }
        if self.written == DENIALS_MAX {
            self.missed += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.missed))
    }
}

impl Audit {
    /// Returns the end for callers and the end for the task that writes the audit topic.
    pub fn new() -> (Audit, AuditQueue) {
        let (tx, rx) = mpsc::channel(WAITING_MAX);
        let is_failing = Arc::new(AtomicBool::new(false));
        let queue = AuditQueue { entries: rx, is_failing: Arc::clone(&is_failing) };
        (Audit { entries: tx, denials: Mutex::default(), is_failing }, queue)
    }

    /// Writes who was denied what, unless there were too many just now.
    pub(crate) async fn denied(&self, entry: AuditEntry) {
        let missed = self.denials.lock().take(entry.at);
        if let Some(missed) = missed
            && let Err(fault) = self.write(AuditEntry { missed, ..entry }).await
        {
            tracing::error!(%fault, "a denial is not in the audit log");
        }
    }

    /// The same, without waiting for the log.
    pub(crate) fn denied_meanwhile(&self, entry: AuditEntry) {
        let mut denials = self.denials.lock();
        let Some(missed) = denials.take(entry.at) else { return };
        let (written, _) = oneshot::channel();
        if self.entries.try_send((AuditEntry { missed, ..entry }, written)).is_err() {
            denials.missed += missed + 1;
        }
    }

    /// Writes an entry; when this returns, it is as safe as the log's topic promises.
    ///
    /// # Errors
    /// Why it is not written.
    pub(crate) async fn write(&self, entry: AuditEntry) -> Result<(), Fault> {
        let (written, answer) = oneshot::channel();
        let stopping = || Fault::retry("the broker is stopping; try again");
        self.entries.send((entry, written)).await.map_err(|_| stopping())?;
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Whether the last line could not be written.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_denials_is_counted_and_not_written() {
        let mut denials = Denials::default();
        let taken: Vec<_> = (0..50).map(|_| denials.take(WallMs(7_100))).collect();
        assert_eq!(taken.iter().filter(|line| **line == Some(0)).count(), DENIALS_MAX as usize);
        assert_eq!(denials.take(WallMs(8_000)), Some(30));
        assert_eq!(denials.take(WallMs(8_001)), Some(0));
    }
}
