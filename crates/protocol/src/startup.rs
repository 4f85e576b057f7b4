//! Decides whether a starting broker may use its log, by comparing it with the catalog and with
//! the log in remote storage.
//!
//! Invariant: a log that is known to lack acknowledged frames is opened only if an operator has
//! accepted the loss. That consent never overrides a remote log that could not be read.
//!
//! Replicas store a WAL chunk while the log's owner is still syncing it, so a power loss can leave
//! them one chunk ahead. The owner fetches that chunk before it writes, or it would reuse the
//! chunk's sequence numbers.

use danube_catalog::{Catalog, is_audit_topic};
use danube_core::{Incarnation, NodeId};

/// Returns whether `node` may have the only copy of a message outside its audit log: it owns or is
/// receiving a topic, or has an unreplicated suffix to republish.
pub fn holds_messages(view: &Catalog, node: NodeId) -> bool {
    view.broker(node).is_none_or(|broker| !broker.unreplicated_suffixes.is_empty())
        || view.topics().any(|(name, topic)| {
            (topic.owner == node || topic.moving_to == Some(node))
                && !topic.is_stateless()
                && !is_audit_topic(name)
        })
}

/// Returns whether `node`'s log has replicas, and no operator has declared its disk lost. That
/// holds even if most replicas are lost for good, since their Raft group is rebuilt from a
/// remaining one.
pub fn has_replicas(view: &Catalog, node: NodeId) -> bool {
    view.replicates() && view.replica_set(node).is_some() && !view.is_lost(node)
}

/// Returns whether the catalog shows that `node`, in its last run, wrote log frames that may not
/// have been uploaded. A run records the end of its log only after it has written or uploaded
/// something.
pub fn has_local_writes(view: &Catalog, node: NodeId) -> bool {
    view.log_end_of(node) > view.uploaded_end_of(node)
}

/// What a starting broker has found out about its log before opening it.
#[derive(Debug, Clone, Copy)]
pub struct Evidence {
    /// The broker start that last opened the local log, if it has a start marker.
    pub local_start: Option<Incarnation>,
    /// Whether an operator has accepted the loss of data that the local log lacks.
    pub accepts_loss: bool,
    /// Whether the start marker is one that the catalog allows.
    pub matches_catalog: bool,
    /// The last start that the catalog records as having opened the log.
    pub recorded_start: Incarnation,
    /// The end of the log that the catalog records, as a log sequence number.
    pub recorded_end: u64,
    /// Whether the broker's last recorded run itself wrote the log frames before `recorded_end`:
    /// see [`has_local_writes`].
    pub has_local_writes: bool,
    /// Whether the catalog expects messages of this broker: see [`holds_messages`].
    pub holds_messages: bool,
    /// The log in remote storage, if there is one that can be read and was not given up.
    pub remote: Option<RemoteEnd>,
    /// Whether remote storage could not be read, so that it may have a log although `remote` is
    /// `None`.
    pub is_remote_unreadable: bool,
    /// Whether `danube doctor --repair` has removed data that the remote log may still have.
    pub is_repaired: bool,
    /// Whether a later start of a standalone broker wrote the remote log. That process may still be
    /// running, so this one never fences its log.
    pub is_superseded: bool,
    /// Whether the log has replicas on other brokers, which may be ahead of the local copy: see
    /// [`has_replicas`].
    pub is_replicated: bool,
}

impl Evidence {
    /// Returns whether a log that is restored in place of the local one must reach the log end that
    /// the catalog records.
    pub fn owes_recorded_end(&self) -> bool {
        self.holds_messages && !self.accepts_loss
    }

    /// Returns the earliest run of this broker whose remote log may replace the local log.
    ///
    /// A broker that starts from a disk snapshot and cannot read its remote log reuses that log's
    /// sequence numbers for new frames. The remote log can then reach the end that the catalog
    /// records without having those frames.
    pub fn min_last_start(&self) -> Incarnation {
        if self.has_local_writes && self.owes_recorded_end() {
            self.recorded_start
        } else {
            Incarnation(0)
        }
    }
}

