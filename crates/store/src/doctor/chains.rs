//! Reports damage in progress files.

use super::{LogProblem, damage};
use crate::disk::Disk;
use crate::format::chain::{ChainFlaw, ChainPart};
use crate::format::header::file_path;
use crate::topic::TopicState;
use danube_core::TopicId;
use std::path::Path;

/// Describes the damage in the progress files of `topic`, and detaches the affected subscriptions
/// from those files. A repair then writes what was readable into its checkpoint.
pub(super) fn end_damaged_chains(
    disk: &dyn Disk,
    dir: &Path,
    topic: TopicId,
    state: &mut TopicState,
) -> Vec<LogProblem> {
    let mut problems = Vec::new();
    for (id, tracked) in state.progress.iter_mut() {
        let Some(chain) = &tracked.chain else { continue };
        let flaw = match chain.flaw {
            None => check_second_copies(disk, dir, &chain.parts),
            found => found,
        };
        let Some(ChainFlaw { part, is_lost }) = flaw else { continue };
        tracked.chain = None;
        let what = format!("progress of subscription {id} is missing or damaged");
        let impact = if is_lost {
            format!(
                "topic {topic} is stopped; after a repair, its finished messages may be \
                 redelivered, and its tasks may lose their steps, checkpoints and names"
            )
        } else {
            format!("topic {topic} has lost nothing, because the other copy is intact")
        };
        let path = file_path(dir, part.file);
        problems.push(damage(path, Some(part.position), what, impact, Vec::new()));
    }
    problems
}

/// Checks the second copy of each part of a progress file, which recovery has not read. A read
/// error counts as damage, even if it may be transient, because a repair from the first copy loses
/// nothing.
fn check_second_copies(disk: &dyn Disk, dir: &Path, parts: &[ChainPart]) -> Option<ChainFlaw> {
    let damaged = parts.iter().find(|part| {
        let copy = disk.open(&file_path(dir, part.file)).and_then(|file| part.read_copy(&*file, 1));
        !matches!(copy, Ok(Some(_)))
    });
    damaged.map(|part| ChainFlaw { part: *part, is_lost: false })
}
