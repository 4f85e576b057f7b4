//! The bounds of the batches in which topics change their owner.
//!
//! The topics of a batch share an import, a sync, an upload and a catalog change. A placement group
//! is never divided between two batches.

use danube_catalog::OWNER_CHANGES_MAX;
use std::collections::VecDeque;

/// Maximum number of bytes that a batch of several placement groups may copy.
const BATCH_BYTES_MAX: u64 = 2 << 20;

/// What the logs of one or more topics hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogSize {
    /// Bytes of messages in segments that another broker can adopt.
    pub adoptable: u64,
    /// Bytes of messages that are not in adoptable segments, and must be copied.
    pub unsealed: u64,
    /// Estimated bytes of subscription and producer state.
    pub state: u64,
}

impl LogSize {
    pub fn messages(self) -> u64 {
        self.adoptable + self.unsealed
    }

    /// Returns how many bytes the topics' new owner must copy into its journal.
    pub(crate) fn to_copy(self, is_adopted: bool) -> u64 {
        self.state + if is_adopted { self.unsealed } else { self.messages() }
    }
}

impl std::iter::Sum for LogSize {
    fn sum<I: Iterator<Item = LogSize>>(sizes: I) -> LogSize {
        sizes.fold(LogSize::default(), |sum, size| LogSize {
            adoptable: sum.adoptable + size.adoptable,
            unsealed: sum.unsealed + size.unsealed,
            state: sum.state + size.state,
        })
    }
}

/// The number of topics and bytes that a placement group adds to a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Weight {
    pub topics: usize,
    pub bytes: u64,
}

/// Removes the first of the `groups`, and those after it that fit into the same batch.
pub(crate) fn take_batch<G>(groups: &mut VecDeque<G>, weigh: impl Fn(&G) -> Weight) -> Vec<G> {
    let mut total = Weight { topics: 0, bytes: 0 };
    let fitting = groups.iter().map(weigh).take_while(|weight| {
        total.topics += weight.topics;
        total.bytes += weight.bytes;
        total.topics <= OWNER_CHANGES_MAX && total.bytes <= BATCH_BYTES_MAX
    });
    let count = fitting.count().max(1).min(groups.len());
    groups.drain(..count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch_lens(groups: impl IntoIterator<Item = Weight>) -> Vec<usize> {
        let mut groups = VecDeque::from_iter(groups);
        let lens = std::iter::repeat_with(|| take_batch(&mut groups, |weight| *weight).len());
        lens.take_while(|len| *len > 0).collect()
    }

    #[test]
    fn a_batch_has_whole_groups_up_to_its_bounds() {
        assert_eq!(batch_lens([Weight { topics: 3, bytes: 0 }; 1_000]), [682, 318]);
        let weights = [1, 1, 1, 900, 0].map(|mib| Weight { topics: 1, bytes: mib << 20 });
        assert_eq!(batch_lens(weights), [2, 1, 1, 1]);
    }
}
