//! Decides when a broker cannot serve because of its disk or a blocked thread, and whether it then
//! gives up its topics.
//!
//! Time is counted in checks, so that a pause of the whole process is blamed on nothing. A thread
//! that runs or waits for a processor is only busy, however long it takes.
//!
//! Invariant: a broker steps aside only after it has seen another one that can serve.

#[cfg(test)]
mod tests;

use danube_catalog::{Catalog, RaftMemberStatus};
use danube_core::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause between two checks.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of checks for which an operation must block, or the log must fail.
pub const FAULT_CHECKS: u32 = 10;
/// The same for a stopped catalog. The leader soon declares such a broker dead anyway, so this only
/// leaves the others time to probe their disks.
const STOPPED_CATALOG_CHECKS: u32 = 4;
/// An operation that has blocked for this many checks makes its broker suspect.
const SUSPECT_AFTER_CHECKS: u32 = 3;
/// A broker stays suspect for this many checks, so that the first one to recover from a shared
/// fault does not get the topics of the others.
const SUSPECT_FOR_CHECKS: u32 = 5;
/// A log is too slow once its writes or syncs have blocked at [`SLOW_FROM`] of this many checks,
/// which takes operations of 4 s or more. That lasts until they have at fewer than [`SLOW_UNTIL`].
const SLOW_WINDOW_CHECKS: u32 = 20;
const SLOW_FROM: u32 = 15;
const SLOW_UNTIL: u32 = 10;
/// The disk is probed once uploads have been unhealthy for this many checks.
const UPLOAD_PROBLEM_CHECKS: u32 = 3;

/// A part of the broker whose operations are timed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    LogWriter,
    /// The log's background syncs.
    LogSync,
    /// The watchdog's own write to the log's directory.
    DiskProbe,
    CatalogWriter,
    /// The serving thread with this index.
    ServingThread(usize),
    /// The watchdog's empty task, which any serving thread may run.
    Heartbeat,
}

/// Why a broker cannot serve, in the order in which causes are preferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    LogHangs,
    LogFails,
    ThreadBlocked,
    CatalogFails,
}

impl Part {
    fn cause(self) -> Cause {
        match self {
            Part::LogWriter | Part::LogSync | Part::DiskProbe => Cause::LogHangs,
            Part::CatalogWriter => Cause::CatalogFails,
            Part::ServingThread(_) | Part::Heartbeat => Cause::ThreadBlocked,
        }
    }
}

/// Whether the log can be written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogStatus {
    #[default]
    Working,
    /// Writes fail for lack of space. That ends no stream, because consumers free the space.
    Full,
    Failing,
}

/// What one check has found.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// The parts that are not idle, each with a number that changes whenever it makes progress.
    pub pending: BTreeMap<Part, u64>,
    pub log: LogStatus,
    pub has_catalog_stopped: bool,
    /// Whether the last probe of the disk has failed, other than for lack of space.
    pub has_probe_failed: bool,
    pub has_upload_problem: bool,
    /// Whether another broker has asked for a probe since the last check.
    pub is_probe_requested: bool,
}

/// What the driver must do after a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effects {
    /// Write a test file, unless the last one is still being written.
    pub probe_disk: bool,
    /// Ask the other brokers for their health, and for a probe of their disks. An idle broker does
    /// not know otherwise that it shares the fault.
    pub ask_peers: bool,
}

/// The watchdog's verdict on its broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdict {
    pub cause: Option<Cause>,
    /// Whether other brokers must not count on this one to take their topics.
    pub is_suspect: bool,
    /// Whether the broker ends and refuses native streams, and stops its topics that can fail over.
    pub has_stepped_aside: bool,
    /// Whether the broker declares itself dead.
    pub must_fail_over: bool,
    /// Whether the broker moves away the topics that only its failing disk has.
    pub must_drain: bool,
}

