//! Keeps expired steps and output from clients that read a queue's internal topics directly.
//!
//! Only a prefix of those topics can be purged, so the log of one sleeping task keeps all later
//! records stored. Reads of a task find no expired record, because they begin at its history event.
//! A raw read is rare, and looks up the task of each old record in the same way.

use super::Topics;
use crate::history_search::{DELETED_SUBSCRIPTION, Detail, HistorySearch};
use crate::task_logs::LogReader;
use crate::{scan, wall_time};
use bytes::Bytes;
use danube_broker_access::shares::{Holder, ReadBudget};
use danube_catalog::{Companion, Topic, TopicRole, finished_kept_ms};
use danube_core::delivery::task_log::LogHeads;
use danube_core::task::QueuePolicy;
use danube_core::{Fault, Offset, Position, TopicId, TopicName, WallMs};
use danube_store::{ReadBatch, ReadLimit, TopicLog};
use danube_wire::task_log::{LogRecord, heads_of};
use std::collections::{BTreeMap, BTreeSet};

/// The size of the reads that search for the end of a run of expired records.
const SKIP_LIMIT: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };

/// The logs that a task has in one subscription.
struct KnownLogs {
    heads: LogHeads,
    /// `None` while the task is unfinished.
    ended_at: Option<WallMs>,
}

/// Decides which records of a steps or output topic have expired.
struct RecordFilter<'a> {
    topics: &'a Topics,
    kind: Companion,
    queue: TopicLog,
    records: TopicLog,
    budget: ReadBudget,
    /// The logs of tasks that ended before this time have expired.
    finished_from: WallMs,
    /// Output has expired if it ages from before this time. For steps, this is 0.
    output_from: WallMs,
}

