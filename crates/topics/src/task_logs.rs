//! Reads the step log or the output of a task by following the backward links of its records. This
//! happens outside the actors, and needs only the log's *head*: the offset of its newest record,
//! and its length.

use crate::scan;
use danube_broker_access::shares::ReadBudget;
use danube_core::delivery::TaskPhase;
use danube_core::delivery::task_log::{Link, LogHead, LogHeads, TaskLog};
use danube_core::task::TaskId;
use danube_core::{Fault, Offset, SubscriptionId, SubscriptionName, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::limit::MESSAGE_LEN_MAX;
use danube_wire::proto::task::TaskEvent;
use danube_wire::task_log::LogRecord;
use danube_wire::unary::Message;
use std::sync::Weak;
use tokio::sync::Notify;

/// The total size of entries at which a page ends, in bytes.
pub(crate) const PAGE_BYTES_MAX: u32 = 2 << 20;
/// Maximum number of entries in a page.
const PAGE_ENTRIES_MAX: u32 = 4_096;

/// A query for where a task's step log and output currently end.
pub struct LogQuery {
    pub task: Offset,
    /// `None` means the subscription that runs the task.
    pub subscription: Option<SubscriptionName>,
    pub follow: Option<Follow>,
}

/// Asks to be woken once, when the task's logs or its state may have changed.
pub struct Follow {
    pub wake: Weak<Notify>,
    /// The length of the output that the caller already has. While the output still has this
    /// length, the query does not wait until the logs are durable.
    pub output_len: u32,
}

/// A task's state, and the current end positions of its step log and output.
pub struct TaskLogs {
    /// `None` if the topic has no subscription.
    pub subscription: Option<SubscriptionId>,
    pub phase: TaskPhase,
    pub heads: LogHeads,
    /// The state of the task's logs. Set while the task is unfinished, if it has a log.
    pub log: Option<Box<TaskLog>>,
    /// The newest event of a finished or blocked task, without its result and traceback.
    pub last_event: Option<TaskEvent>,
    /// Whether the task has finished, and its final event has expired from the history.
    pub is_expired: bool,
    /// The task's expiry time, if no subscription has read the task yet. A waiting caller must
    /// check again at that time, because nothing wakes it.
    pub next_expiry: Option<WallMs>,
}

impl TaskLogs {
    /// Returns when a finished task has ended, if that is still known.
    pub fn ended_at(&self) -> Option<WallMs> {
        let is_finished = matches!(self.phase, TaskPhase::Finished(_));
        self.last_event.as_ref().filter(|_| is_finished).map(|event| WallMs(event.at))
    }
}

pub struct PagedEntry<T> {
    /// The entry's position in its task's log, counted from 1.
    pub position: u32,
    /// The offset of the entry's record, which is never reused, even after a failover. Output that
    /// has been copied keeps its original offset.
    pub record: Offset,
    pub entry: T,
}

/// Consecutive entries of a log.
pub struct LogPage<T> {
    pub entries: Vec<PagedEntry<T>>,
    /// Whether the first entry that was asked for has expired. The page then begins with the oldest
    /// one that is kept, if any is.
    pub has_gap: bool,
    /// The offset of the record with the entry before this page, even if that record has expired.
    /// It may be the offset of a copy.
    pub preceding_record: Option<Offset>,
}

impl<T> LogPage<T> {
    /// Returns an empty page for an expired log. It reports a gap if the log had entries past the
    /// position `after`.
    pub(crate) fn expired(head: LogHead, after: u32) -> LogPage<T> {
        LogPage { entries: Vec::new(), has_gap: after < head.len, preceding_record: None }
    }
}

#[derive(Clone)]
struct FoundRecord {
    link: Link,
    record: LogRecord,
}

impl FoundRecord {
    /// Returns the offset at which the entry at `position` was first written, if this record
    /// contains that entry.
    fn origin(&self, position: u32) -> Option<Offset> {
        let index = position.checked_sub(self.link.first)? as usize;
        let origin = self.record.origins.get(index).copied().unwrap_or(self.link.record);
        (index < self.record.entries.len()).then_some(origin)
    }
}

pub(crate) struct LogReader<'a> {
    log: &'a TopicLog,
    /// The memory budget of a client's call; `None` for the broker's own reads.
    budget: Option<&'a ReadBudget>,
    /// Records from before this time count as expired.
    pub(crate) kept_from: WallMs,
    /// When the task ended. A workflow's output ages from this time, not from when it was written.
    pub(crate) ended_at: Option<WallMs>,
    /// Records below this offset are known to have expired.
    floor: Offset,
}