/// How far a broker's log in remote storage reaches.
#[derive(Debug, Clone, Copy)]
pub struct RemoteEnd {
    pub end: u64,
    pub last_start: Incarnation,
}

/// What the driver must do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Close the local log if it is open, restore the remote log in its place, and append the local
    /// frames that continue it. Fails if the restored log ends before `min_end`, as it can when its
    /// last uploads came after it was fenced. Also fails if it was last written by a broker
    /// incarnation before [`Evidence::min_last_start`].
    Replace {
        min_end: u64,
    },
    /// Open the log. With `accept`, first commit `AcceptLog` for that start, which skips offsets.
    Open {
        accept: Option<Incarnation>,
    },
    /// Fence the remote log. If its last WAL chunk continues the local log from `end`, close the
    /// local log and append the missing frames. Skip that if the chunk is known to have been synced
    /// locally before.
    FetchTail {
        end: u64,
    },
    /// Start serving. With `overrides_remote`, the local log replaces what earlier starts have
    /// uploaded, however far that reaches.
    Finish {
        overrides_remote: bool,
    },
    Refuse(Refusal),
}

/// The result of an [`Effect`].
#[derive(Debug, Clone, Copy)]
pub enum Event {
    Replaced {
        last_start: Incarnation,
    },
    /// The remote log lacks too much data to replace the local one.
    ReplaceFailed,
    /// A request to remote storage failed, so nothing is known about the remote log.
    ReplaceInterrupted,
    /// The local log is damaged, and the remote one is complete. Sent only before any replacement.
    Damaged,
    /// The local journal is damaged. The remote log replaces it if it has the affected frames;
    /// otherwise the local log is used as it is. Not sent once a replacement has been tried.
    JournalDamaged,
    /// The local log is open and ends at `end`. `resumed_at` is where it ended when the broker
    /// first used it without checking it against remote storage. `may_lack_tail` means that a power
    /// loss may have shortened it.
    Opened {
        end: u64,
        resumed_at: u64,
        may_lack_tail: bool,
    },
    /// The local log is closed, and the frames that only the replicas had are appended to it. Its
    /// earlier `resumed_at` no longer applies.
    TailAppended,
    /// The replicas have no frames to append to the local log, which is still open and ends at
    /// `end`.
    NoTail {
        end: u64,
    },
    /// A request to the replicas failed.
    TailInterrupted,
}

/// Why a broker does not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The start marker does not match the catalog.
    Mismatch,
    /// The remote log is newer, and restoring it failed.
    NotReplaced,
    /// The local and the remote log each have frames that the other lacks.
    Diverged,
    /// Neither the local nor the remote log has the frames up to the end that the catalog records.
    Behind,
    /// See [`Evidence::is_superseded`].
    Superseded,
    /// The local log was repaired, and the remote log cannot be read. An upload would overwrite
    /// that possibly intact copy.
    RepairUnchecked,
    /// The replicas may have a tail that the log lacks, and cannot be read. Start again once they
    /// can.
    TailUnchecked,
}

/// One start of a broker, up to the moment when its log is usable.
#[derive(Debug)]
pub struct Startup {
    evidence: Evidence,
    has_tried_replacing: bool,
    has_sought_tail: bool,
    is_replaced: bool,
    /// Whether the local log may be used if it cannot be replaced.
    may_keep_local: bool,
}

