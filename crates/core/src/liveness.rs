//! The timeout after which a silent broker is declared dead, and the length of a broker's lease.
//!
//! Writes are protected separately, by fencing in the object store. A broker that refuses
//! connections has exited, and is declared dead without waiting for the timeout.
//!
//! Invariant: a broker's lease expires before it is declared dead for missing heartbeats, however
//! late the lease grant arrives.

/// A broker is unreachable once the leader has received no heartbeat from it for this many
/// milliseconds.
pub const SILENT_MS: u64 = 5_000;
/// Safety margin by which a lease expires before the heartbeat timeout, to allow for clock drift
/// and data in transit.
const MARGIN_MS: u64 = 500;

/// Returns the length of a lease granted `silent_ms` after the leader last heard from the broker.
/// The broker must measure the lease from when it *sent the request*, not from the response.
pub fn lease_ms(silent_ms: u64) -> u64 {
    (SILENT_MS - MARGIN_MS).saturating_sub(silent_ms)
}

#[cfg(test)]
mod tests {
    //! Model check of the lease protocol: explores every interleaving of one broker and its
    //! leaders, with any delay between steps.

    use super::*;
    use std::collections::BTreeSet;

    const STEP_MS: u64 = 500;

    #[derive(Debug, Clone, Copy, PartialEq)]
    enum Planted {
        CountedFromReceipt,
        SilenceNotDeducted,
        NoGraceAfterElection,
        GrantedWhileGivenUp,
    }

    /// State of the lease model. Times are relative to now and capped at [`HEARTBEAT_TIMEOUT_MS`],
    /// which keeps the state space finite.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct World {
        silent: u64,
        left: u64,
        /// The age of the pending lease request, and the granted length if the response is in
        /// transit.
        asked: Option<(u64, Option<u64>)>,
        is_given_up: bool,
    }

    fn next(it: World, planted: Option<Planted>) -> [World; 6] {
        let is = |fault| planted == Some(fault);
        let older = |ms: u64| (ms + STEP_MS).min(SILENT_MS);
        let renewal = match it.asked {
            None => World { asked: Some((0, None)), ..it },
            Some((_, None)) if it.is_given_up && !is(Planted::GrantedWhileGivenUp) => it,
            Some((age, None)) => {
                let silent = if is(Planted::SilenceNotDeducted) { 0 } else { it.silent };
                World { asked: Some((age, Some(lease_ms(silent)))), ..it }
            }
            Some((age, Some(granted))) => {
                let age = if is(Planted::CountedFromReceipt) { 0 } else { age };
                World { asked: None, left: it.left.max(granted.saturating_sub(age)), ..it }
            }
        };
        let asked = it.asked.map(|(age, answer)| (older(age), answer));
        let time =
            World { silent: older(it.silent), left: it.left.saturating_sub(STEP_MS), asked, ..it };
        let (heartbeat, loss) = (World { silent: 0, ..it }, World { asked: None, ..it });
        let election =
            World { silent: if is(Planted::NoGraceAfterElection) { SILENT_MS } else { 0 }, ..it };
        let verdict = World { is_given_up: it.is_given_up || it.silent >= SILENT_MS, ..it };
        [renewal, time, heartbeat, loss, election, verdict]
    }

    fn two_owners(planted: Option<Planted>) -> Option<World> {
        let (mut seen, mut open) = (BTreeSet::new(), vec![World::default()]);
        while let Some(world) = open.pop() {
            open.extend(next(world, planted).into_iter().filter(|it| seen.insert(*it)));
        }
        seen.into_iter().find(|it| it.is_given_up && it.left > 0)
    }

    #[test]
    fn who_is_given_up_has_no_lease_and_each_planted_fault_breaks_that() {
        use Planted::*;
        assert_eq!(two_owners(None), None);
        for planted in
            [CountedFromReceipt, SilenceNotDeducted, NoGraceAfterElection, GrantedWhileGivenUp]
        {
            assert!(two_owners(Some(planted)).is_some(), "{planted:?} goes unseen");
        }
    }
}
