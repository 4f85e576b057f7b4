//! The objects that a restore of the current generation needs, and the repair that their loss calls
//! for. This module does no I/O.

use crate::lifecycle::ObjectState;
use crate::objects::log_object_path;
use crate::remote_checkpoint::UploadedCheckpoint;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// The role of an object in a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectRole {
    Claim,
    LogObject(u64),
    Checkpoint,
    Segment,
}

/// An object that must exist.
#[derive(Debug, Clone)]
pub(super) struct ExpectedObject {
    pub role: ObjectRole,
    pub at: Path,
    /// `None` if any length will do.
    pub len: Option<u64>,
}

/// An object that a direct request did not find as it was written.
#[derive(Debug, Clone)]
pub(super) struct Loss {
    pub object: ExpectedObject,
    pub found: ObjectState,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// Upload these segments again, and a new checkpoint.
    Checkpoint(Vec<Path>),
    NewGeneration,
    Impossible,
}

pub(super) struct Finding {
    /// The report for operators.
    pub text: String,
    pub repair: Repair,
}

#[derive(Clone)]
pub(super) struct NeededObjects {
    pub generation: u64,
    checkpoint: Option<ExpectedObject>,
    /// The length of each segment that the checkpoint references.
    segments: BTreeMap<Path, u64>,
    /// The segments that could not be uploaded again, because they were offloaded.
    pub irreplaceable: BTreeSet<Path>,
    /// The first log object that a restore replays.
    pub from: u64,
    /// The length of each committed log object, starting with `from`.
    lens: VecDeque<u64>,
}

impl NeededObjects {
    pub(super) fn new(generation: u64) -> NeededObjects {
        let (checkpoint, segments, irreplaceable, lens) = Default::default();
        NeededObjects { generation, checkpoint, segments, irreplaceable, from: 1, lens }
    }

    pub(super) fn add_log_object(&mut self, number: u64, len: u64) {
        if number >= self.from {
            self.lens.push_back(len);
        }
    }

    pub(super) fn set_checkpoint(&mut self, uploaded: &UploadedCheckpoint) {
        let role = ObjectRole::Checkpoint;
        let at = uploaded.at.clone();
        let len = Some(uploaded.len);
        self.checkpoint = Some(ExpectedObject { role, at, len });
        self.segments =
            uploaded.files.iter().map(|file| (Path::from(&*file.object), file.len)).collect();
        self.irreplaceable = uploaded.lost.clone();
        while self.from < uploaded.from {
            self.lens.pop_front();
            self.from += 1;
        }
    }

    pub(super) fn claim_and_checkpoint(&self) -> Vec<ExpectedObject> {
        let at = log_object_path(self.generation, 0);
        let claim = ExpectedObject { role: ObjectRole::Claim, at, len: None };
        [claim].into_iter().chain(self.checkpoint.clone()).collect()
    }

    pub(super) fn segments(&self) -> Vec<ExpectedObject> {
        let role = ObjectRole::Segment;
        let segments = self.segments.iter();
        segments.map(|(at, len)| ExpectedObject { role, at: at.clone(), len: Some(*len) }).collect()
    }

    /// Returns the numbers of the log objects outside `packed`, which is sorted and disjoint.
    pub(super) fn unpacked(&self, packed: &[RangeInclusive<u64>]) -> Vec<u64> {
        let is_packed = |number: &u64| {
            let index = packed.partition_point(|pack| pack.end() < number);
            packed.get(index).is_some_and(|pack| pack.contains(number))
        };
        (self.from..).take(self.lens.len()).filter(|number| !is_packed(number)).collect()
    }

    /// Describes one of the log objects that [`unpacked`](Self::unpacked) returned.
    pub(super) fn log_object(&self, number: u64) -> ExpectedObject {
        ExpectedObject {
            role: ObjectRole::LogObject(number),
            at: log_object_path(self.generation, number),
            len: self.lens.get((number - self.from) as usize).copied(),
        }
    }