impl Startup {
    /// Returns the state machine and its first effect.
    pub fn start(evidence: Evidence) -> (Startup, Effect) {
        let evidence =
            Evidence { remote: evidence.remote.filter(|_| !evidence.is_superseded), ..evidence };
        let mut startup = Startup {
            evidence,
            has_tried_replacing: false,
            has_sought_tail: false,
            is_replaced: false,
            may_keep_local: evidence.accepts_loss,
        };
        let Evidence { local_start, recorded_start, recorded_end, remote, .. } = evidence;
        let older = local_start.filter(|start| *start < recorded_start);
        let first = match older.zip(remote) {
            _ if evidence.is_superseded && !evidence.accepts_loss => {
                Effect::Refuse(Refusal::Superseded)
            }
            _ if evidence.is_repaired
                && evidence.is_remote_unreadable
                && !evidence.accepts_loss =>
            {
                Effect::Refuse(Refusal::RepairUnchecked)
            }
            // The operator has given up the newer disk, but remote storage may have part of it.
            Some((start, remote)) if evidence.accepts_loss && remote.last_start > start => {
                startup.replace(0)
            }
            _ if evidence.matches_catalog && evidence.is_repaired && remote.is_some() => {
                startup.replace(0)
            }
            _ if evidence.matches_catalog => startup.open(),
            Some((_, remote))
                if remote.last_start >= recorded_start && remote.end >= recorded_end =>
            {
                startup.replace(0)
            }
            // Replacing the local log with the remote one was interrupted, so repeat it. The remote
            // log may be the shorter one, because the first attempt may have kept local frames that
            // were never uploaded.
            Some((Incarnation(0), _)) => startup.replace(0),
            _ => Effect::Refuse(Refusal::Mismatch),
        };
        (startup, first)
    }

    /// Handles the result of the last effect.
    pub fn on(&mut self, event: Event) -> Effect {
        match event {
            Event::Replaced { last_start } => {
                self.is_replaced = true;
                Effect::Open { accept: Some(last_start) }
            }
            Event::Damaged => self.replace(0),
            Event::JournalDamaged => {
                self.may_keep_local = true;
                self.replace(0)
            }
            Event::ReplaceFailed if self.may_keep_local => {
                self.may_keep_local = self.evidence.accepts_loss;
                self.open()
            }
            Event::ReplaceFailed | Event::ReplaceInterrupted => {
                Effect::Refuse(Refusal::NotReplaced)
            }
            Event::Opened { .. } if self.is_replaced => Effect::Finish { overrides_remote: true },
            Event::Opened { end, resumed_at, may_lack_tail } => {
                let sought = (end == resumed_at).then(|| self.seek_tail(end, may_lack_tail));
                sought.flatten().unwrap_or_else(|| self.compare(end, resumed_at))
            }
            Event::TailAppended => self.open(),
            Event::NoTail { end } => self.compare(end, end),
            Event::TailInterrupted => Effect::Refuse(Refusal::TailUnchecked),
        }
    }

    /// Returns the effect to run first if the replicas may have frames that the local log was still
    /// syncing when the broker last stopped. Nothing has been written to the local log since.
    fn seek_tail(&mut self, end: u64, may_lack_tail: bool) -> Option<Effect> {
        let evidence = self.evidence;
        // If the local log ends before the position that the catalog records, it has lost synced
        // frames, and not just an unsynced tail.
        let is_outdated = end < evidence.recorded_end;
        if !evidence.is_replicated || evidence.accepts_loss || is_outdated || self.has_sought_tail {
            return None;
        }
        self.has_sought_tail = true;
        let Some(remote) = evidence.remote else {
            // Wait for the replicas even if this broker has no topics. If it wrote to its log
            // before fetching the frames that only they have, it could not resume its uploads.
            let must_wait = evidence.is_remote_unreadable && may_lack_tail;
            return must_wait.then_some(Effect::Refuse(Refusal::TailUnchecked));
        };
        // After a power loss, the last WAL chunk may still be in flight to the replicas. They
        // accept it until the remote log is fenced.
        let may_be_ahead = may_lack_tail || remote.end > end;
        let is_same_history = Some(remote.last_start) <= evidence.local_start;
        (may_be_ahead && is_same_history).then_some(Effect::FetchTail { end })
    }

