//! Tests of the mark that fixes the partitions of a queue with task names.

use super::*;
use danube_core::FaultKind;

const JOBS: &str = "/default/t";

pub(super) fn sample() -> Change {
    UpdateQueue::KeepNames { topic: TopicId(1) }.into()
}

fn grow(partitions: u32) -> Change {
    AddPartitions { topic: topic(JOBS), partitions }.into()
}

fn refusal(catalog: &Catalog, change: Change) -> Option<FaultKind> {
    catalog.clone().apply(&Command::new(change, WallMs(1))).err().map(|fault| fault.kind)
}

#[test]
fn the_mark_covers_the_partitions_that_came_first_and_refuses_later_ones() {
    let jobs = CreateTopic { partitions: Some(2), ..queue(JOBS) };
    let catalog = after(vec![jobs.into(), grow(3), sample()]);
    let partitions = catalog.partitions(&topic(JOBS));
    let marks: Vec<_> = partitions.iter().map(|p| catalog.topic(p).unwrap().has_names).collect();
    assert_eq!(marks, [true; 3]);
    assert_eq!(refusal(&catalog, grow(3)), None);
    assert_eq!(refusal(&catalog, grow(4)), Some(FaultKind::Precondition));
    let restored = catalog.restored_from_backup(false);
    assert_eq!(refusal(&restored, grow(4)), Some(FaultKind::Precondition));
}

#[test]
fn partitions_that_producers_have_created_are_fixed_too() {
    let partition = |name| Change::from(CreateTopic { implicit: true, ..queue(name) });
    let catalog =
        after(vec![partition("/default/t-part-0"), partition("/default/t-part-2"), sample()]);
    let delete_one = DeleteTopic { name: topic("/default/t-part-2") };
    for change in [partition("/default/t-part-1"), grow(3), delete_one.into()] {
        assert_eq!(refusal(&catalog, change), Some(FaultKind::Precondition));
    }
    assert_eq!(refusal(&catalog, DeleteTopic { name: topic(JOBS) }.into()), None);
}
