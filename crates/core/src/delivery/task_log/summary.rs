//! Queries over all step logs and outputs of a subscription, which the broker runs periodically. A
//! summary is cached for each chunk of tasks, so unchanged chunks are not scanned again.

use super::packed::PackedLog;
use super::{Chain, LogKind, LogTable, TaskLog};
use crate::chunk_map::ChunkSummary;
use crate::ids::Offset;

/// Totals over a set of task logs that [must be retained](TaskLog::kept).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeptLogs {
    /// The lowest offset at which one of the logs begins.
    pub oldest: Offset,
    /// The highest offset at which one of the logs begins.
    newest: Offset,
    pub records: u64,
    /// The total size of the logs' entries, in bytes.
    pub bytes: u64,
}

impl KeptLogs {
    fn of(chain: Chain) -> KeptLogs {
        KeptLogs {
            oldest: chain.oldest,
            newest: chain.oldest,
            records: chain.records.into(),
            bytes: chain.bytes.into(),
        }
    }

    fn plus(self, other: KeptLogs) -> KeptLogs {
        KeptLogs {
            oldest: self.oldest.min(other.oldest),
            newest: self.newest.max(other.newest),
            records: self.records + other.records,
            bytes: self.bytes + other.bytes,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct LogSummary {
    /// The totals of the chunk's retained step logs and outputs, indexed by [`LogKind`].
    kept: [Option<KeptLogs>; 2],
    has_parents: bool,
}

impl ChunkSummary<Offset, PackedLog> for LogSummary {
    fn of(entries: &[(Offset, PackedLog)]) -> LogSummary {
        let mut summary = LogSummary::default();
        for (_, log) in unpacked(entries) {
            summary.has_parents |= is_parent(&log);
            for kind in LogKind::ALL {
                if let Some(own) = log.kept(kind).map(KeptLogs::of) {
                    let sum = &mut summary.kept[kind as usize];
                    *sum = Some(sum.map_or(own, |sum| sum.plus(own)));
                }
            }
        }
        summary
    }
}

fn unpacked(entries: &[(Offset, PackedLog)]) -> impl Iterator<Item = (Offset, TaskLog)> {
    entries.iter().map(|(task, log)| (*task, log.unpack()))
}

fn is_parent(log: &TaskLog) -> bool {
    log.counts.open_children() > 0
        || log.counts.unconfirmed > 0
        || log.wait.is_some_and(|wait| wait.outcomes > 0)
}

impl LogTable {
    /// Returns the tasks that have children without an outcome or not yet confirmed as published,
    /// or that wait for their children's outcomes.
    pub fn parents(&self) -> impl Iterator<Item = (Offset, TaskLog)> {
        self.by_task
            .summarized()
            .filter(|(summary, _)| summary.has_parents)
            .flat_map(|(_, entries)| unpacked(entries))
            .filter(|(_, log)| is_parent(log))
    }

    /// Returns the lowest record of all kept logs of one kind.
    pub(super) fn oldest_kept(&self, kind: LogKind) -> Option<Offset> {
        let sums = self.by_task.summarized().filter_map(|(summary, _)| summary.kept[kind as usize]);
        sums.map(|sum| sum.oldest).min()
    }

    /// Returns the totals of the retained task logs that begin before the offset `end`.
    pub fn kept_before(&self, kind: LogKind, end: Offset) -> Option<KeptLogs> {
        let sums = self.by_task.summarized().filter_map(|(summary, entries)| {
            let all = summary.kept[kind as usize].filter(|all| all.oldest < end)?;
            if all.newest < end {
                return Some(all);
            }
            let chains = unpacked(entries).filter_map(|(_, log)| log.kept(kind));
            chains.filter(|chain| chain.oldest < end).map(KeptLogs::of).reduce(KeptLogs::plus)
        });
        sums.reduce(KeptLogs::plus)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_at(record: u64) -> TaskLog {
        TaskLog { steps: Some(Chain::extended(None, Offset(record), 1, 10)), ..TaskLog::default() }
    }

    #[test]
    fn queries_follow_changed_and_finished_tasks() {
        let mut table = LogTable::default();
        for task in 0..1_000 {
            table.set(Offset(task), &log_at(task));
        }
        let bytes_before = |table: &LogTable, end| {
            table.kept_before(LogKind::Steps, Offset(end)).map(|sum| sum.bytes)
        };
        assert_eq!(bytes_before(&table, 300), Some(3_000));
        assert_eq!(table.parents().count(), 0);

        let mut parent = log_at(2_000);
        parent.counts.children = 1;
        table.set(Offset(200), &parent);
        table.finish(Offset(0), Offset(5));
        assert_eq!(bytes_before(&table, 300), Some(2_940));
        assert_eq!(bytes_before(&table, 5), None);
        assert_eq!(table.oldest_record(), Some(Offset(5)));
        assert_eq!(table.oldest_output(), None);
        assert_eq!(Vec::from_iter(table.parents()), [(Offset(200), parent)]);
    }
}
