//! Finds out which inspected tasks have expired before any subscription has read them: on a queue
//! without subscriptions, or far back in a backlog. They are reported in the state that they will
//! get once they are read.

use super::TopicHandle;
use super::tasks::{InspectedTask, TaskInspection};
use crate::scan;
use danube_core::clock::{BrokerTime, Deadline, FollowedJumps};
use danube_core::delivery::TaskPhase;
use danube_core::task::{DiscardReason, TaskId, TaskOptions};
use danube_core::{Fault, Offset, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::record::Record;
use std::collections::{BTreeMap, BTreeSet};

const READ_BYTES: usize = 1 << 20;

impl TopicHandle {
    /// Marks the unread tasks in `inspection` as discarded if they have expired, and records when
    /// the next one expires. `asked_at` must not be later than the time at which `inspection` was
    /// taken.
    pub(super) async fn apply_unread_expiries(
        &self,
        inspection: &mut TaskInspection,
        asked_at: BrokerTime,
    ) -> Result<(), Fault> {
        let Some(log) = &self.0.log else { return Ok(()) };
        let unread_at = |task: &InspectedTask| match task.status.phase {
            TaskPhase::Finished(_) => None,
            _ if task.subscription.is_none() => Some(asked_at.wall),
            _ => task.status.unread_at,
        };
        let unread = inspection.tasks.iter().filter(|task| unread_at(task).is_some());
        let offsets: BTreeSet<Offset> = unread.map(|task| task.offset).collect();
        let jumps = asked_at.jumps.unwrap_or_default();
        let times = self.read_expiry_times(log, offsets, jumps).await?;
        for task in &mut inspection.tasks {
            let Some((now, &at)) = unread_at(task).zip(times.get(&task.offset)) else { continue };
            if at <= now {
                let reason = DiscardReason::NotStartedInTime.into();
                task.status.phase = TaskPhase::Finished(Some(reason));
            } else if inspection.next_expiry.is_none_or(|next| at < next) {
                inspection.next_expiry = Some(at);
            }
        }
        Ok(())
    }

    async fn read_expiry_times(
        &self,
        log: &TopicLog,
        mut offsets: BTreeSet<Offset>,
        jumps: FollowedJumps,
    ) -> Result<BTreeMap<Offset, WallMs>, Fault> {
        let mut times = BTreeMap::new();
        while let Some(&from) = offsets.first() {
            let consecutive = offsets.iter().zip(from.0..);
            let records_max = consecutive.take_while(|(offset, next)| offset.0 == *next).count();
            let limit = ReadLimit { records_max, bytes_max: READ_BYTES };
            let batch = scan::read(log, from, limit).await?;
            offsets = offsets.split_off(&batch.next.max(from.next()));
            for (offset, stored) in batch.records {
                if let Some(task) = Record::parse(stored).ok().and_then(|record| record.task())
                    && let Some(deadline) = task.deadline()
                    && !self.is_cancelled(offset, &task)
                {
                    let stored = *log.stored_between(offset).end();
                    times.insert(offset, jumps.discard_time(Deadline { stored, ..deadline }));
                }
            }
        }
        Ok(times)
    }

    /// Returns whether the task will end as cancelled instead of expired.
    fn is_cancelled(&self, offset: Offset, task: &TaskOptions) -> bool {
        let view = self.0.deps.catalog.view();
        let Some((name, _)) = view.topic_by_id(self.0.topic.id) else { return false };
        let id = TaskId { topic: name.clone(), offset }.to_string();
        view.cancellation(name, task.lineage().chain([id.as_str()])).is_some()
    }
}
