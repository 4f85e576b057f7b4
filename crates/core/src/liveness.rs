//! The timeout after which a silent broker is declared dead, and the length of a broker's lease.
//!
//! Writes are protected separately, by fencing in the object store. A broker that refuses
//! connections has exited, and is declared dead without waiting for the timeout.
//!
//! Invariant: a broker's lease expires before it is declared dead for missing heartbeats, however
//! late the lease grant arrives.

/// A broker is unreachable once the leader has received no heartbeat from it for this many
/// milliseconds.
pub const HEARTBEAT_TIMEOUT_MS: u64 = 5_000;
/// Safety margin by which a lease expires before the heartbeat timeout, to allow for clock drift
/// and data in transit.
const LEASE_MARGIN_MS: u64 = 500;

/// Returns how long a broker may keep serving its topics, in milliseconds, if the leader grants it
/// a lease `silent_ms` after its last heartbeat. The broker must measure the lease from when it
/// *sent the request*, not from the response.
pub fn lease_ms(silent_ms: u64) -> u64 {
    (HEARTBEAT_TIMEOUT_MS - LEASE_MARGIN_MS).saturating_sub(silent_ms)
}

#[cfg(test)]
mod tests {
    //! Model check of the lease protocol: explores every interleaving of one broker and its
    //! leaders, with any delay between steps.

    use super::*;
    use std::collections::BTreeSet;

    const STEP_MS: u64 = 500;

    #[derive(Debug, Clone, Copy, PartialEq)]
    enum InjectedBug {
        CountedFromReceipt,
        SilenceNotDeducted,
        NoGraceAfterElection,
        GrantedWhileDead,
    }

    /// State of the lease model. Times are relative to now and capped at [`HEARTBEAT_TIMEOUT_MS`],
    /// which keeps the state space finite.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct LeaseModel {
        silent: u64,
        left: u64,
        /// The age of the pending lease request, and the granted length if the response is in
        /// transit.
        request: Option<(u64, Option<u64>)>,
        is_declared_dead: bool,
    }

    fn next(state: LeaseModel, bug: Option<InjectedBug>) -> [LeaseModel; 6] {
        let is = |candidate| bug == Some(candidate);
        let older = |ms: u64| (ms + STEP_MS).min(HEARTBEAT_TIMEOUT_MS);
        let renewal = match state.request {
            None => LeaseModel { request: Some((0, None)), ..state },
            Some((_, None)) if state.is_declared_dead && !is(InjectedBug::GrantedWhileDead) => {
                state
            }
            Some((age, None)) => {
                let silent = if is(InjectedBug::SilenceNotDeducted) { 0 } else { state.silent };
                LeaseModel { request: Some((age, Some(lease_ms(silent)))), ..state }
            }
            Some((age, Some(granted))) => {
                let age = if is(InjectedBug::CountedFromReceipt) { 0 } else { age };
                LeaseModel {
                    request: None,
                    left: state.left.max(granted.saturating_sub(age)),
                    ..state
                }
            }
        };
        let aged_request = state.request.map(|(age, granted)| (older(age), granted));
        let time = LeaseModel {
            silent: older(state.silent),
            left: state.left.saturating_sub(STEP_MS),
            request: aged_request,
            ..state
        };
        let heartbeat = LeaseModel { silent: 0, ..state };
        let loss = LeaseModel { request: None, ..state };
        let election = LeaseModel {
            silent: if is(InjectedBug::NoGraceAfterElection) { HEARTBEAT_TIMEOUT_MS } else { 0 },
            ..state
        };
        let failure_detection = LeaseModel {
            is_declared_dead: state.is_declared_dead || state.silent >= HEARTBEAT_TIMEOUT_MS,
            ..state
        };
        [renewal, time, heartbeat, loss, election, failure_detection]
    }

    fn two_owners(bug: Option<InjectedBug>) -> Option<LeaseModel> {
        let mut seen = BTreeSet::new();
        let mut frontier = vec![LeaseModel::default()];
        while let Some(model) = frontier.pop() {
            frontier.extend(next(model, bug).into_iter().filter(|state| seen.insert(*state)));
        }
        seen.into_iter().find(|state| state.is_declared_dead && state.left > 0)
    }

    #[test]
    fn a_dead_broker_has_no_lease_and_each_injected_bug_is_detected() {
        use InjectedBug::*;
        assert_eq!(two_owners(None), None);
        for bug in [CountedFromReceipt, SilenceNotDeducted, NoGraceAfterElection, GrantedWhileDead]
        {
            assert!(two_owners(Some(bug)).is_some(), "{bug:?} was not detected");
        }
    }
}
