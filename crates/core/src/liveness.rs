//! When a silent broker is given up, and until when it may count on not having been: its lease.
//!
//! What this leaves to others: appends, which the shared store fences, and a process that refuses connections, which has ended and
//! is given up at once.
//!
//! Law: a broker's lease has ended before it is given up for silence, however late the grant arrives.

/// A broker that the leader has not heard of for so long is away.
pub const SILENT_MS: u64 = 5_000;
/// What a lease ends earlier, for clocks that differ in pace and for bytes that are on their way.
const MARGIN_MS: u64 = 500;

/// The lease of a broker that was silent so long when the leader granted it. It counts from when the broker *asked*.
pub fn lease_ms(silent_ms: u64) -> u64 {
    (SILENT_MS - MARGIN_MS).saturating_sub(silent_ms)
}

#[cfg(test)]
mod tests {
    //! One broker and its leaders in every order of their steps, with any pause between two of them.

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

    /// Times are relative to now, and count up to [`SILENT_MS`], so that there is an end to the states.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct World {
        silent: u64,
        left: u64,
        /// The age of the broker's question, and the answer that is on its way.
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
