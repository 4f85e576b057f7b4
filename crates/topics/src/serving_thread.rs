//! Runs a single-threaded runtime whose thread writes a lone publish itself, instead of waking the
//! log's writer and waiting to be woken by it.
//!
//! The serving thread stops driving the Tokio runtime while it writes to the log. If the write is
//! slow, a spare thread, the *standby thread*, takes over the runtime with all its tasks, sockets
//! and timers.
//!
//! Invariant: a stalled write delays other tasks by about two [`CHECK_INTERVAL`]s.

use danube_broker_node::watchdog::SERVING_THREAD;
use danube_store::{PendingAppends, WriterWakeup};
use std::cell::OnceCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, Thread};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;

/// How often the standby thread checks whether a write has stalled.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// The number of checks without a write after which the standby thread sleeps until the next one.
const IDLE_CHECKS_MAX: u32 = 20;

thread_local! {
    /// Set only on a serving thread that has a standby.
    static LONE_WRITES: OnceCell<mpsc::Sender<WriterWakeup>> = const { OnceCell::new() };
}

/// Submits `appends` to the log. A serving thread writes a lone one once its ready tasks have run.
pub fn submit_appends(mut appends: PendingAppends) {
    LONE_WRITES.with(|writes| match writes.get() {
        // A write that does not fit is dropped, which wakes the log's writer.
        Some(writes) => drop(appends.send_lone().map(|write| writes.try_send(write))),
        None => appends.send(),
    });
}

/// Starts the runtime, its serving thread and the standby. They run until the process ends.
///
/// # Errors
/// The operating system's, if it cannot create the runtime or a thread.
pub fn start_serving_thread() -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let shared = Arc::new(Shared { runtime, phase: AtomicU64::new(0) });
    let handle = shared.runtime.handle().clone();
    let watched = Arc::clone(&shared);
    let named = |name: &str| thread::Builder::new().name(name.to_owned());
    let standby = named("serving-standby").spawn(move || watched.stand_by())?;
    named(SERVING_THREAD).spawn(move || shared.serve(standby.thread()))?;
    Ok(handle)
}

struct Shared {
    runtime: Runtime,
    /// Counts the starts and ends of writes, so it is odd during one.
    phase: AtomicU64,
}

impl Shared {
    fn serve(&self, standby: &Thread) {
        let (sender, mut writes) = mpsc::channel(1);
        LONE_WRITES.with(|slot| drop(slot.set(sender)));
        while let Some(write) = self.runtime.block_on(writes.recv()) {
            // Publishes on other connections may have made it a group.
            if write.is_lone() {
                self.phase.fetch_add(1, SeqCst);
                standby.unpark();
                write.write_here();
                self.phase.fetch_add(1, SeqCst);
            }
        }
    }

    #[expect(clippy::disallowed_methods, reason = "this thread sleeps outside the runtime")]
    fn stand_by(&self) {
        let mut idle_checks = 0;
        loop {
            let phase = self.phase.load(SeqCst);
            thread::sleep(CHECK_INTERVAL);
            if self.phase.load(SeqCst) != phase {
                idle_checks = 0;
            } else if phase % 2 == 1 {
                self.runtime.block_on(async {
                    while self.phase.load(SeqCst) == phase {
                        tokio::time::sleep(CHECK_INTERVAL).await;
                    }
                });
            } else if idle_checks < IDLE_CHECKS_MAX {
                idle_checks += 1;
            } else {
                thread::park();
            }
        }
    }
}
