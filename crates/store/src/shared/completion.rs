//! The callbacks of writes, and how their results reach the caller: by a direct call, or in lists
//! through a [`CompletionSink`].
//!
//! Invariant: a sink receives completions in the order in which direct calls would have been made.

use crate::error::AppendError;
use danube_core::prefetch::CacheLines;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Capacity that a list of completions retains between deliveries.
const COMPLETIONS_KEEP: usize = 1024;

/// A callback together with its result. Dropping it drops the callback uncalled.
pub struct Completion(Box<dyn Ready>);

impl Completion {
    /// Calls the callback. A panic in it is caught and logged.
    pub fn run(self) {
        call_guarded(|| self.0.run());
    }
}

impl fmt::Debug for Completion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Completion").finish_non_exhaustive()
    }
}

/// Receives completions, so that they run on a thread of the caller's choice.
pub trait CompletionSink: Send + Sync {
    /// Drains `completions`, which must be run in order and after those of earlier calls. Any
    /// thread may call this, including the writer, so it must not block.
    fn deliver(&self, completions: &mut Vec<Completion>);
}

/// Calls code of the log's user. Catches a panic, so that it cannot kill the calling thread.
pub(super) fn call_guarded(call: impl FnOnce()) {
    if catch_unwind(AssertUnwindSafe(call)).is_err() {
        tracing::error!(
            "a completion callback of the log panicked; its request may never complete"
        );
    }
}

/// A callback with space for its result, so that completing it allocates nothing.
struct Slot<T, F> {
    result: Option<Result<T, AppendError>>,
    callback: F,
}

trait Waiting<T>: Send {
    fn fill(self: Box<Self>, result: Result<T, AppendError>) -> Completion;
}

trait Ready: Send {
    fn run(self: Box<Self>);
}

impl<T: Send + 'static, F: FnOnce(Result<T, AppendError>) + Send + 'static> Waiting<T>
    for Slot<T, F>
{
    fn fill(mut self: Box<Self>, result: Result<T, AppendError>) -> Completion {
        self.result = Some(result);
        Completion(self)
    }
}

impl<T: Send, F: FnOnce(Result<T, AppendError>) + Send> Ready for Slot<T, F> {
    fn run(self: Box<Self>) {
        if let Some(result) = self.result {
            (self.callback)(result);
        }
    }
}

/// The callback of a request to the writer, and the sink that is to run it, if any.
pub(crate) struct WriteCallback<T> {
    slot: Box<dyn Waiting<T>>,
    sink: Option<Arc<dyn CompletionSink>>,
}

impl<T: Send + 'static> WriteCallback<T> {
    pub(crate) fn new(
        sink: Option<Arc<dyn CompletionSink>>,
        callback: impl FnOnce(Result<T, AppendError>) + Send + 'static,
    ) -> WriteCallback<T> {
        WriteCallback { slot: Box::new(Slot { result: None, callback }), sink }
    }

    /// Completes a request that never reached the writer, on this thread.
    pub(crate) fn complete_now(self, result: Result<T, AppendError>) {
        self.slot.fill(result).run();
    }

    /// Returns the CPU cache lines of the callback and its result.
    pub(crate) fn lines(&self) -> CacheLines {
        CacheLines::of(&*self.slot)
    }
}

/// Collects one list of completions per sink. Dropping it delivers them.
#[derive(Default)]
pub(crate) struct Completions {
    sinks: Vec<Arc<dyn CompletionSink>>,
    /// The list of each of `sinks`, followed by empty lists for reuse.
    lists: Vec<Vec<Completion>>,
}

impl Completions {
    /// Adds `done` to the list of its sink, or calls it at once if it has none.
    pub(crate) fn add<T>(
        &mut self,
        done: Option<WriteCallback<T>>,
        result: Result<T, AppendError>,
    ) {
        let Some(WriteCallback { slot, sink }) = done else { return };
        let completion = slot.fill(result);
        let Some(sink) = sink else { return completion.run() };
        let known = self.sinks.iter().position(|known| Arc::ptr_eq(known, &sink));
        let at = known.unwrap_or_else(|| {
            self.sinks.push(sink);
            self.sinks.len() - 1
        });
        if at == self.lists.len() {
            self.lists.push(Vec::new());
        }
        self.lists[at].push(completion);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sinks.is_empty()
    }

    /// Hands each sink its list. Call this before blocking on anything.
    pub(crate) fn deliver(&mut self) {
        for (sink, list) in self.sinks.drain(..).zip(&mut self.lists) {
            call_guarded(|| sink.deliver(list));
            // Only a sink that panicked leaves any.
            list.drain(..).for_each(Completion::run);
            list.shrink_to(COMPLETIONS_KEEP);
        }
    }
}

impl Drop for Completions {
    fn drop(&mut self) {
        self.deliver();
    }
}
