//! Tracks whether this broker and each peer can call each other.
//!
//! A broker counts as alive only while calls succeed in both directions. One that hears the leader
//! but cannot call it gets no lease, and must give up its topics like a silent one.

use crate::peers::{PeerTransportError, RpcRejection, RpcResult};
use std::time::Duration;
use tokio::time::Instant;

/// Calls to a peer that begin within this time of each other form one series. A running broker
/// calls the leader more often, to renew its lease.
const SERIES_GAP: Duration = Duration::from_secs(5);

/// What this broker has observed of one peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerContact {
    /// When calls last succeeded in both directions. It never decreases, so that a lease that was
    /// derived from it expires before the peer can be declared dead.
    pub(crate) at: Instant,
    /// When the latest call that the peer has answered began. The peer was reachable after that
    /// time, whereas a response may arrive long after its sender was cut off.
    pub(crate) reached_after: Option<Instant>,
    /// Consecutive connection attempts that the peer's address has refused.
    pub(crate) refused: u32,
    /// How long the peer's own calls to this broker had gone unanswered, as reported in its last
    /// response.
    pub(crate) unanswered: Duration,
}

impl PeerContact {
    pub(crate) fn at(at: Instant) -> PeerContact {
        PeerContact { at, reached_after: None, refused: 0, unanswered: Duration::ZERO }
    }

    /// Records the result of a call that lasted from `begun` until `now`. `unanswered` is from the
    /// peer's response.
    pub(crate) fn record<T>(
        &mut self,
        response: &Result<RpcResult<T>, PeerTransportError>,
        is_raft_rpc: bool,
        unanswered: Duration,
        begun: Instant,
        now: Instant,
    ) {
        let is_refused = matches!(response, Err(PeerTransportError { is_refused: true, .. }));
        self.refused = if is_refused { self.refused.saturating_add(1) } else { 0 };
        self.unanswered = unanswered;
        let is_alive = match response {
            // A different broker has this address.
            Ok(Err(RpcRejection::WrongPeer(_))) | Err(_) => false,
            // A fault in reply to a Raft RPC means that the peer's Raft has stopped, for example on
            // a failing disk. If the peer counted as alive, it would keep its topics without
            // receiving catalog changes.
            Ok(Err(RpcRejection::Fault(_))) => !is_raft_rpc,
            Ok(_) => true,
        };
        if is_alive {
            self.reached_after = self.reached_after.max(Some(begun));
            self.at = self.at.max(now.checked_sub(unanswered).unwrap_or(self.at));
        }
    }
}

/// The calls to one peer since its last response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnansweredCalls {
    first: Instant,
    last: Instant,
}

impl UnansweredCalls {
    /// Adds a call that begins at `now` to the series of unanswered calls, or begins a new series
    /// after a pause.
    pub(crate) fn add(earlier: Option<UnansweredCalls>, now: Instant) -> UnansweredCalls {
        let series = earlier.filter(|earlier| now - earlier.last < SERIES_GAP);
        UnansweredCalls { first: series.map_or(now, |series| series.first), last: now }
    }

    /// Returns how long this broker has been calling in vain, or zero if it has stopped calling.
    pub(crate) fn duration(&self, now: Instant) -> Duration {
        if now - self.last < SERIES_GAP { now - self.first } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_responds_but_cannot_call_grows_silent() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let mut contact = PeerContact::at(at(1));
        let mut calls = None;
        for second in 0..8 {
            let series = *calls.insert(UnansweredCalls::add(calls, at(second)));
            contact.record(&Ok(Ok(())), true, series.duration(at(second)), at(second), at(second));
        }
        assert_eq!(contact.at, at(1));
        contact.record(&Ok(Ok(())), true, calls.unwrap().duration(at(20)), at(20), at(20));
        assert_eq!(contact.at, at(20), "old failures say nothing about the link");
    }
}
