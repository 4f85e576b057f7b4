//! The limits on the saved state of a partition's tasks.

use danube_core::{Fault, Reason, TopicName};

/// Maximum total size of the checkpoints, resume answers, park reasons and heads of logs of a
/// partition's unfinished tasks, in bytes.
const SAVED_BYTES_MAX: usize = 512 << 20;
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

/// Fails if the saved state of a partition's tasks may not grow to `bytes`.
pub(in crate::topic) fn check_saved_bytes(topic: &TopicName, bytes: usize) -> Result<(), Fault> {
    if bytes <= SAVED_BYTES_MAX {
        return Ok(());
    }
    Err(Fault::exhausted(format!(
        "topic `{topic}`: its unfinished tasks have reached the limit of {} MiB of saved state, \
         in which a waiting task takes about 240 bytes; spread the tasks over more partitions or \
         queues, or let tasks finish or cancel them",
        SAVED_BYTES_MAX >> 20
    ))
    .because(Reason::SavedStateFull))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::FaultKind;

    #[test]
    fn state_beyond_the_limit_is_refused_with_advice() {
        let topic = TopicName::parse("/default/jobs").unwrap();
        assert_eq!(check_saved_bytes(&topic, 512 << 20), Ok(()));
        let refusal = check_saved_bytes(&topic, (512 << 20) + 1).unwrap_err();
        assert_eq!(refusal.kind, FaultKind::Exhausted);
        assert!(refusal.message.contains("more partitions"), "{refusal}");
    }
}
