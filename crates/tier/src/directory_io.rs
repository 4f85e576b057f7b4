//! Runs the small file operations of an upload on other threads, because a disk may hang.
//!
//! Invariant: the operations on one directory run one at a time. A write that outlives its
//! cancelled caller therefore cannot replace a later one, and a hung disk blocks only one thread.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

type Turn = tokio::sync::Mutex<()>;

/// The directories that have an operation running or waiting.
static TURNS: Mutex<BTreeMap<PathBuf, Weak<Turn>>> = Mutex::new(BTreeMap::new());

fn turn_of(dir: &Path) -> Arc<Turn> {
    let mut turns = TURNS.lock();
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(dir).and_then(Weak::upgrade).unwrap_or_default();
    turns.insert(dir.to_owned(), Arc::downgrade(&turn));
    turn
}

/// Runs `work` on `dir` after all earlier calls for that directory have finished theirs.
pub(crate) async fn run_in_order<T: Send + 'static>(
    dir: &Path,
    work: impl FnOnce(&Path) -> T + Send + 'static,
) -> T {
    let turn = turn_of(dir).lock_owned().await;
    let dir = dir.to_owned();
    let running = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work(&dir)
    });
    match running.await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}
