//! Divides a pull among ready topics.
//!
//! Invariant: the shares add up to the pull's `max`, so it cannot lease more than it may return.

/// A pull is spread over this many topics if all have a long backlog.
const SPREAD: u32 = 4;

/// Returns what a topic with `count` messages may give to a pull of `max` while other topics wait.
pub(super) fn quantum(max: u32, count: u32) -> u32 {
    count.min(max.div_ceil(SPREAD))
}

/// Returns the share of each topic, given estimates of their messages. Earlier topics come first.
pub(super) fn divide(max: u32, counts: &[u32]) -> Vec<u32> {
    let mut shares = Vec::with_capacity(counts.len());
    let mut left = max;
    for count in counts {
        let share = quantum(max, *count).min(left);
        shares.push(share);
        left -= share;
    }
    while left > 0 && !counts.is_empty() {
        // The estimates may be too low, so what they leave is offered to all.
        let are_all_covered = shares.iter().zip(counts).all(|(share, count)| share >= count);
        for (share, count) in shares.iter_mut().zip(counts) {
            if left > 0 && (are_all_covered || *share < *count) {
                *share += 1;
                left -= 1;
            }
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_queues_are_emptied_and_long_ones_share_the_rest() {
        assert_eq!(divide(45, &[10; 6]), [10, 10, 10, 10, 5, 0]);
        assert_eq!(divide(100, &[900, 2, 900]), [49, 2, 49]);
        assert_eq!(divide(100, &[u32::MAX; 5]), [25, 25, 25, 25, 0]);
        assert_eq!(divide(1, &[7, 7]), [1, 0]);
        assert_eq!(divide(10, &[1, 3]), [4, 6]);
        assert!(divide(10, &[]).is_empty());
    }
}
