//! Bugs that are planted around the engine, to show that the checks of the logs detect them.

pub(super) const WAKE_UPS: &str = "a task waits exactly until its log has news";
pub(super) const LEASES: &str = "only the current lease records";
pub(super) const INDEXES: &str = "each index is recorded once";
pub(super) const RETRIES: &str = "retries count from the last step";
pub(super) const ENTRIES: &str = "a log has exactly its committed entries";
pub(super) const SPAWNS: &str = "a spawn is pending until it is confirmed";
pub(super) const CANCELLATIONS: &str = "a cancellation is pending until it is passed on";
pub(super) const REWRITES: &str = "only the expected log is replaced";
pub(super) const LIMITS: &str = "exactly the entries beyond a limit are refused";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogBug {
    /// A request to park a task claims to have read the whole step log, even if entries were added
    /// since.
    WaitSeesEverything,
    /// A request from a stale delivery is accepted as if it came from the current lease holder.
    AnyLeaseRecords,
    /// A repeated step or output record is appended again under the next index.
    RepeatIsNew,
    /// Steps are committed without naming their attempt, so that the lease is not checked.
    StepHasNoAuthor,
    /// A commit is confirmed before it is durable.
    ConfirmedTooEarly,
    /// Acking a task drops its child tasks that are not published yet.
    AckDropsSpawns,
    /// A task's cancellation is marked as propagated before it has reached the task's children.
    CancellationIsForgotten,
    /// A retried task inherits the failed task's step log a second time, which overwrites the steps
    /// that it has recorded since.
    InheritsAgain,
    /// The real sizes of steps and output records are ignored when the size limits are checked.
    SizesAreIgnored,
}

impl LogBug {
    pub const ALL: [LogBug; 9] = [
        LogBug::WaitSeesEverything,
        LogBug::AnyLeaseRecords,
        LogBug::RepeatIsNew,
        LogBug::StepHasNoAuthor,
        LogBug::ConfirmedTooEarly,
        LogBug::AckDropsSpawns,
        LogBug::CancellationIsForgotten,
        LogBug::InheritsAgain,
        LogBug::SizesAreIgnored,
    ];

    /// Returns the name of the invariant that must detect the bug.
    pub fn invariant(self) -> &'static str {
        match self {
            LogBug::WaitSeesEverything => WAKE_UPS,
            LogBug::AnyLeaseRecords => LEASES,
            LogBug::RepeatIsNew => INDEXES,
            LogBug::StepHasNoAuthor => RETRIES,
            LogBug::ConfirmedTooEarly => ENTRIES,
            LogBug::AckDropsSpawns => SPAWNS,
            LogBug::CancellationIsForgotten => CANCELLATIONS,
            LogBug::InheritsAgain => REWRITES,
            LogBug::SizesAreIgnored => LIMITS,
        }
    }
}