impl RecordFilter<'_> {
    async fn retain(&self, records: &mut Vec<(Offset, Bytes)>) -> Result<(), Fault> {
        let kept_from = self.finished_from.max(self.output_from);
        let parse = |(at, stored): &(Offset, Bytes)| Some((*at, LogRecord::parse(stored.clone())?));
        let old: Vec<_> =
            records.iter().filter_map(parse).filter(|(_, record)| record.at < kept_from).collect();
        let known = self.known_logs(old.iter().map(|(_, record)| record.task).collect()).await?;
        let mut expired = BTreeSet::new();
        for (offset, record) in &old {
            let logs = known.get(&record.task).map_or(&[][..], Vec::as_slice);
            if !self.is_kept(*offset, record, logs).await? {
                expired.insert(*offset);
            }
        }
        records.retain(|(offset, _)| !expired.contains(offset));
        Ok(())
    }

    /// Returns the logs of those `tasks` that are unfinished, or whose history has not expired.
    async fn known_logs(
        &self,
        tasks: BTreeSet<Offset>,
    ) -> Result<BTreeMap<Offset, Vec<KnownLogs>>, Fault> {
        let mut known: BTreeMap<Offset, Vec<KnownLogs>> = BTreeMap::new();
        self.queue.visit_subscriptions(|_, progress| {
            let logs = &progress.tasks().logs;
            for task in &tasks {
                let first = logs.first_logs(*task).next().filter(|(found, _)| found == task);
                if let Some(log) = logs.get(*task).or(first.map(|(_, first)| first.log)) {
                    let unfinished = KnownLogs { heads: log.heads(), ended_at: None };
                    known.entry(*task).or_default().push(unfinished);
                }
            }
        });
        let keys = || tasks.iter().map(|task| (*task, DELETED_SUBSCRIPTION));
        let mut search = HistorySearch::new(keys(), Detail::Summary);
        self.topics.search_history(self.queue.id(), &mut search, &self.budget).await?;
        for key @ (task, _) in keys() {
            for event in search.take(key).unwrap_or_default().events {
                let ended = KnownLogs { heads: heads_of(&event), ended_at: Some(WallMs(event.at)) };
                known.entry(task).or_default().push(ended);
            }
        }
        Ok(known)
    }

    async fn is_kept(
        &self,
        offset: Offset,
        record: &LogRecord,
        known: &[KnownLogs],
    ) -> Result<bool, Fault> {
        if self.kind == Companion::Output {
            return Ok(known.iter().filter(|logs| logs.heads.output.is_some()).any(|logs| {
                let since = if record.is_kept { logs.ended_at } else { Some(record.at) };
                since.is_none_or(|since| since >= self.output_from)
            }));
        }
        // A task's first record can precede its publish, and may then name another task.
        for head in known.iter().filter_map(|logs| logs.heads.steps) {
            let mut reader = LogReader::new(&self.records, Some(&self.budget));
            if reader.origin(head, record.links.first).await? == Some(offset) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the first offset at or after `from` whose record has not expired, or the log's end.
    async fn skip(&self, mut from: Offset) -> Result<Offset, Fault> {
        loop {
            let mut batch =
                scan::read_within(&self.records, from, SKIP_LIMIT, &self.budget).await?;
            self.retain(&mut batch.records).await?;
            match batch.records.first() {
                Some((offset, _)) => return Ok(*offset),
                None if batch.next <= from => return Ok(from),
                None => from = batch.next,
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Topics {
    /// Returns the kind and the queue of `name`, if it is a topic that stores the logs of tasks.
    fn task_log_topic(&self, name: &TopicName) -> Option<(Companion, TopicId)> {
        let (kind, queue) = Companion::of(name)?;
        let has_logs = matches!(kind, Companion::Steps | Companion::Output | Companion::DeadSteps);
        let role = self.deps.catalog.view().topic_role(name);
        (has_logs && role == TopicRole::Companion).then_some((kind, queue))
    }

    /// Checks that the topic `name` may have subscriptions and branches.
    ///
    /// # Errors
    /// `Precondition` if it stores the logs of tasks, whose expired records they would get too.
    pub fn check_consumable(&self, name: &TopicName) -> Result<(), Fault> {
        let Some((kind, _)) = self.task_log_topic(name) else { return Ok(()) };
        Err(Fault::precondition(format!(
            "`{name}` is the {kind} of a queue, and can have no subscription or branch; read a \
             task with `danube ctl tasks get` or `danube ctl tasks output`"
        )))
    }

    /// Removes expired steps and output from a `batch` that a client has read from the topic
    /// `name`. If that leaves no record, the client must read again from `batch.next`.
    ///
    /// # Errors
    /// `Retry` if another broker has the topic's queue, or the error of a read.
    pub async fn drop_expired(&self, name: &TopicName, batch: &mut ReadBatch) -> Result<(), Fault> {
        let found = self.task_log_topic(name).filter(|_| !batch.records.is_empty());
        let Some((kind, queue)) = found else { return Ok(()) };
        let view = self.deps.catalog.view();
        let deleted = || Fault::not_found(format!("topic `{name}` was deleted"));
        let (queue_name, queue) = view.topic_by_id(queue).ok_or_else(deleted)?;
        let records = self.log_of(name, view.topic(name).ok_or_else(deleted)?)?;
        if kind == Companion::DeadSteps {
            let kept_from = self.dead_logs_kept_from(&view, queue_name, queue).await;
            let first = scan::locate(&records, Position::Time(kept_from)).await?;
            batch.records.retain(|(offset, _)| *offset >= first);
            batch.next = batch.next.max(first);
            return Ok(());
        }
        let filter = self.record_filter(kind, queue_name, queue, records)?;
        filter.retain(&mut batch.records).await?;
        if batch.records.is_empty() {
            batch.next = filter.skip(batch.next).await?;
        }
        Ok(())
    }

    fn record_filter(
        &self,
        kind: Companion,
        name: &TopicName,
        queue: &Topic,
        records: TopicLog,
    ) -> Result<RecordFilter<'_>, Fault> {
        let policy = QueuePolicy::parse(&queue.overrides.queue).unwrap_or_default();
        let view = self.deps.catalog.view();
        let output = view.companion(queue.id, kind).filter(|_| kind == Companion::Output);
        let output_ms = output.and_then(|output| output.overrides.retention_time_ms);
        let horizon = wall_time::horizon();
        Ok(RecordFilter {
            topics: self,
            kind,
            queue: self.log_of(name, queue)?,
            records,
            budget: self.deps.access.shares().read_budget(Holder::Namespace(name.namespace())),
            finished_from: horizon.expired_before(finished_kept_ms(&policy)),
            output_from: horizon.expired_before(output_ms.unwrap_or(u64::MAX)),
        })
    }
}
