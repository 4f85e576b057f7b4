//! What a client says of messages that it was given: done, failed, or still at work.
//!
//! The same for every wire: one that numbers its deliveries says which it means, and hears when it
//! holds that one no more; the compatible wire cannot. What a claim does is the engine's decision.
//!
//! Law: an outcome is told only when a restart would know of it.

use super::message::Reply;
use super::stream::Granted;
use crate::Few;
use danube_broker_access::peer::Connection;
use danube_core::delivery::{Answer, AttemptId, Event, Park, REASON_LEN_MAX, Report};
use danube_core::{ConsumerId, Fault, Offset};
use std::sync::Arc;

/// Most messages of the claims of one request.
pub(crate) const CLAIMED_LEN_MAX: u64 = 10_000;

/// What a client says of a run of messages that it was given.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// First offset meant.
    pub first: Offset,
    /// One past the last offset meant.
    pub end: Offset,
    /// Which delivery of each is meant, where the wire can say so.
    pub attempt: Option<AttemptId>,
    /// Where it cannot: over which connection the client has spoken.
    pub connection: Option<Connection>,
    pub verdict: Verdict,
}

/// What has become of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It is done.
    Ack,
    /// It failed.
    Nack {
        /// Shortest delay before it comes again, in milliseconds.
        delay_ms: Option<u64>,
        /// The client's own words.
        reason: Option<String>,
    },
    /// It takes longer: so many milliseconds from now. 0 gives it back uncounted.
    Extend { by_ms: u64 },
    /// It takes longer, and has come so far.
    Report(Box<Report>),
    /// It waits for a person.
    Park(Box<Park>),
    /// It goes on, with this answer.
    Resume(Arc<[u8]>),
    /// Of no message: the worker has spoken of all that it holds.
    Reclaim(ConsumerId),
}

/// A wait as both wires say it: 0 is no timeout.
pub fn park(reason: &str, timeout_ms: u64, default: Vec<u8>) -> Verdict {
    let timeout_ms = Some(timeout_ms).filter(|ms| *ms > 0);
    Verdict::Park(Box::new(Park { reason: words(reason), timeout_ms, default: default.into() }))
}

/// As much as is kept of what is said for people.
pub fn words(text: &str) -> Arc<str> {
    text[..text.floor_char_boundary(REASON_LEN_MAX)].into()
}

/// What became of a claim.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Messages of which the client holds this delivery no more; nothing changed for them.
    pub stale: Vec<Offset>,
    /// The shortest extension that was granted, in milliseconds.
    pub held_ms: Option<u64>,
}

impl Claim {
    /// Of one message, by a client that cannot say which delivery it means.
    pub fn of(offset: Offset, verdict: Verdict) -> Claim {
        Claim { first: offset, end: offset.next(), attempt: None, connection: None, verdict }
    }

    /// What the engine is told, message by message.
    pub(super) fn events(&self) -> impl Iterator<Item = Event> {
        (self.first.0..self.end.0).map(|offset| self.event(Offset(offset)))
    }

    fn event(&self, offset: Offset) -> Event {
        let attempt = self.attempt;
        match &self.verdict {
            Verdict::Ack => Event::Acked { offset, attempt },
            Verdict::Nack { delay_ms, reason } => {
                Event::Nacked { offset, attempt, delay_ms: *delay_ms, reason: reason.clone() }
            }
            Verdict::Extend { by_ms } => Event::Extended { offset, attempt, by_ms: *by_ms },
            Verdict::Report(report) => Event::Reported { offset, attempt, report: report.clone() },
            Verdict::Park(park) => Event::Parked { offset, attempt, park: park.clone() },
            Verdict::Resume(answer) => Event::Resumed { offset, answer: Arc::clone(answer) },
            Verdict::Reclaim(consumer) => Event::Reclaimed { consumer: *consumer },
        }
    }
}

/// Refuses claims that would keep a topic busy for too long.
pub(super) fn check(claims: &[Claim]) -> Result<(), Fault> {
    let lens = claims.iter().map(|claim| claim.end.0.saturating_sub(claim.first.0));
    let len = lens.fold(0_u64, u64::saturating_add);
    if len <= CLAIMED_LEN_MAX {
        return Ok(());
    }
    Err(Fault::invalid(format!(
        "a request settles `{len}` messages, and at most {CLAIMED_LEN_MAX} are allowed; split it"
    )))
}

impl Outcome {
    pub(super) fn add(&mut self, offset: Offset, answer: Answer) {
        match answer {
            Answer::Taken | Answer::Unchanged => {}
            Answer::Stale => self.stale.push(offset),
            Answer::Extended { for_ms } => {
                self.held_ms = Some(self.held_ms.map_or(for_ms, |held_ms| held_ms.min(for_ms)));
            }
        }
    }
}

/// Called once with what became of the claims of a request, from whatever thread knows. Dropped instead when the
/// topic's actor fails or cannot be reached.
pub(crate) type Settling = Box<dyn FnOnce(Result<Few<Outcome>, Fault>) + Send>;

/// Somebody who waits until the steps of this turn are safe.
pub(super) enum Waiting {
    /// A cursor was put.
    Moved(Reply<()>),
    /// Claims were taken in.
    Claimed(Settling, Few<Outcome>),
    /// Leases were granted to a worker.
    Granted(Granted),
}

impl Waiting {
    /// Tells that the steps are safe, or why not.
    pub(super) fn answer(self, result: Result<(), Fault>) {
        // Whoever asked may have gone away.
        match self {
            Waiting::Moved(reply) => drop(reply.send(result)),
            Waiting::Claimed(done, outcomes) => done(result.map(|()| outcomes)),
            // A queue on a full disk is still to be worked off.
            Waiting::Granted(granted) => granted.release(),
        }
    }
}
