//! The limits on the saved state of a partition's tasks.

use crate::topic::TopicDeps;
use danube_catalog::WORKFLOWS_LEVEL;
use danube_core::delivery::MANY_WAITS;
use danube_core::{Fault, Reason, TopicName};

/// Maximum total size of the checkpoints, resume answers, park reasons and heads of logs of a
/// partition's unfinished tasks, in bytes.
const SAVED_BYTES_MAX: usize = 512 << 20;
/// The limit on a partition's saved task state while a broker of an earlier release may have to
/// receive that state in one journal frame.
const UNFINALIZED_SAVED_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the saved state of those tasks that have a checkpoint or an answer, in bytes.
const VALUE_BYTES_MAX: usize = 16 << 20;

/// Fails if the checkpoints and answers of a partition's tasks may not grow to `bytes`.
pub(super) fn check_value_bytes(topic: &TopicName, bytes: usize) -> Result<(), Fault> {
    if bytes <= VALUE_BYTES_MAX {
        return Ok(());
    }
    Err(Fault::exhausted(format!(
        "topic `{topic}`: its unfinished tasks have reached the limit of {} MiB of checkpoints and \
         answers; make them smaller, use steps and signals instead, or resume or cancel parked \
         tasks",
        VALUE_BYTES_MAX >> 20
    ))
    .because(Reason::SavedStateFull))
}

fn allows_large_state(deps: &TopicDeps) -> bool {
    deps.catalog.view().accepts_level(WORKFLOWS_LEVEL)
}

/// Returns `EngineConfig::many_waits`: with at least this many waiting tasks, a restart does not
/// begin by reading their messages. It is `None` until the cluster's format level allows that.
pub(super) fn many_waits(deps: &TopicDeps) -> Option<u32> {
    allows_large_state(deps).then_some(MANY_WAITS)
}

/// Fails if the saved state of a partition's tasks may not grow to `bytes`.
pub(in crate::topic) fn check_saved_bytes(
    deps: &TopicDeps,
    topic: &TopicName,
    bytes: usize,
) -> Result<(), Fault> {
    check(topic, bytes, allows_large_state(deps))
}

fn check(topic: &TopicName, bytes: usize, allows_large_state: bool) -> Result<(), Fault> {
    let (bytes_max, way_to_more) = if allows_large_state {
        (SAVED_BYTES_MAX, "spread the tasks over more partitions or queues")
    } else {
        (UNFINALIZED_SAVED_BYTES_MAX, "raise the limit with `danube ctl cluster finalize-upgrade`")
    };
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Fault::exhausted(format!(
        "topic `{topic}`: its unfinished tasks have reached the limit of {} MiB of saved state, \
         in which a waiting task takes about 240 bytes; {way_to_more}, or let tasks finish or \
         cancel them",
        bytes_max >> 20
    ))
    .because(Reason::SavedStateFull))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::FaultKind;

    #[test]
    fn each_format_level_has_its_limit_and_its_advice() {
        let topic = TopicName::parse("/default/jobs").unwrap();
        for (is_finalized, bytes_max, advice) in
            [(false, 16 << 20, "finalize-upgrade"), (true, 512 << 20, "more partitions")]
        {
            assert_eq!(check(&topic, bytes_max, is_finalized), Ok(()));
            let refusal = check(&topic, bytes_max + 1, is_finalized).unwrap_err();
            assert_eq!(refusal.kind, FaultKind::Exhausted);
            assert!(refusal.message.contains(advice), "{refusal}");
        }
    }
}
