//! Lets a test choose the order and the results of concurrent journal writes and syncs. An
//! operation is named by the fault that makes it fail.

use super::{SimDisk, State, TIMEOUT};
use crate::sim::faults::Fault;
use std::path::Path;
use std::sync::MutexGuard;

#[derive(Debug, Default)]
pub(super) struct Steps {
    /// The blocked operations, each with the name of its thread.
    waiting: Vec<(Fault, String)>,
    /// The operation that may proceed, and whether it fails.
    allowed: Option<(Fault, bool)>,
}

#[allow(dead_code, reason = "the example that shares this module does not step")]
impl SimDisk {
    /// Sets whether each write and sync of the journal waits for [`step`](Self::step).
    pub fn set_stepping(&self, stepping: bool) {
        self.state().steps = stepping.then(Steps::default);
        self.0.1.notify_all();
    }

    /// Waits until `operation` is blocked, and returns the name of its thread.
    pub fn blocked(&self, operation: Fault) -> String {
        let thread = |steps: &Steps| steps.waiting.iter().find(|(op, _)| *op == operation).cloned();
        let state = self.wait_until(self.state(), |steps| thread(steps).is_some());
        state.steps.as_ref().and_then(thread).expect("is stepping").1
    }

    /// Lets the next `operation` proceed and waits for its end.
    pub fn step(&self, operation: Fault, fails: bool) {
        let mut state = self.state();
        state.steps.as_mut().expect("is stepping").allowed = Some((operation, fails));
        drop(self.wait_until(state, |steps| steps.allowed.is_none()));
    }

    pub(super) fn await_step<'a>(
        &self,
        mut state: MutexGuard<'a, State>,
        file: &Path,
        operation: Fault,
    ) -> MutexGuard<'a, State> {
        let Some(steps) = state.steps.as_mut().filter(|_| file.ends_with("journal.new")) else {
            return state;
        };
        steps.waiting.push((operation, std::thread::current().name().unwrap_or("").to_owned()));
        state =
            self.wait_until(state, |steps| steps.allowed.is_some_and(|(op, _)| op == operation));
        let Some(steps) = &mut state.steps else { return state };
        steps.waiting.retain(|(op, _)| *op != operation);
        if steps.allowed.take() == Some((operation, true)) {
            let number = state.number;
            state.plan.faults.push((number..number + 1, operation));
        }
        self.0.1.notify_all();
        state
    }

    fn wait_until<'a>(
        &self,
        state: MutexGuard<'a, State>,
        is_met: impl Fn(&Steps) -> bool,
    ) -> MutexGuard<'a, State> {
        self.0.1.notify_all();
        let waits = |state: &mut State| !state.steps.as_ref().is_none_or(&is_met);
        let (state, waited) =
            self.0.1.wait_timeout_while(state, TIMEOUT, waits).expect("no thread panicked");
        assert!(!waited.timed_out(), "unexpected disk operations: {:?}", state.steps);
        state
    }
}
