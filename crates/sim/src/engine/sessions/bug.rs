//! Bugs that are planted around the rules of sessions, to show that the checks detect them.

pub(super) const NAMES: &str = "a name has at most one unfinished task";
pub(super) const KEPT: &str = "a stored signal is taken, reported, or on its way";
pub(super) const ONCE: &str = "a signal is taken once, and then not reported";
pub(super) const ORDER: &str = "signals are taken in their sender's order";
pub(super) const STARTS: &str = "a signal starts at most one task";
pub(super) const DEFERRALS: &str = "a deferral fires once, at the end of its chain";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionBug {
    /// A start does not compare the name's entry with the one that it has looked up.
    StartIsUnconditional,
    /// A lookup does not wait for the handover of a finished task.
    HandoverIsNotAwaited,
    /// A repeated job does not know which task it has published.
    HandoverPublishesAgain,
    /// A signal does not make its task's end begin a handover.
    SignalsAreUntracked,
    /// A first log is not journaled with its message.
    FirstLogIsVolatile,
    /// A signal that was given back counts as taken.
    UnwaitIsIgnored,
    /// The ids that earlier tasks have taken are not checked.
    RecentIdsAreIgnored,
    /// A handover passes signals on from the last to the first.
    SignalsAreReversed,
    /// The signal that starts a task keeps its message.
    SignalStartsAgain,
    /// A successor does not get the deferrals of its predecessor.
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
