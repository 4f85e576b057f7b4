//! Finds out whether the serving threads make progress, and whether a thread is blocked.
//!
//! Progress comes from counters that Tokio keeps anyway, so it costs the serving threads nothing.
//! Only Linux shows whether a thread is runnable. Elsewhere a serving thread never counts as
//! blocked, because it may be waiting for a processor.

use danube_protocol::watchdog::Part;
use std::fs;
use std::io;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// The name of a broker's only serving thread. If there are several, each has a number after it.
pub const SERVING_THREAD: &str = "serving";
/// The threads on which an operation of the journal, or a probe of its disk, may depend.
const LOG_THREADS: [&str; 4] = ["journal-writer", "journal-sync", "journal-commit", PROBE_THREAD];
const PROBE_THREAD: &str = "journal-probe";
const CATALOG_THREADS: [&str; 2] = ["danube-meta", "danube-meta-io"];

/// Starts a runtime with this many `workers`, whose threads are named so that the watchdog finds
/// them.
///
/// # Errors
/// Fails if the runtime cannot be started.
pub fn start_serving_threads(workers: usize) -> io::Result<Runtime> {
    let started = AtomicUsize::new(0);
    let next_name = move || match started.fetch_add(1, Relaxed) {
        index if index < workers => format!("{SERVING_THREAD}-{index}"),
        _ => "blocking".to_owned(),
    };
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(workers).thread_name_fn(next_name).enable_all().build()?;
    // Workers and blocking tasks share one queue of Tokio's threads. A thread that is started for
    // a blocking task could otherwise overtake a named one, and become a worker.
    let metrics = runtime.metrics();
    while (0..workers).any(|index| metrics.worker_park_count(index) == 0) {
        std::thread::yield_now();
    }
    Ok(runtime)
}

pub(super) fn watchdog_thread_names() -> impl Fn() -> String + Send + Sync + 'static {
    let started = AtomicUsize::new(0);
    move || if started.fetch_add(1, Relaxed) == 0 { "watchdog" } else { PROBE_THREAD }.to_owned()
}

/// The workers of the runtime that serves clients.
pub(super) struct ServingThreads {
    runtime: Handle,
    /// An empty task. It shows a thread that is blocked where Tokio counts it as idle.
    heartbeat: JoinHandle<()>,
    heartbeats: u64,
}

impl ServingThreads {
    pub(super) fn new(runtime: Handle) -> ServingThreads {
        ServingThreads { heartbeat: runtime.spawn(async {}), runtime, heartbeats: 0 }
    }

    /// Returns the parts that are not idle, each with a number that changes with its progress.
    pub(super) fn pending(&mut self) -> Vec<(Part, u64)> {
        let metrics = self.runtime.metrics();
        let active = |index| {
            // The count is odd while the worker is parked. A worker that never parks adds to its
            // busy time after every few dozen tasks.
            let count = metrics.worker_park_unpark_count(index);
            let busy_ns = metrics.worker_total_busy_duration(index).as_nanos() as u64;
            let progress = count.wrapping_add(busy_ns);
            count.is_multiple_of(2).then_some((Part::ServingThread(index), progress))
        };
        let mut pending: Vec<_> = (0..metrics.num_workers()).filter_map(active).collect();
        if self.heartbeat.is_finished() {
            self.heartbeat = self.runtime.spawn(async {});
            self.heartbeats += 1;
        }
        pending.push((Part::Heartbeat, self.heartbeats));
        pending
    }
}

struct ThreadState {
    name: String,
    is_runnable: bool,
}

impl ThreadState {
    /// Parses a thread's `stat` file, which begins with `ID (NAME) STATE`.
    fn parse(stat: &str) -> Option<ThreadState> {
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        Some(ThreadState { name: name.to_owned(), is_runnable: rest.starts_with('R') })
    }
}

/// The states of this process's threads at one moment.
pub(super) struct ThreadStates(Vec<ThreadState>);

impl ThreadStates {
    pub(super) fn read() -> ThreadStates {
        let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
        let stats = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
        ThreadStates(stats.filter_map(|stat| ThreadState::parse(&stat)).collect())
    }

    /// Returns whether a thread that works for `part` runs or waits for a processor.
    pub(super) fn is_runnable(&self, part: Part) -> bool {
        match part {
            Part::LogWriter | Part::LogSync | Part::DiskProbe => {
                self.is_any_runnable(|name| LOG_THREADS.contains(&name)).unwrap_or(false)
            }
            Part::CatalogWriter => {
                self.is_any_runnable(|name| CATALOG_THREADS.contains(&name)).unwrap_or(false)
            }
            // Tokio does not say which thread runs which worker.
            Part::ServingThread(_) | Part::Heartbeat => {
                self.is_any_runnable(|name| name.starts_with(SERVING_THREAD)).unwrap_or(true)
            }
        }
    }

    /// Returns `None` if no thread has such a name.
    fn is_any_runnable(&self, is_selected: impl Fn(&str) -> bool) -> Option<bool> {
        let selected = self.0.iter().filter(|thread| is_selected(&thread.name));
        selected.map(|thread| thread.is_runnable).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_counts_as_blocked_only_if_all_serving_threads_are_known_to_sleep() {
        let is_runnable = |stats: &[&str]| {
            let states = stats.iter().filter_map(|stat| ThreadState::parse(stat));
            ThreadStates(states.collect()).is_runnable(Part::ServingThread(1))
        };
        assert!(is_runnable(&["7 (serving-0) R 1 2", "8 (serving-1) S 1 2"]));
        assert!(!is_runnable(&["7 (serving-0) S 1 2", "8 (serving-1) D 1 2", "9 (a) R 1 2"]));
        assert!(!is_runnable(&["7 (serving) R (b) S 1 2"]));
        assert!(is_runnable(&[]));
    }

    #[test]
    fn a_blocked_worker_makes_no_progress_while_another_does() {
        let runtime = start_serving_threads(3).expect("threads");
        let mut threads = ServingThreads::new(runtime.handle().clone());
        let (name_tx, name_rx) = std::sync::mpsc::sync_channel(0);
        let (release, released) = std::sync::mpsc::sync_channel::<()>(0);
        runtime.spawn(async move {
            name_tx.send(std::thread::current().name().map(str::to_owned)).expect("awaited");
            released.recv().expect_err("the sender is dropped");
        });
        let name = name_rx.recv().expect("the task runs").expect("it has a name");
        assert!(name.starts_with(SERVING_THREAD), "{name}");
        let mut unchanged = threads.pending();
        unchanged.retain(|(part, _)| *part != Part::Heartbeat);
        runtime.block_on(runtime.spawn(async {})).expect("another worker runs it");
        let after = threads.pending();
        assert!(unchanged.iter().any(|before| after.contains(before)));
        drop(release);
    }
}
