//! Reports what a starting broker is waiting for, each time that changes.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Combines the current startup step with the obstacle, such as missing voters, that keeps every
/// step from succeeding. An obstacle is reported instead of the step.
pub(crate) struct WaitReporter(Mutex<ReporterState>);

struct ReporterState {
    step: String,
    obstacle: Option<String>,
    reported: Option<String>,
    on_change: Box<dyn FnMut(String) + Send>,
}

impl WaitReporter {
    pub(crate) fn new(on_change: impl FnMut(String) + Send + 'static) -> WaitReporter {
        WaitReporter(Mutex::new(ReporterState {
            step: "waiting for the voters to elect a leader".to_owned(),
            obstacle: None,
            reported: None,
            on_change: Box::new(on_change),
        }))
    }

    pub(crate) fn set_step(&self, step: impl Into<String>) {
        let mut state = self.lock();
        state.step = step.into();
        state.report();
    }

    pub(crate) fn set_obstacle(&self, obstacle: Option<String>) {
        let mut state = self.lock();
        if state.obstacle != obstacle {
            state.obstacle = obstacle;
            state.report();
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReporterState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReporterState {
    fn report(&mut self) {
        let reason = self.obstacle.as_ref().unwrap_or(&self.step);
        if self.reported.as_ref() != Some(reason) {
            self.reported = Some(reason.clone());
            (self.on_change)(reason.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_obstacle_hides_the_step_and_only_changes_are_reported() {
        let (reported_tx, reported) = std::sync::mpsc::sync_channel(8);
        let reporter = WaitReporter::new(move |reason| reported_tx.send(reason).unwrap());
        reporter.set_obstacle(None);
        reporter.set_step("first");
        reporter.set_step("first");
        reporter.set_obstacle(Some("obstacle".to_owned()));
        reporter.set_step("second");
        reporter.set_obstacle(None);
        assert_eq!(reported.try_iter().collect::<Vec<_>>(), ["first", "obstacle", "second"]);
    }
}
