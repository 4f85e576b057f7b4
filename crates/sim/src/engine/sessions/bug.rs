//! Bugs that are planted around the rules of sessions, to show that the checks detect them.

pub(super) const NAMES: &str = "a name has at most one unfinished task";
pub(super) const KEPT: &str = "a stored signal is taken, reported, or on its way";
pub(super) const ONCE: &str = "a signal is taken once, and then not reported";
pub(super) const ORDER: &str = "signals are taken in their sender's order";
pub(super) const STARTS: &str = "a signal starts at most one task";
pub(super) const DEFERRALS: &str = "a deferral fires once, at the end of its chain";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionBug {
    /// A start by name does not check that the name still refers to the task that it has looked up.
    StartIsUnconditional,
    /// A lookup by name does not wait until a finished task has handed its signals over to the next
    /// one.
    HandoverIsNotAwaited,
    /// When the transfer of a finished task's signals is retried, it publishes the session's next
    /// task a second time.
    HandoverPublishesAgain,
    /// A task that ends with signals in its log does not hand them over.
    SignalsAreUntracked,
    /// A new task's initial step log is not journaled with its message.
    FirstLogIsVolatile,
    /// A signal that a handler has given back still counts as consumed.
    UnwaitIsIgnored,
    /// A signal's id is not checked against the ids that the session's earlier tasks have consumed.
    RecentIdsAreIgnored,
    /// A finished task passes its signals on to the next task in reverse order.
    SignalsAreReversed,
    /// A signal-with-start request that has started a task keeps its start message, and so can
    /// start a second task.
    SignalStartsAgain,
    /// A task that continues another does not inherit its deferred tasks.
    DeferralsStayBehind,
}

impl SessionBug {
    /// Each bug, with the name of the invariant that must detect it.
    pub const ALL: [(SessionBug, &str); 10] = [
        (SessionBug::StartIsUnconditional, NAMES),
        (SessionBug::HandoverIsNotAwaited, NAMES),
        (SessionBug::HandoverPublishesAgain, NAMES),
        (SessionBug::SignalsAreUntracked, KEPT),
        (SessionBug::FirstLogIsVolatile, KEPT),
        (SessionBug::UnwaitIsIgnored, KEPT),
        (SessionBug::RecentIdsAreIgnored, ONCE),
        (SessionBug::SignalsAreReversed, ORDER),
        (SessionBug::SignalStartsAgain, STARTS),
        (SessionBug::DeferralsStayBehind, DEFERRALS),
    ];
}
