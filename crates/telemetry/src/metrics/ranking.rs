//! Limits metric cardinality by choosing which topics and subscriptions get their own series. The
//! busiest do; the others are summed in the `_rest` series.
//!
//! Invariant: every increment is reported in exactly one series, and no counter decreases. When a
//! topic gains or loses its own series, earlier counts stay where they were reported, so a rate
//! over all series remains correct.

use super::block::CounterSnapshot;
use danube_core::lazy_box::LazyBox;
use std::cmp::Ordering;
use std::time::Duration;

/// Half-life of the exponentially decaying traffic score.
const HALF_LIFE: Duration = Duration::from_secs(600);
/// Hysteresis: a topic or subscription keeps its own series until another has this multiple of its
/// traffic.
const HYSTERESIS_FACTOR: f64 = 2.0;

/// Ranking state of one topic or subscription, kept between scrapes.
#[derive(Debug, Default)]
pub(super) struct SeriesRank {
    /// Traffic score, which decays with [`HALF_LIFE`].
    score: f64,
    /// Value of the traffic counter at the previous scrape.
    last_traffic: u64,
    /// Whether the entry has a problem that gives it priority regardless of traffic.
    needs_attention: bool,
    /// Whether the entry has its own series rather than being summed in `_rest`.
    has_own_series: bool,
    /// Whether a scrape has yet assigned the entry to its own series or to `_rest`.
    assigned: bool,
    /// Whether the entry lost its own series and later regained them.
    resumed: bool,
    /// Counts reported in the series that the entry does not currently use: in `_rest` while it has
    /// its own series, and in its own series otherwise.
    reported_elsewhere: LazyBox<CounterSnapshot>,
}

impl SeriesRank {
    /// Updates the score from the cumulative `traffic` counter and the time since the previous
    /// scrape.
    pub(super) fn update(&mut self, traffic: u64, needs_attention: bool, elapsed: Duration) {
        let halvings = elapsed.as_secs_f64() / HALF_LIFE.as_secs_f64();
        let new_traffic = traffic.saturating_sub(self.last_traffic);
        self.score = self.score * (-halvings).exp2() + new_traffic as f64;
        self.last_traffic = traffic;
        self.needs_attention = needs_attention;
    }

    /// Assigns the entry to its own series or to `_rest`. `totals` holds its counts so far.
    pub(super) fn assign(&mut self, own: bool, totals: &CounterSnapshot) {
        if self.assigned && self.has_own_series != own {
            self.resumed = own && self.reported_elsewhere.counters.iter().any(|count| *count > 0);
            // Counts stay in the series that reported them, which now becomes the inactive one.
            *self.reported_elsewhere = totals.subtract(&self.reported_elsewhere);
        }
        self.has_own_series = own;
        self.assigned = true;
    }

    /// Returns whether the entry's own series resume from earlier values instead of starting at
    /// zero.
    pub(super) fn is_resumed(&self) -> bool {
        self.resumed
    }

    /// Splits `totals` into the part for the entry's own series and the part for
    /// `_rest`.
    pub(super) fn split(&self, totals: &CounterSnapshot) -> (CounterSnapshot, CounterSnapshot) {
        let elsewhere = CounterSnapshot::clone(&self.reported_elsewhere);
        let active = totals.subtract(&self.reported_elsewhere);
        if self.has_own_series { (active, elsewhere) } else { (elsewhere, active) }
    }

    fn weight(&self) -> f64 {
        if self.has_own_series { self.score * HYSTERESIS_FACTOR } else { self.score }
    }
}

/// Returns, for each entry, whether it gets its own series. At most `max` do: up to a quarter of
/// the slots go first to entries that need attention, and the remainder to the busiest.
pub(super) fn choose(ranks: &[&SeriesRank], max: usize) -> Vec<bool> {
    if ranks.len() <= max {
        return vec![true; ranks.len()];
    }
    let mut own = vec![false; ranks.len()];
    let (mut prioritized, mut others): (Vec<usize>, Vec<usize>) =
        (0..ranks.len()).partition(|index| ranks[*index].needs_attention);
    let prioritized_count = heaviest(ranks, &mut prioritized, max / 4);
    others.extend(prioritized.split_off(prioritized_count));
    let other_count = heaviest(ranks, &mut others, max - prioritized_count);
    prioritized.iter().chain(&others[..other_count]).for_each(|index| own[*index] = true);
    own
}

