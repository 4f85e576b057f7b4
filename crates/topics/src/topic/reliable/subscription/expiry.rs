//! Drops the messages of a subscription that are older than its queue setting `expire_after`.
//!
//! The log knows when each message was stored, so the expired messages are a prefix of the log. The
//! search for the end of that prefix has no timer: it runs when the topic is active anyway, so that
//! an idle topic can be unloaded. While the last result is outdated, any work that could involve an
//! expired message waits.
//!
//! While the broker's downtime is in doubt, there are two prefixes. The shorter one has expired
//! even if the clock is wrong, and is dropped. The rest of the longer one is held.

use super::{ReliableSubscription, Turn};
use crate::topic::reliable::Completion;
use crate::topic::survey::DepthCall;
use crate::wall_time;
use danube_core::delivery::EngineEvent;
use danube_core::{Offset, Tick};
use danube_store::ReadError;

/// The number of searches for expired messages per `expire_after`. Their interval stays between
/// `SHORTEST_INTERVAL_MS` and `LONGEST_INTERVAL_MS`.
const SEARCHES_PER_AGE: u64 = 120;
const SHORTEST_INTERVAL_MS: u64 = 100;
const LONGEST_INTERVAL_MS: u64 = 30_000;

/// Which prefix of the log a search finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::topic) enum ExpirySearch {
    /// The expired messages, while no downtime is in doubt.
    Expired,
    /// The messages that have expired if the downtime was real.
    WithDowntime,
    /// The messages that have expired even without the downtime. Nothing waits for this search.
    WithoutDowntime,
}

pub(super) struct Expiry {
    age_ms: u64,
    state: ExpiryState,
    is_searching: bool,
    /// Whether delivery is paused until the running search for expired messages completes.
    is_holding: bool,
    /// The first offset and the length of a fetch that waits for the search for expired messages.
    held_fetch: Option<(Offset, u32)>,
    /// The depth requests that wait for the search for expired messages. The broker's limit on
    /// concurrent requests bounds them.
    held_counts: Vec<DepthCall>,
}

#[derive(Clone, Copy)]
enum ExpiryState {
    /// It is not known whether the backlog has expired messages.
    Unknown,
    /// The backlog was empty at the last check. Each append triggers another check, so no message
    /// has had time to expire since.
    Drained,
    /// No message had expired at this time.
    Checked(Tick),
}

impl Expiry {
    fn is_older_than(&self, intervals: u64, now: Tick) -> bool {
        let interval_ms =
            (self.age_ms / SEARCHES_PER_AGE).clamp(SHORTEST_INTERVAL_MS, LONGEST_INTERVAL_MS);
        match self.state {
            ExpiryState::Unknown => true,
            ExpiryState::Drained => false,
            ExpiryState::Checked(at) => at.after_ms(intervals * interval_ms) <= now,
        }
    }

    /// Returns whether the last search for expired messages is too old to rely on. A busy
    /// subscription searches again before that, and so never waits.
    fn is_outdated(&self, now: Tick) -> bool {
        self.is_older_than(2, now)
    }

    /// Postpones a log read until the next search for expired messages, if the last search is
    /// outdated. Returns whether the read was postponed.
    pub(super) fn holds_fetch(&mut self, now: Tick, from: Offset, max: u32) -> bool {
        self.held_fetch = self.is_outdated(now).then_some((from, max));
        self.held_fetch.is_some()
    }

    pub(super) fn on_seek(&mut self) {
        self.state = ExpiryState::Unknown;
    }
}

impl ReliableSubscription {
    pub(super) fn set_expiry(&mut self, turn: &Turn<'_>, age_ms: Option<u64>) {
        if self.expiry.as_ref().map(|expiry| expiry.age_ms) == age_ms {
            return;
        }
        let previous = self.expiry.take();
        self.expiry = age_ms.map(|age_ms| {
            Box::new(Expiry {
                age_ms,
                state: ExpiryState::Unknown,
                is_searching: false,
                is_holding: false,
                held_fetch: None,
                held_counts: Vec::new(),
            })
        });
        if let Some(previous) = previous {
            self.resume(turn, previous.held_fetch, previous.held_counts);
        }
    }

    /// Returns whether pull requests, timeouts and dead letters must wait for the running search
    /// for expired messages.
    pub(in crate::topic::reliable) fn awaits_expiry(&self) -> bool {
        self.expiry.as_ref().is_some_and(|expiry| expiry.is_holding)
    }

