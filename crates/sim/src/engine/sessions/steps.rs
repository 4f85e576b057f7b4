//! The steps topic of a simulated queue with sessions.

use danube_core::Offset;
use danube_core::delivery::task_log::{
    DeferralTerms, EndSet, EntryRole, FirstLog, LogDraft, LogHead, LogKind, LogRewrite,
    Predecessor, SpawnId,
};
use danube_core::task::KeyHash;

pub(super) const ENTRY_BYTES: u32 = 10;
pub(super) const SIGNAL_NAME: &str = "message";

#[derive(Debug, Clone)]
pub(super) enum Entry {
    Origin { recent_ids: Vec<u64> },
    Signal { id: u64, can_start: bool },
    Wait { number: usize },
    Unwait { number: usize },
    Deferral { id: u64 },
    Successor,
}

/// Returns the ids of the signals in a step log, in order. Skips duplicates, as the client
/// libraries do.
pub(super) fn signal_ids(log: &[Entry]) -> Vec<u64> {
    let mut ids = Vec::new();
    for entry in log {
        if let Entry::Signal { id, .. } = entry
            && !ids.contains(id)
        {
            ids.push(*id);
        }
    }
    ids
}

pub(super) fn spawn_id(deferral: u64) -> SpawnId {
    SpawnId { producer: 1, first_sequence: deferral }
}

pub(super) fn at_any_end(deferral: u64) -> DeferralTerms {
    let on = EndSet::parse(&["done", "failed", "cancelled"]).expect("known ends");
    DeferralTerms { on, count: 1, digest: KeyHash(u128::from(deferral).to_be_bytes()) }
}

struct StoredRecord {
    previous: Option<Offset>,
    entries: Vec<Entry>,
}

/// All records of the steps topic, whether or not any task's step log refers to them.
#[derive(Default)]
pub(super) struct StepsTopic(Vec<StoredRecord>);

impl StepsTopic {
    fn push(&mut self, previous: Option<Offset>, entries: Vec<Entry>) -> Offset {
        self.0.push(StoredRecord { previous, entries });
        Offset(self.0.len() as u64 - 1)
    }

    pub(super) fn write(&mut self, draft: &mut LogDraft, entries: Vec<Entry>) {
        let previous = draft.links(LogKind::Steps).previous.map(|link| link.record);
        draft.place(LogKind::Steps, self.push(previous, entries));
    }

    pub(super) fn write_first(
        &mut self,
        entries: Vec<Entry>,
        predecessor: Option<Predecessor>,
    ) -> FirstLog {
        let mut rewrite = LogRewrite::new(Offset(0), None);
        rewrite.track_signals();
        let mut index = 0;
        for (position, entry) in (1..).zip(entries) {
            let previous = rewrite.links().previous.map(|link| link.record);
            let record = self.push(previous, vec![entry.clone()]);
            if let Entry::Deferral { id } = entry {
                rewrite.add_record(record, &[(EntryRole::Step, ENTRY_BYTES)]);
                rewrite.add_deferral(spawn_id(id), at_any_end(id), index, position, true);
                index += 1;
            } else {
                rewrite.add_record(record, &[(EntryRole::Signal, ENTRY_BYTES)]);
            }
        }
        rewrite.into_first(predecessor)
    }

    pub(super) fn read(&self, head: Option<LogHead>) -> Vec<Entry> {
        let read = |record: Offset| &self.0[record.0 as usize];
        let last = head.map(|head| read(head.last));
        let records =
            Vec::from_iter(std::iter::successors(last, |record| record.previous.map(read)));
        records.into_iter().rev().flat_map(|record| record.entries.clone()).collect()
    }
}