/// Moves the `max` indices with the highest weight to the front, and returns how many were
/// selected.
fn heaviest(ranks: &[&SeriesRank], indices: &mut [usize], max: usize) -> usize {
    if max == 0 || indices.len() <= max {
        return indices.len().min(max);
    }
    indices.select_nth_unstable_by(max - 1, |a, b| {
        let first = ranks[*a];
        let second = ranks[*b];
        let by_weight = second.weight().partial_cmp(&first.weight()).unwrap_or(Ordering::Equal);
        by_weight
            .then_with(|| second.has_own_series.cmp(&first.has_own_series))
            .then_with(|| a.cmp(b))
    });
    max
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_traffic(traffic: u64) -> SeriesRank {
        let mut rank = SeriesRank::default();
        rank.update(traffic, false, Duration::ZERO);
        rank
    }

    fn totals(count: u64) -> CounterSnapshot {
        CounterSnapshot { counters: vec![count], histograms: Vec::new() }
    }

    #[test]
    fn the_busiest_are_chosen_and_stay_until_another_is_twice_as_busy() {
        let mut ranks = [with_traffic(5), with_traffic(9), with_traffic(7)];
        let chosen = |ranks: &[SeriesRank]| choose(&ranks.iter().collect::<Vec<_>>(), 2);
        assert_eq!(chosen(&ranks), [false, true, true]);
        ranks[1].has_own_series = true;
        ranks[2].has_own_series = true;
        ranks[0].update(5 + 8, false, Duration::ZERO);
        assert_eq!(chosen(&ranks), [false, true, true], "13 is not twice 7");
        ranks[0].update(5 + 8 + 2, false, Duration::ZERO);
        assert_eq!(chosen(&ranks), [true, true, false]);
        assert_eq!(choose(&[&ranks[0]], 2), [true]);
        assert_eq!(choose(&[&ranks[0]], 0), [false]);
    }

    #[test]
    fn a_quarter_of_the_slots_is_reserved_for_entries_needing_attention() {
        let mut ranks: Vec<SeriesRank> = (0..10).map(|_| with_traffic(100)).collect();
        for quiet in &mut ranks[5..8] {
            *quiet = SeriesRank::default();
            quiet.update(0, true, Duration::ZERO);
        }
        let own = choose(&ranks.iter().collect::<Vec<_>>(), 4);
        assert_eq!(own.iter().filter(|own| **own).count(), 4);
        assert_eq!(own[5..8].iter().filter(|own| **own).count(), 1);
    }

    #[test]
    fn old_traffic_counts_less() {
        let mut rank = with_traffic(100);
        rank.update(100, false, HALF_LIFE);
        assert!((rank.score - 50.0).abs() < 1e-9);
    }

    #[test]
    fn counts_before_the_first_scrape_follow_the_first_assignment() {
        let mut rank = SeriesRank::default();
        rank.assign(true, &totals(10));
        assert_eq!(rank.split(&totals(12)), (totals(12), CounterSnapshot::default()));
    }

    #[test]
    fn each_count_is_in_one_series_and_no_series_decreases() {
        let mut rank = SeriesRank::default();
        rank.assign(false, &totals(4));
        assert_eq!(rank.split(&totals(10)), (CounterSnapshot::default(), totals(10)));
        rank.assign(true, &totals(10));
        assert_eq!(rank.split(&totals(13)), (totals(3), totals(10)));
        assert!(!rank.is_resumed());
        rank.assign(true, &totals(13));
        assert_eq!(rank.split(&totals(14)), (totals(4), totals(10)));
        rank.assign(false, &totals(15));
        assert_eq!(rank.split(&totals(20)), (totals(5), totals(15)));
        rank.assign(true, &totals(20));
        assert_eq!(rank.split(&totals(21)), (totals(6), totals(15)));
        assert!(rank.is_resumed());
    }
}