    /// Decides what to report and repair. `losses` may come from a pass that began before the
    /// newest checkpoint, so objects that are no longer needed are ignored.
    pub(super) fn assess(&self, mut losses: Vec<Loss>) -> Option<Finding> {
        losses.retain(|Loss { object, .. }| match object.role {
            ObjectRole::Claim => true,
            ObjectRole::LogObject(number) => number >= self.from,
            ObjectRole::Checkpoint => self.checkpoint.iter().any(|newest| newest.at == object.at),
            ObjectRole::Segment => self.segments.contains_key(&object.at),
        });
        let (irreplaceable, repairable): (Vec<Loss>, Vec<Loss>) =
            losses.into_iter().partition(|loss| self.irreplaceable.contains(&loss.object.at));
        let is_in_log =
            |loss: &Loss| matches!(loss.object.role, ObjectRole::Claim | ObjectRole::LogObject(_));
        let repair = match &repairable[..] {
            [] => Repair::Impossible,
            losses if losses.iter().any(is_in_log) => Repair::NewGeneration,
            losses => {
                let segments = losses.iter().filter(|loss| loss.object.role == ObjectRole::Segment);
                Repair::Checkpoint(segments.map(|loss| loss.object.at.clone()).collect())
            }
        };
        let text = match describe(&irreplaceable) {
            Some(what) => format!(
                "{what}, and the segment was offloaded, so this broker has no other copy; put the \
                 object back. Until then its messages cannot be read, and a failover or restore is \
                 refused"
            ),
            None => format!(
                "{}; a failover or restore may be refused until this broker has uploaded the data \
                 again",
                describe(&repairable)?
            ),
        };
        Some(Finding { text, repair })
    }
}

/// Names the first loss.
fn describe(losses: &[Loss]) -> Option<String> {
    let (Loss { object: ExpectedObject { at, len, .. }, found }, others) = losses.split_first()?;
    let problem = match (found, len) {
        (ObjectState::Readable { len: found }, Some(len)) => {
            format!("has {found} of its {len} bytes in remote storage")
        }
        (ObjectState::Archived, _) => "was archived by a lifecycle rule of the bucket".to_owned(),
        _ => "is missing from remote storage".to_owned(),
    };
    let more = if others.is_empty() { "" } else { " (more objects are affected)" };
    Some(format!("object `{at}` {problem}{more}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::checkpoint_path;
    use crate::tiered_disk::retention::UploadedSegment;

    fn checkpoint(from: u64, segments: &[&str], lost: &[&str]) -> UploadedCheckpoint {
        let file = |name: &&str| UploadedSegment {
            path: name.into(),
            object: (*name).to_owned(),
            len: 9,
            newest: danube_core::WallMs(0),
        };
        UploadedCheckpoint {
            at: checkpoint_path(1, from),
            len: 7,
            from,
            lost: lost.iter().map(|name| Path::from(*name)).collect(),
            files: segments.iter().map(file).collect(),
            objects: BTreeSet::new(),
            bytes: 0,
            lsn: 0,
        }
    }

    #[test]
    fn the_repair_depends_on_what_is_lost_and_still_needed() {
        let mut needed = NeededObjects::new(1);
        needed.set_checkpoint(&checkpoint(1, &["data/a", "data/b", "data/c"], &[]));
        (1..=9).for_each(|number| needed.add_log_object(number, 100 + number));
        let first = needed.claim_and_checkpoint();
        let segments = needed.segments();
        let early = needed.log_object(2);
        let late = needed.log_object(3);
        needed.set_checkpoint(&checkpoint(3, &["data/b", "data/c"], &["data/c"]));
        assert_eq!(needed.unpacked(&[1..=4, 6..=7]), [5, 8, 9]);
        assert_eq!(needed.log_object(5).len, Some(105));

        let assess = |objects: &[&ExpectedObject]| {
            let loss = |object: &&ExpectedObject| Loss {
                object: (*object).clone(),
                found: ObjectState::Missing,
            };
            needed.assess(objects.iter().map(loss).collect())
        };
        assert!(assess(&[&first[1], &segments[0], &early]).is_none(), "all are superseded");
        for (lost, repair) in [
            (vec![&late, &segments[1]], Repair::NewGeneration),
            (vec![&first[0]], Repair::NewGeneration),
            (vec![&needed.claim_and_checkpoint()[1]], Repair::Checkpoint(vec![])),
            (vec![&segments[1], &segments[2]], Repair::Checkpoint(vec!["data/b".into()])),
            (vec![&segments[2]], Repair::Impossible),
        ] {
            assert_eq!(assess(&lost).unwrap().repair, repair, "{lost:?}");
        }
        let text = assess(&[&segments[1], &segments[2]]).unwrap().text;
        assert!(text.contains("`data/c` is missing") && text.contains("no other copy"), "{text}");
    }

    #[test]
    fn a_checkpoint_may_start_after_objects_that_are_still_in_flight() {
        let mut needed = NeededObjects::new(1);
        needed.set_checkpoint(&checkpoint(3, &[], &[]));
        (1..=3).for_each(|number| needed.add_log_object(number, 100 + number));
        assert_eq!((needed.unpacked(&[]), needed.log_object(3).len), (vec![3], Some(103)));
    }
}