impl<'a> LogReader<'a> {
    pub(crate) fn new(log: &'a TopicLog, budget: Option<&'a ReadBudget>) -> LogReader<'a> {
        LogReader { log, budget, kept_from: WallMs(0), ended_at: None, floor: Offset(0) }
    }

    /// Reads the entries that follow the position `after`.
    ///
    /// # Errors
    /// That of a read, or `Internal` if the records do not form a log.
    pub(crate) async fn page<T: Message + Default>(
        &mut self,
        head: LogHead,
        after: u32,
    ) -> Result<LogPage<T>, Fault> {
        let last = if after < head.len { self.read(head.last).await? } else { None };
        let Some(last) = last else { return Ok(LogPage::expired(head, after)) };
        let wanted = after + 1;
        let start = self.search(last.clone(), |link| link.first > wanted).await?;
        let bytes_end = start.link.bytes_before.saturating_add(PAGE_BYTES_MAX);
        let positions_end = start.link.first.saturating_add(PAGE_ENTRIES_MAX);
        let is_beyond = |link: &Link| link.bytes_before >= bytes_end || link.first >= positions_end;
        let end = self.search(last, is_beyond).await?;
        let records = self.walk_back(end, start).await?;
        let has_gap = records.last().is_some_and(|oldest| oldest.link.first > wanted);
        let preceding = records.last().and_then(|oldest| {
            if oldest.link.first < wanted {
                Some(oldest.link)
            } else {
                oldest.record.links.previous
            }
        });
        let mut entries = Vec::new();
        let mut bytes = 0;
        'records: for found in records.into_iter().rev() {
            let link = found.link;
            for (position, encoded) in (link.first..=head.len).zip(&found.record.entries) {
                // A gRPC client takes 4 MiB by default, so a large entry may need its own page.
                let overflows = bytes > 0 && bytes + encoded.len() > MESSAGE_LEN_MAX as usize;
                if overflows
                    || bytes >= PAGE_BYTES_MAX as usize
                    || entries.len() >= PAGE_ENTRIES_MAX as usize
                {
                    break 'records;
                }
                if position > after {
                    bytes += encoded.len();
                    let entry = T::decode(encoded.clone()).map_err(|_| malformed(link.record))?;
                    let record = found.origin(position).unwrap_or(link.record);
                    entries.push(PagedEntry { position, record, entry });
                }
            }
        }
        Ok(LogPage { entries, has_gap, preceding_record: preceding.map(|link| link.record) })
    }

    /// Returns the offset at which the entry at `position` was first written, if it is kept.
    pub(crate) async fn origin(
        &mut self,
        head: LogHead,
        position: u32,
    ) -> Result<Option<Offset>, Fault> {
        let Some(last) = self.read(head.last).await? else { return Ok(None) };
        Ok(self.search(last, |link| link.first > position).await?.origin(position))
    }

    /// Returns the records at the start of the step log of `task` that name another task.
    pub(crate) async fn misnamed_records(
        &mut self,
        head: LogHead,
        task: Offset,
    ) -> Result<Vec<Offset>, Fault> {
        let mut misnamed = Vec::new();
        let Some(last) = self.read(head.last).await? else { return Ok(misnamed) };
        let mut position = 1;
        while position <= head.len {
            let found = self.search(last.clone(), |link| link.first > position).await?;
            let end = found.link.first.saturating_add(found.record.entries.len() as u32);
            if found.record.task == task || end <= position {
                break;
            }
            misnamed.push(found.link.record);
            position = end;
        }
        Ok(misnamed)
    }

    fn has_expired(&self, record: &LogRecord) -> bool {
        let since = if record.is_kept { self.ended_at } else { Some(record.at) };
        since.is_some_and(|since| since < self.kept_from)
    }

    /// Searches backwards from `current` for the newest record for which `is_late` is false.
    /// Returns the oldest record that is kept if there is none.
    async fn search(
        &mut self,
        mut current: FoundRecord,
        is_late: impl Fn(&Link) -> bool,
    ) -> Result<FoundRecord, Fault> {
        while is_late(&current.link)
            && let Some(link) = current.record.links.toward(self.floor, &is_late)
        {
            if let Some(earlier) = self.follow(&current, link).await? {
                current = earlier;
            }
        }
        Ok(current)
    }

    /// Returns the records from `end` back to `start`, stopping early at one that has expired.
    async fn walk_back(
        &mut self,
        end: FoundRecord,
        start: FoundRecord,
    ) -> Result<Vec<FoundRecord>, Fault> {
        let mut records = vec![end];
        while let Some(later) = records.last().filter(|later| later.link.first > start.link.first)
            && let Some(link) = later.record.links.previous
        {
            let earlier = if link == start.link {
                Some(start.clone())
            } else {
                self.follow(later, link).await?
            };
            let Some(earlier) = earlier else { break };
            if link.first as usize + earlier.record.entries.len() != later.link.first as usize {
                return Err(malformed(link.record));
            }
            records.push(earlier);
        }
        Ok(records)
    }

    async fn follow(
        &mut self,
        from: &FoundRecord,
        link: Link,
    ) -> Result<Option<FoundRecord>, Fault> {
        match self.read(link.record).await? {
            Some(found) if found.link != link || from.link.record <= link.record => {
                Err(malformed(from.link.record))
            }
            found => Ok(found),
        }
    }

    /// Returns the record at `offset`, unless it has expired.
    async fn read(&mut self, offset: Offset) -> Result<Option<FoundRecord>, Fault> {
        tokio::task::consume_budget().await;
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        let batch = match self.budget {
            Some(budget) => scan::read_within(self.log, offset, limit, budget).await?,
            None => scan::read(self.log, offset, limit).await?,
        };
        let stored = batch.records.into_iter().next().filter(|(found, _)| *found == offset);
        let record =
            stored.map(|(_, bytes)| LogRecord::parse(bytes).ok_or_else(|| malformed(offset)));
        let kept = record.transpose()?.filter(|record| !self.has_expired(record));
        if kept.is_none() {
            self.floor = self.floor.max(offset.next());
        }
        Ok(kept.map(|record| FoundRecord { link: record.links.at(offset), record }))
    }
}

/// Returns the error for an unfinished task whose step log lacks records.
pub fn steps_lost(task: &TaskId) -> Fault {
    Fault::precondition(format!(
        "steps of task `{task}` were lost with a broker's disk; once the task has failed, run it \
         again with: danube ctl tasks retry {task} --from-start"
    ))
}

fn malformed(record: Offset) -> Fault {
    Fault::internal(format!("the task's log is malformed at record {record}"))
}
