//! What a store tells of its disk, and how it finds out that a failure is over.

use super::Store;
use crate::shared::Command;
use crate::shared::health::Failing;
use std::io::IoSlice;
use std::sync::atomic::Ordering::Relaxed;

impl Store {
    /// What is wrong, if nothing can be written.
    pub fn failing(&self) -> Option<Failing> {
        if self.shared.commands.is_closed() {
            let why = "the log has ended; start the broker again".to_owned();
            return Some(Failing { since: self.shared.options.clock.wall(), why });
        }
        self.shared.health.failing.lock().clone()
    }

    /// Calls `done`, or drops it, once the disk has answered for everything that was written so far, well or not.
    pub fn when_synced(&self, done: impl FnOnce() + Send + 'static) {
        drop(self.shared.commands.push_always(Command::Sync(Box::new(|_| done()))));
    }

    /// Whether the disk is so full that only what is small is taken.
    pub fn is_full(&self) -> bool {
        self.shared.disk_full.load(Relaxed)
    }

    /// How often a write has found no room. A disk counts as full until something large fits, however long
    /// nobody tries: this tells whether it still is.
    pub fn refusals(&self) -> u64 {
        self.shared.health.refusals.load(Relaxed)
    }

    /// Where nothing could be written, tries whether that is over: else a broker that is sent no
    /// more messages because of it would never know. Takes as long as the disk does; returns at once
    /// while somebody else is at it.
    pub fn probe(&self) {
        let Some(_alone) = self.shared.health.probing.try_lock() else { return };
        if self.shared.health.failing.lock().is_none() {
            return;
        }
        let (disk, path) = (&self.shared.disk, self.shared.options.dir.join("probe.new"));
        // One that a crash left there.
        let _ = disk.remove(&path);
        let written = disk.create(&path).and_then(|file| {
            file.write_at(0, &mut [IoSlice::new(b"danube")])?;
            file.sync_data()
        });
        let _ = disk.remove(&path);
        if written.is_ok() {
            self.shared.disk_works();
        }
    }
}