/// Times one pending operation.
#[derive(Debug, Clone, Copy)]
struct Timer {
    operation: u64,
    /// The checks since the one that first found it.
    checks: u32,
    /// One bit for each recent check, set if its thread was blocked. The latest is the lowest.
    blocked: u32,
    /// It stays set until the operation ends, even if its thread seems to run meanwhile.
    is_overdue: bool,
}

impl Timer {
    fn blocked_checks(self) -> u32 {
        (self.blocked & ((1 << FAULT_CHECKS) - 1)).count_ones()
    }

    fn advance(mut self, is_blocked: bool) -> Timer {
        self.checks = self.checks.saturating_add(1);
        self.blocked = (self.blocked << 1) | u32::from(is_blocked);
        // A majority is enough, because a thread that polls for its disk is runnable now and then.
        self.is_overdue |= self.checks >= FAULT_CHECKS && self.blocked_checks() > FAULT_CHECKS / 2;
        self
    }
}

/// Finds a part of the log whose operations end, but block for seconds one after another.
#[derive(Debug, Default)]
struct Slowness {
    /// One bit for each recent check, set if it found a blocked operation.
    blocked: u32,
    is_too_slow: bool,
}

impl Slowness {
    fn on_check(&mut self, timer: Option<&Timer>) {
        // Leave out the rest of a hang, so that the state of a single one ends with it.
        if timer.is_some_and(|timer| timer.is_overdue) {
            return;
        }
        let is_blocked = timer.map_or(0, |timer| timer.blocked & 1);
        self.blocked = (self.blocked << 1 | is_blocked) & ((1 << SLOW_WINDOW_CHECKS) - 1);
        let limit = if self.is_too_slow { SLOW_UNTIL } else { SLOW_FROM };
        self.is_too_slow = self.blocked.count_ones() >= limit;
    }
}

/// One broker's watchdog.
#[derive(Debug)]
pub struct Watchdog {
    node: NodeId,
    timers: BTreeMap<Part, Timer>,
    writer: Slowness,
    sync: Slowness,
    /// The numbers of consecutive checks that have found each condition.
    log_failures: u32,
    catalog_failures: u32,
    upload_problems: u32,
    suspect_checks_left: u32,
    cause: Option<Cause>,
    /// Whether another broker was able to serve at some time since `cause` was set.
    has_successor: bool,
}

fn count(checks: u32, is_found: bool) -> u32 {
    if is_found { checks.saturating_add(1) } else { 0 }
}

impl Watchdog {
    pub fn new(node: NodeId) -> Watchdog {
        Watchdog {
            node,
            timers: BTreeMap::new(),
            writer: Slowness::default(),
            sync: Slowness::default(),
            log_failures: 0,
            catalog_failures: 0,
            upload_problems: 0,
            suspect_checks_left: 0,
            cause: None,
            has_successor: false,
        }
    }

    /// Handles a check. `is_runnable` says whether a part's thread runs or waits for a processor,
    /// and is called only for parts that have made no progress.
    pub fn on_check(&mut self, found: &Observation, is_runnable: impl Fn(Part) -> bool) -> Effects {
        self.advance_timers(&found.pending, is_runnable);
        self.writer.on_check(self.timers.get(&Part::LogWriter));
        self.sync.on_check(self.timers.get(&Part::LogSync));
        self.log_failures = count(self.log_failures, found.log == LogStatus::Failing);
        self.catalog_failures = count(self.catalog_failures, found.has_catalog_stopped);
        self.upload_problems = count(self.upload_problems, found.has_upload_problem);
        self.cause = self.find_cause();
        self.has_successor &= self.cause.is_some();

        let has_fault = self.log_failures > 0
            || self.catalog_failures > 0
            || self.is_log_too_slow()
            || self.timers.values().any(|timer| timer.blocked_checks() >= SUSPECT_AFTER_CHECKS);
        self.suspect_checks_left = if has_fault || found.has_probe_failed {
            SUSPECT_FOR_CHECKS
        } else {
            self.suspect_checks_left.saturating_sub(1)
        };
        // A broker that is not ready, or refuses publishes because it cannot upload, gets no writes
        // that would show the state of its disk.
        let probe_disk = found.log != LogStatus::Working
            || found.has_probe_failed
            || found.is_probe_requested
            || self.upload_problems >= UPLOAD_PROBLEM_CHECKS;
        Effects { probe_disk, ask_peers: has_fault && !self.has_successor }
    }

