//! Limits metric cardinality by choosing which topics and subscriptions get their own series. The
//! busiest do; the others are summed in the `_rest` series.
//!
//! Invariant: every increment is reported in exactly one series, and no counter decreases. When a
//! topic gains or loses its own series, earlier counts stay where they were reported, so a rate
//! over all series remains correct.

use super::numbers::Counted;
use std::cmp::Ordering;
use std::time::Duration;

/// Half-life of the exponentially decaying traffic score.
const HALF_LIFE: Duration = Duration::from_secs(600);
/// Hysteresis: a topic or subscription keeps its own series until another has this multiple of its
/// traffic.
const STICKINESS: f64 = 2.0;

/// Ranking state of one topic or subscription, kept between scrapes.
#[derive(Debug, Default)]
pub(super) struct Standing {
    /// Traffic score, which decays with [`HALF_LIFE`].
    score: f64,
    /// Value of the traffic counter at the previous scrape.
    seen: u64,
    /// Whether the entry has a problem that gives it priority regardless of traffic.
    troubled: bool,
    /// Whether the entry has its own series rather than being summed in `_rest`.
    own: bool,
    /// Whether a scrape has yet assigned the entry to its own series or to `_rest`.
    placed: bool,
    /// Whether the entry lost its own series and later regained them.
    back: bool,
    /// Counts reported in the series that the entry does not currently use: in `_rest` while it has
    /// its own series, and in its own series otherwise.
    elsewhere: Counted,
}

impl Standing {
    /// Updates the score from the cumulative `traffic` counter and the time since the previous
    /// scrape.
    pub(super) fn look(&mut self, traffic: u64, troubled: bool, passed: Duration) {
        let halvings = passed.as_secs_f64() / HALF_LIFE.as_secs_f64();
        let fresh = traffic.saturating_sub(self.seen);
        self.score = self.score * (-halvings).exp2() + fresh as f64;
        self.seen = traffic;
        self.troubled = troubled;
    }

    /// Assigns the entry to its own series or to `_rest`. `counted` holds its totals so far.
    pub(super) fn place(&mut self, own: bool, counted: &Counted) {
        if self.placed && self.own != own {
            self.back = own && self.elsewhere.counters.iter().any(|count| *count > 0);
            // Counts stay in the series that reported them, which now becomes the inactive one.
            self.elsewhere = counted.without(&self.elsewhere);
        }
        (self.own, self.placed) = (own, true);
    }

    /// Returns whether the entry's own series resume from earlier values instead of starting at
    /// zero.
    pub(super) fn is_back(&self) -> bool {
        self.back
    }

    /// Splits the totals in `counted` into the part for the entry's own series and the part for
    /// `_rest`.
    pub(super) fn split(&self, counted: &Counted) -> (Counted, Counted) {
        let here = counted.without(&self.elsewhere);
        if self.own { (here, self.elsewhere.clone()) } else { (self.elsewhere.clone(), here) }
    }

    fn weight(&self) -> f64 {
        if self.own { self.score * STICKINESS } else { self.score }
    }
}

/// Returns, for each entry, whether it gets its own series. At most `max` do: up to a quarter of
/// the slots go first to entries that need attention, and the remainder to the busiest.
pub(super) fn choose(standings: &[&Standing], max: usize) -> Vec<bool> {
    if standings.len() <= max {
        return vec![true; standings.len()];
    }
    let mut own = vec![false; standings.len()];
    let (mut troubled, mut others): (Vec<usize>, Vec<usize>) =
        (0..standings.len()).partition(|index| standings[*index].troubled);
    let first = heaviest(standings, &mut troubled, max / 4);
    others.extend(troubled.split_off(first));
    let second = heaviest(standings, &mut others, max - first);
    troubled.iter().chain(&others[..second]).for_each(|index| own[*index] = true);
    own
}

/// Moves the `max` indices with the highest weight to the front, and returns how many were
/// selected.
fn heaviest(standings: &[&Standing], indices: &mut [usize], max: usize) -> usize {
    if max == 0 || indices.len() <= max {
        return indices.len().min(max);
    }
    indices.select_nth_unstable_by(max - 1, |a, b| {
        let (first, second) = (standings[*a], standings[*b]);
        let by_weight = second.weight().partial_cmp(&first.weight()).unwrap_or(Ordering::Equal);
        by_weight.then_with(|| second.own.cmp(&first.own)).then_with(|| a.cmp(b))
    });
    max
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_traffic(traffic: u64) -> Standing {
        let mut standing = Standing::default();
        standing.look(traffic, false, Duration::ZERO);
        standing
    }

    fn counted(count: u64) -> Counted {
        Counted { counters: vec![count], histograms: Vec::new() }
    }

    #[test]
    fn the_busiest_are_chosen_and_stay_until_another_is_twice_as_busy() {
        let mut standings = [with_traffic(5), with_traffic(9), with_traffic(7)];
        let chosen = |standings: &[Standing]| choose(&standings.iter().collect::<Vec<_>>(), 2);
        assert_eq!(chosen(&standings), [false, true, true]);
        standings[1].own = true;
        standings[2].own = true;
        standings[0].look(5 + 8, false, Duration::ZERO);
        assert_eq!(chosen(&standings), [false, true, true], "13 is not twice 7");
        standings[0].look(5 + 8 + 2, false, Duration::ZERO);
        assert_eq!(chosen(&standings), [true, true, false]);
        assert_eq!(choose(&[&standings[0]], 2), [true]);
        assert_eq!(choose(&[&standings[0]], 0), [false]);
    }

    #[test]
    fn a_quarter_of_the_places_is_for_those_in_trouble() {
        let mut standings: Vec<Standing> = (0..10).map(|_| with_traffic(100)).collect();
        for quiet in &mut standings[5..8] {
            *quiet = Standing::default();
            quiet.look(0, true, Duration::ZERO);
        }
        let own = choose(&standings.iter().collect::<Vec<_>>(), 4);
        assert_eq!(own.iter().filter(|own| **own).count(), 4);
        assert_eq!(own[5..8].iter().filter(|own| **own).count(), 1);
    }

    #[test]
    fn old_traffic_counts_less() {
        let mut standing = with_traffic(100);
        standing.look(100, false, HALF_LIFE);
        assert!((standing.score - 50.0).abs() < 1e-9);
    }

    #[test]
    fn what_was_counted_before_the_first_look_goes_where_the_rest_goes() {
        let mut standing = Standing::default();
        standing.place(true, &counted(10));
        assert_eq!(standing.split(&counted(12)), (counted(12), Counted::default()));
    }

    #[test]
    fn everything_is_in_one_place_and_both_only_grow() {
        let mut standing = Standing::default();
        standing.place(false, &counted(4));
        assert_eq!(standing.split(&counted(10)), (Counted::default(), counted(10)));
        standing.place(true, &counted(10));
        assert_eq!(standing.split(&counted(13)), (counted(3), counted(10)));
        assert!(!standing.is_back());
        standing.place(true, &counted(13));
        assert_eq!(standing.split(&counted(14)), (counted(4), counted(10)));
        standing.place(false, &counted(15));
        assert_eq!(standing.split(&counted(20)), (counted(5), counted(15)));
        standing.place(true, &counted(20));
        assert_eq!(standing.split(&counted(21)), (counted(6), counted(15)));
        assert!(standing.is_back());
    }
}