    /// Decides whether to use, replace or refuse the open local log, by comparing its end with the
    /// remote log's and with the one that the catalog records.
    fn compare(&mut self, end: u64, resumed_at: u64) -> Effect {
        let Evidence { accepts_loss, recorded_end, remote, .. } = self.evidence;
        let ahead = remote.filter(|remote| remote.end > resumed_at);
        // Without topics, what a broker writes is only bookkeeping.
        let has_diverged = end > resumed_at && self.evidence.holds_messages;
        match ahead {
            Some(_) if accepts_loss && !has_diverged && !self.has_tried_replacing => {
                self.replace(resumed_at)
            }
            _ if accepts_loss => {
                Effect::Finish { overrides_remote: !self.evidence.is_remote_unreadable }
            }
            Some(_) if has_diverged => Effect::Refuse(Refusal::Diverged),
            Some(remote)
                if end < recorded_end && remote.last_start < self.evidence.min_last_start() =>
            {
                Effect::Refuse(Refusal::Behind)
            }
            Some(remote) if remote.end >= recorded_end || end > resumed_at => {
                self.replace(resumed_at)
            }
            _ if end < recorded_end => Effect::Refuse(Refusal::Behind),
            _ => Effect::Finish { overrides_remote: false },
        }
    }

    fn open(&self) -> Effect {
        Effect::Open { accept: self.evidence.local_start.filter(|_| self.evidence.accepts_loss) }
    }

