//! Finds the dead letters that are newer than the restored queue, so that a replay can refuse them.

use super::Restore;
use super::copy::LogEnds;
use danube_catalog::{PlannedLog, Topic, UndoneFailures};
use danube_core::{Fault, Offset, Position, TopicId};

/// An existing dead-letter topic that is kept as it is while its queue is restored.
pub(super) struct KeptDeadLetters {
    export_id: TopicId,
    end: Offset,
    /// The dead-letter topic's record in the backup, or `None` if it was created later.
    pub stored: Option<Topic>,
}

impl Restore {
    /// Reads the end offsets of the dead-letter topics that the restore does not replace. Call it
    /// once the replaced queue has stopped.
    pub(super) async fn kept_dead_letters(&self) -> Result<Vec<KeptDeadLetters>, Fault> {
        let view = self.restorer.catalog.view();
        let mut kept = Vec::new();
        for (name, topic) in self.plan.kept(&view) {
            let located = self.restorer.partitions.locate(&name, Position::Latest).await?;
            let end = Offset(located.iter().map(|(_, offsets)| offsets.next).max().unwrap_or(0));
            let export_id = topic.export_id();
            let stored = self.plan.backup().topic(&name);
            let stored = stored.filter(|stored| stored.export_id() == export_id).cloned();
            kept.push(KeptDeadLetters { export_id, end, stored });
        }
        Ok(kept)
    }

    pub(super) fn record_undone_failures(
        &self,
        logs: &mut [PlannedLog],
        kept: &[KeptDeadLetters],
        ends: &LogEnds,
    ) {
        let end_of = |stored: &Topic| ends.get(&stored.id).copied().unwrap_or_default();
        for log in logs.iter_mut().filter(|log| log.name.base() == self.request.target) {
            let Some(former) = &mut log.restored.restored_from else { continue };
            let undone = kept.iter().map(|topic| UndoneFailures {
                topic: topic.export_id,
                dead_letters: topic.stored.as_ref().map_or(Offset(0), end_of)..topic.end,
                tasks_end: end_of(&log.stored),
            });
            former.undone.extend(undone.filter(|undone| !undone.dead_letters.is_empty()));
        }
    }
}