    fn advance_timers(
        &mut self,
        pending: &BTreeMap<Part, u64>,
        is_runnable: impl Fn(Part) -> bool,
    ) {
        let advance = |(&part, &operation): (&Part, &u64)| {
            let timer = match self.timers.get(&part) {
                Some(timer) if timer.operation == operation => timer.advance(!is_runnable(part)),
                _ => Timer { operation, checks: 0, blocked: 0, is_overdue: false },
            };
            (part, timer)
        };
        self.timers = pending.iter().map(advance).collect();
    }

    fn is_log_too_slow(&self) -> bool {
        self.writer.is_too_slow || self.sync.is_too_slow
    }

    fn find_cause(&self) -> Option<Cause> {
        let overdue = self.timers.iter().filter(|(_, timer)| timer.is_overdue);
        let log = (self.log_failures >= FAULT_CHECKS).then_some(Cause::LogFails);
        let catalog =
            (self.catalog_failures >= STOPPED_CATALOG_CHECKS).then_some(Cause::CatalogFails);
        let slow = self.is_log_too_slow().then_some(Cause::LogHangs);
        overdue.map(|(part, _)| part.cause()).chain(slow).chain(log).chain(catalog).min()
    }

    /// Handles the responses to [`Effects::ask_peers`]. `members` includes this broker, and has
    /// `cannot_serve` set for each one that is suspect. It is `None` if this broker's own Raft
    /// thread did not respond, in which case the leader declares it dead for its silence.
    pub fn on_peers(&mut self, members: Option<&[RaftMemberStatus]>, view: &Catalog) {
        let mut others = view
            .brokers()
            .filter(|(node, broker)| *node != self.node && broker.accepts_topics())
            .map(|(node, _)| node);
        let has_successor = match members {
            Some(members) => has_quorum(members) && others.any(|node| can_serve(members, node)),
            None => others.next().is_some(),
        };
        self.has_successor |= has_successor && self.cause.is_some();
    }

    pub fn verdict(&self, view: &Catalog) -> Verdict {
        let is_suspect = self.suspect_checks_left > 0;
        let staying = Verdict { cause: self.cause, is_suspect, ..Verdict::default() };
        if !self.has_successor {
            return staying;
        }
        let has_pinned_topics = view.pinned_count(self.node) > 0;
        let has_stepped_aside = view.has_remote_logs() || !has_pinned_topics;
        // A log that rejects writes may still be read, so the topics that cannot fail over are
        // moved. That comes last, because a broker that is declared dead moves nothing.
        let must_drain = self.cause == Some(Cause::LogFails)
            && has_pinned_topics
            && !(has_stepped_aside && self.has_failovers_left(view));
        let must_fail_over = has_stepped_aside && !must_drain;
        Verdict { has_stepped_aside, must_fail_over, must_drain, ..staying }
    }

    fn has_failovers_left(&self, view: &Catalog) -> bool {
        view.failovers_from(self.node).next().is_some()
            || view.has_topics_awaiting_failover(self.node)
    }
}

fn has_quorum(members: &[RaftMemberStatus]) -> bool {
    let voters = || members.iter().filter(|member| member.is_voter);
    voters().filter(|voter| voter.is_alive).count() * 2 > voters().count()
}

fn can_serve(members: &[RaftMemberStatus], node: NodeId) -> bool {
    members.iter().any(|member| member.node == node && member.is_alive && !member.cannot_serve)
}