    /// Returns the effect that replaces the local log with the remote one. The local frames before
    /// `local_end` are known to be needed, and must survive that. A remote log written by a later
    /// run of the broker has them all.
    fn replace(&mut self, local_end: u64) -> Effect {
        self.has_tried_replacing = true;
        let owed_end =
            if self.evidence.owes_recorded_end() { self.evidence.recorded_end } else { 0 };
        Effect::Replace { min_end: owed_end.max(local_end) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the evidence about an intact log of the recorded start.
    fn evidence(recorded_end: u64, remote_end: Option<u64>, accepts_loss: bool) -> Evidence {
        let start = Incarnation(3);
        Evidence {
            local_start: Some(start),
            accepts_loss,
            matches_catalog: true,
            recorded_start: start,
            recorded_end,
            has_local_writes: false,
            holds_messages: true,
            is_remote_unreadable: false,
            is_repaired: false,
            is_superseded: false,
            is_replicated: false,
            remote: remote_end.map(|end| RemoteEnd { end, last_start: start }),
        }
    }

    fn opened_at(end: u64, may_lack_tail: bool) -> Event {
        Event::Opened { end, resumed_at: end, may_lack_tail }
    }

    /// Returns the decision about such a log that ends at 10.
    fn decide(recorded_end: u64, remote_end: Option<u64>, accepts_loss: bool) -> Effect {
        let (mut startup, _) = Startup::start(evidence(recorded_end, remote_end, accepts_loss));
        startup.on(opened_at(10, false))
    }

    #[test]
    fn a_repaired_log_is_used_only_without_a_remote_one_or_with_consent() {
        let first = |evidence| Startup::start(Evidence { is_repaired: true, ..evidence }).1;
        assert_eq!(first(evidence(8, Some(9), false)), Effect::Replace { min_end: 8 });
        assert_eq!(first(evidence(8, None, false)), Effect::Open { accept: None });
        let unreadable = |accepts_loss| Evidence {
            is_remote_unreadable: true,
            ..evidence(8, None, accepts_loss)
        };
        assert_eq!(first(unreadable(false)), Effect::Refuse(Refusal::RepairUnchecked));
        assert_eq!(first(unreadable(true)), Effect::Open { accept: Some(Incarnation(3)) });
    }

    #[test]
    fn accepting_a_loss_does_not_override_a_remote_log_that_was_not_read() {
        let unreadable = Evidence { is_remote_unreadable: true, ..evidence(20, None, true) };
        let opened = opened_at(10, false);
        assert_eq!(
            Startup::start(unreadable).0.on(opened),
            Effect::Finish { overrides_remote: false }
        );
        let (mut startup, _) = Startup::start(evidence(20, Some(15), true));
        assert_eq!(startup.on(opened), Effect::Replace { min_end: 10 });
        assert_eq!(startup.on(Event::ReplaceInterrupted), Effect::Refuse(Refusal::NotReplaced));
    }

    #[test]
    fn a_log_that_ends_before_the_record_is_replaced_or_refused() {
        assert_eq!(decide(10, Some(9), false), Effect::Finish { overrides_remote: false });
        assert_eq!(decide(20, Some(20), false), Effect::Replace { min_end: 20 });
        assert_eq!(decide(0, Some(15), false), Effect::Replace { min_end: 10 });
        assert_eq!(decide(20, Some(15), false), Effect::Refuse(Refusal::Behind));
        assert_eq!(decide(20, None, false), Effect::Refuse(Refusal::Behind));
    }

    #[test]
    fn the_frames_of_an_earlier_start_do_not_pass_for_those_of_the_recorded_one() {
        let decide = |last_start, accepts_loss| {
            let remote = Some(RemoteEnd { end: 30, last_start: Incarnation(last_start) });
            let evidence =
                Evidence { remote, has_local_writes: true, ..evidence(20, None, accepts_loss) };
            Startup::start(evidence).0.on(opened_at(10, false))
        };
        assert_eq!(decide(2, false), Effect::Refuse(Refusal::Behind));
        assert_eq!(decide(2, true), Effect::Replace { min_end: 10 });
        assert_eq!(decide(3, false), Effect::Replace { min_end: 20 });
    }

    #[test]
    fn an_interrupted_replacement_is_repeated_although_the_remote_log_alone_is_too_short() {
        let first = |start| {
            let local_start = Some(Incarnation(start));
            let outdated = evidence(20, Some(15), false);
            Startup::start(Evidence { local_start, matches_catalog: false, ..outdated }).1
        };
        assert_eq!(first(0), Effect::Replace { min_end: 20 });
        assert_eq!(first(2), Effect::Refuse(Refusal::Mismatch));
    }

    #[test]
    fn accepting_a_loss_still_recovers_what_remote_storage_has() {
        assert_eq!(decide(20, Some(15), true), Effect::Replace { min_end: 10 });
        assert_eq!(decide(20, None, true), Effect::Finish { overrides_remote: true });
    }

    fn replicated(recorded_end: u64, remote_end: Option<u64>) -> Evidence {
        Evidence { is_replicated: true, ..evidence(recorded_end, remote_end, false) }
    }

    #[test]
    fn a_tail_that_only_the_replicas_have_is_appended_without_accepting_a_loss() {
        let (mut startup, _) = Startup::start(replicated(8, Some(12)));
        assert_eq!(startup.on(opened_at(10, true)), Effect::FetchTail { end: 10 });
        assert_eq!(startup.on(Event::TailAppended), Effect::Open { accept: None });
        assert_eq!(startup.on(opened_at(12, true)), Effect::Finish { overrides_remote: false });
    }

    #[test]
    fn a_log_that_lacks_more_than_a_tail_is_replaced() {
        let (mut startup, _) = Startup::start(replicated(8, Some(12)));
        assert_eq!(startup.on(opened_at(10, false)), Effect::FetchTail { end: 10 });
        assert_eq!(startup.on(Event::NoTail { end: 10 }), Effect::Replace { min_end: 10 });
        let (mut startup, _) = Startup::start(replicated(12, Some(12)));
        assert_eq!(startup.on(opened_at(10, true)), Effect::Replace { min_end: 12 });
    }

    #[test]
    fn only_a_power_loss_makes_a_start_wait_for_its_replicas() {
        let unreadable = Evidence { is_remote_unreadable: true, ..replicated(8, None) };
        let after = |evidence, event| Startup::start(evidence).0.on(event);
        let serve = Effect::Finish { overrides_remote: false };
        assert_eq!(after(unreadable, opened_at(10, true)), Effect::Refuse(Refusal::TailUnchecked));
        assert_eq!(after(unreadable, opened_at(10, false)), serve);
        let idle = Evidence { holds_messages: false, ..unreadable };
        assert_eq!(after(idle, opened_at(10, true)), Effect::Refuse(Refusal::TailUnchecked));
        let shared_storage = Evidence { is_replicated: false, ..unreadable };
        assert_eq!(after(shared_storage, opened_at(10, true)), serve);
        let accepted = Evidence { accepts_loss: true, ..unreadable };
        assert_eq!(after(accepted, opened_at(10, true)), serve);
    }
}
