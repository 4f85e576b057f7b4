//! Divides a purge whose progress records exceed a journal frame.
//!
//! The records for a task's signals and deferred tasks must be in the same journal frame as the
//! task's end. A large purge is therefore split by offset range: each part atomically purges the
//! oldest messages from all subscriptions.

use super::ReliableTopic;
use danube_core::Offset;
use danube_store::{FRAME_PAYLOAD_MAX, progress_record_len};

/// Maximum size of the progress records of a purge that is written as a single journal frame. The
/// rest of the frame is for task outcomes and history events.
const WHOLE_BYTES_MAX: usize = FRAME_PAYLOAD_MAX - (1 << 20);
/// The size of the tasks' progress records in one part of a divided purge.
const PART_BYTES: usize = FRAME_PAYLOAD_MAX / 2;

impl ReliableTopic {
    /// Returns the offset up to which to purge next, so that the purge's records fit one journal
    /// frame. Both that offset and the final target `to` are above the log's `start`.
    pub(super) fn purge_part_end(&self, start: Offset, to: Offset) -> Offset {
        let steps = self.subscriptions.all().iter().flat_map(|sub| sub.engine.left_by_purge(to));
        let sizes = steps.map(|(task, step)| (task, progress_record_len(step.into())));
        part_end(sizes.collect()).map_or(to, |end| end.max(start.next()))
    }
}

/// Returns the offset at which to split a purge, or `None` if it fits one journal frame. `sizes`
/// has the task and size of each progress record. At least one task precedes the split.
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
