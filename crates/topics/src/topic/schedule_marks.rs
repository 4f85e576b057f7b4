//! Records in a topic's log how far each of its schedules has fired.

use super::{FeatureMark, TopicHandle, task_keys};
use crate::results_mark::ResultsMark;
use bytes::Bytes;
use danube_core::delivery::ProgressRecord;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::task::KeyHash;
use danube_core::{Fault, SubscriptionId, WallMs};
use danube_store::TopicLog;
use std::collections::BTreeMap;

/// A change to the recorded progress of one schedule.
#[derive(Debug, Clone, Copy)]
pub struct ScheduleMark {
    /// The hash of the schedule's name and timing.
    pub key: KeyHash,
    /// The scheduled time of its latest firing, or `None` to forget a removed schedule.
    pub fired: Option<WallMs>,
}

impl ScheduleMark {
    fn record(self) -> ProgressRecord {
        let entry = self.fired.map(|until| DedupEntry { until, ..DedupEntry::default() });
        let step = TaskStep::Dedup(self.key, entry).into();
        ProgressRecord { subscription: SubscriptionId::TASKS, step }
    }
}

/// Returns the scheduled time of each schedule's latest firing, by [`ScheduleMark::key`].
pub(crate) fn last_firings(log: &TopicLog) -> BTreeMap<KeyHash, WallMs> {
    let is_schedule = |key: &KeyHash| {
        !FeatureMark::ALL.map(FeatureMark::key).contains(key) && *key != ResultsMark::KEY
    };
    let keys = task_keys(log);
    let entries = keys.iter().filter(|(key, _)| is_schedule(key));
    entries.map(|(key, entry)| (*key, entry.until)).collect()
}

impl TopicHandle {
    /// Appends scheduled messages, if any, and the latest firing times of their schedules in one
    /// log record.
    pub async fn append_scheduled(
        &self,
        records: Vec<Bytes>,
        marks: &[ScheduleMark],
    ) -> Result<(), Fault> {
        let progress = marks.iter().map(|mark| mark.record()).collect();
        self.append_with_progress(records, progress).await
    }
}