    /// Replies with the subscription's depth, once its expired messages have been dropped.
    pub(in crate::topic::reliable) fn count(&mut self, now: Tick, call: DepthCall) {
        match self.expiry.as_deref_mut().filter(|expiry| expiry.is_outdated(now)) {
            Some(expiry) => expiry.held_counts.push(call),
            None => call.answer(&self.engine, now),
        }
    }

    /// Starts a search for expired messages if one is due, and resumes the work that has waited for
    /// an up-to-date result.
    pub(super) fn check_expiry(&mut self, turn: &Turn<'_>) {
        let Some(expiry) = self.expiry.as_deref_mut() else { return };
        if self.engine.progress().backlog(turn.log.end()) == 0 {
            expiry.state = ExpiryState::Drained;
        } else if matches!(expiry.state, ExpiryState::Drained) {
            expiry.state = ExpiryState::Checked(turn.now);
        }
        if !expiry.is_searching && expiry.is_older_than(1, turn.now) {
            expiry.is_searching = true;
            let subscription = self.id;
            let age_ms = expiry.age_ms;
            let start = |search, before| {
                let completions = turn.completions.clone();
                turn.log.offset_at(before, move |result| {
                    let found = Completion::ExpiredFound { subscription, age_ms, search, result };
                    completions.send(found);
                });
            };
            let horizon = wall_time::horizon();
            let without_downtime = horizon.expired_before(age_ms);
            let with_downtime = horizon.trusting_downtime().expired_before(age_ms);
            if with_downtime == without_downtime {
                start(ExpirySearch::Expired, with_downtime);
            } else {
                start(ExpirySearch::WithoutDowntime, without_downtime);
                start(ExpirySearch::WithDowntime, with_downtime);
            }
        }
        expiry.is_holding = expiry.is_outdated(turn.now);
        if !expiry.is_holding {
            let fetch = expiry.held_fetch.take();
            let counts = std::mem::take(&mut expiry.held_counts);
            self.resume(turn, fetch, counts);
        }
    }

    /// Drops or holds the messages older than `age_ms`, which end at the offset in `result`. If the
    /// search for that offset has failed, delivery continues until the next search.
    pub(in crate::topic::reliable) fn expired_found(
        &mut self,
        turn: &mut Turn<'_>,
        age_ms: u64,
        search: ExpirySearch,
        result: Result<Offset, ReadError>,
    ) {
        let expiry = self.expiry.as_deref_mut().filter(|expiry| expiry.age_ms == age_ms);
        let Some(expiry) = expiry else { return };
        if search != ExpirySearch::WithoutDowntime {
            expiry.is_searching = false;
            expiry.state = ExpiryState::Checked(turn.now);
        }
        let topic = turn.topic;
        match result {
            Ok(to) => self.apply_expired(turn, search, to),
            Err(error) => tracing::warn!(
                topic = %topic.name,
                subscription = %self.name,
                %error,
                "cannot find the expired messages in the log; retrying"
            ),
        }
        self.on_deadline(turn, &wall_time::time());
    }

    fn apply_expired(&mut self, turn: &mut Turn<'_>, search: ExpirySearch, to: Offset) {
        let has_found = self.cursor() < to;
        if has_found && search != ExpirySearch::WithDowntime {
            let topic = &turn.topic.name;
            tracing::debug!(%topic, subscription = %self.name, %to, "messages have expired");
            self.step(turn, EngineEvent::Outlived { to });
        }
        match search {
            ExpirySearch::WithDowntime if has_found => {
                self.step(turn, EngineEvent::OutlivedInDoubt { to });
            }
            ExpirySearch::Expired | ExpirySearch::WithDowntime => self.release_outlived(turn),
            ExpirySearch::WithoutDowntime => {}
        }
    }

    /// Ends the hold of the messages whose expiry was in doubt.
    pub(super) fn release_outlived(&mut self, turn: &mut Turn<'_>) {
        if self.engine.holds_outlived() {
            self.step(turn, EngineEvent::OutlivedInDoubt { to: Offset(0) });
        }
    }

    fn resume(&mut self, turn: &Turn<'_>, fetch: Option<(Offset, u32)>, counts: Vec<DepthCall>) {
        if let Some((from, max)) = fetch {
            self.fetch(turn, from, max);
        }
        for call in counts {
            self.count(turn.now, call);
        }
    }
}
