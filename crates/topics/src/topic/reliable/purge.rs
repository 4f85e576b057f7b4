//! Divides a purge whose progress records exceed a journal frame.
//!
//! A task with signals or deferred tasks leaves records that must be in the frame that ends it. So
//! the offsets are divided, and never the records: each part is a complete, atomic purge of the
//! oldest messages, for all subscriptions.

use super::ReliableTopic;
use danube_core::Offset;
use danube_store::{FRAME_PAYLOAD_MAX, progress_record_len};

/// A purge is not divided if its tasks' progress records have at most this size. The rest of the
/// journal frame is for outcomes and history events.
const WHOLE_BYTES_MAX: usize = FRAME_PAYLOAD_MAX - (1 << 20);
/// The size of the tasks' progress records in one part of a divided purge.
const PART_BYTES: usize = FRAME_PAYLOAD_MAX / 2;

impl ReliableTopic {
    /// Returns the offset at which the next part of a purge up to `to` ends. That offset and `to`
    /// are above the log's `start`.
    pub(super) fn purge_part_end(&self, start: Offset, to: Offset) -> Offset {
        let steps = self.subscriptions.all().iter().flat_map(|sub| sub.engine.left_by_purge(to));
        let sizes = steps.map(|(task, step)| (task, progress_record_len(step.into())));
        part_end(sizes.collect()).map_or(to, |end| end.max(start.next()))
    }
}

/// Returns the end of the first part, given the task and size of each record, or `None` if the
/// purge fits into a frame. A part has at least one task.
fn part_end(mut sizes: Vec<(Offset, usize)>) -> Option<Offset> {
    if sizes.iter().map(|(_, bytes)| bytes).sum::<usize>() <= WHOLE_BYTES_MAX {
        return None;
    }
    sizes.sort_unstable();
    let mut total = 0;
    sizes.into_iter().find_map(|(task, bytes)| {
        total += bytes;
        (total >= PART_BYTES).then(|| task.next())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks(count: u64) -> Vec<(Offset, usize)> {
        (0..count).map(|task| (Offset(task), 1 << 20)).collect()
    }

    #[test]
    fn a_purge_that_fits_into_a_frame_stays_whole() {
        assert_eq!(part_end(Vec::new()), None);
        assert_eq!(part_end(tasks(31)), None);
    }

    #[test]
    fn a_part_has_the_oldest_tasks_of_all_subscriptions() {
        assert_eq!(part_end(tasks(32)), Some(Offset(16)));
        assert_eq!(part_end([tasks(20), tasks(20)].concat()), Some(Offset(8)));
        assert_eq!(part_end(vec![(Offset(7), FRAME_PAYLOAD_MAX)]), Some(Offset(8)));
    }
}
