//! Finds the tasks with a given fairness, routing or deduplication key, by reading a queue's
//! messages and its history, newest first.
//!
//! There is no index by key, because it would slow every publish. The reads of each log and the
//! duration of a whole search are bounded, and the response says what was left out.

use super::row;
use crate::tasks::deps::TaskDeps;
use bytes::Bytes;
use danube_broker_topics::scan::{self, SEARCHED_BYTES_MAX, SEARCHED_MAX};
use danube_catalog::{Topic, history_topic};
use danube_core::position::Rfc3339;
use danube_core::task::KEY_LEN_MAX;
use danube_core::{Fault, Offset, TopicName, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::proto::task::{ListTasksResponse, Task};
use danube_wire::record::Record;
use danube_wire::task_event::StoredEvent;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::time::Instant;

/// Number of matches in one partition after which the search ends.
const MATCHES_MAX: usize = 1_000;
/// The time limit of a search on one broker. It is well below the timeout of the broker that
/// collects the results.
const SEARCH_MS_MAX: u64 = 1_500;
/// Number of reads that are made even after `SEARCH_MS_MAX`, so that a busy broker still searches
/// small queues completely.
const GUARANTEED_READS: usize = 32;
/// A log is read backwards in blocks of about this size, and forwards within each block.
const BLOCK: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };
const FIRST_BLOCK_LEN: u64 = 64;

/// The state of one request's search for tasks by key, over all partitions on this broker.
pub(super) struct KeySearch<'a> {
    /// The fairness, routing or deduplication key to search for. Empty if the request has none.
    key: &'a str,
    deadline: Instant,
    reads: usize,
    /// Number of partitions for which no time was left.
    skipped: usize,
}

/// The tasks of one partition that match the search.
#[derive(Default)]
pub(super) struct Matches {
    pub(super) offsets: BTreeSet<Offset>,
    /// The rows of the matching tasks whose message is still stored.
    pub(super) messages: BTreeMap<Offset, Task>,
    /// Describes the older tasks that were not searched.
    pub(super) gap: Option<String>,
}

impl Matches {
    pub(super) fn add_message(&mut self, offset: Offset, message: Task) {
        self.offsets.insert(offset);
        self.messages.insert(offset, message);
    }

    fn flow(&self) -> ControlFlow<()> {
        if self.offsets.len() < MATCHES_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}

impl<'a> KeySearch<'a> {
    pub(super) fn new(key: &'a str) -> KeySearch<'a> {
        let deadline = Instant::now() + Duration::from_millis(SEARCH_MS_MAX);
        let key = &key[..key.floor_char_boundary(KEY_LEN_MAX)];
        KeySearch { key, deadline, reads: 0, skipped: 0 }
    }

    /// Returns whether the fairness, routing or deduplication key of `task` matches. An empty
    /// search key matches every task.
    pub(super) fn accepts(&self, task: &Task) -> bool {
        let keys: [&str; 3] = [&task.key, &task.routing_key, &task.dedup_key];
        self.key.is_empty() || keys.contains(&self.key)
    }

    fn is_late(&self) -> bool {
        self.reads >= GUARANTEED_READS && Instant::now() >= self.deadline
    }

    /// Searches one partition, unless the time is up.
    pub(super) async fn find(
        &mut self,
        deps: &TaskDeps,
        name: &TopicName,
        topic: &Topic,
        log: &TopicLog,
    ) -> Result<Matches, Fault> {
        let mut found = Matches::default();
        if self.is_late() {
            self.skipped += 1;
            return Ok(found);
        }
        let key = self.key;
        let published = log.end().0;
        let mut readable = 0_u64;
        let visit_message = |offset: Offset, stored: Bytes| {
            readable += 1;
            if let Ok(record) = Record::parse(stored)
                && [record.fairness_key(), record.other_routing_key(), record.dedup_key()]
                    .contains(&key)
            {
                found.add_message(offset, row::from_message(&record));
            }
            found.flow()
        };
        let searched_from = self.read_backwards(log, visit_message).await?;
        if let Some(first) = searched_from {
            found.gap = Some(format!(
                "`{name}` was searched back to offset {first}, and only a sample of older tasks"
            ));
        } else if readable < published {
            self.find_in_history(deps, name, topic, &mut found).await?;
        }
        Ok(found)
    }

    /// Adds the matching tasks from the queue's history, which outlives their messages.
    async fn find_in_history(
        &mut self,
        deps: &TaskDeps,
        name: &TopicName,
        topic: &Topic,
        found: &mut Matches,
    ) -> Result<(), Fault> {
        let history_name = history_topic(topic.id);
        let view = deps.catalog.view();
        let Some(history) = view.topic(&history_name) else { return Ok(()) };
        let Ok(log) = deps.topics.log_of(&history_name, history) else {
            found.gap = Some(format!("the history of `{name}` is moving, and was not searched"));
            return Ok(());
        };
        let key = self.key;
        let mut oldest = u64::MAX;
        let visit_event = |_: Offset, stored: Bytes| {
            if let Some(event) = StoredEvent::parse(stored).and_then(|stored| stored.decode()) {
                oldest = oldest.min(event.at);
                let keys: [&str; 3] = [&event.key, &event.routing_key, &event.dedup_key];
                if keys.contains(&key) {
                    found.offsets.insert(Offset(event.offset));
                }
            }
            found.flow()
        };
        let searched_from = self.read_backwards(&log, visit_event).await?;
        if searched_from.is_some() {
            found.gap = Some(if oldest == u64::MAX {
                format!("the history of `{name}` was not searched")
            } else {
                format!("the history of `{name}` was searched back to {}", Rfc3339(WallMs(oldest)))
            });
        }
        Ok(())
    }

    /// Visits the records of `log` in blocks, the newest block first, until `visit` breaks or a
    /// limit is reached. If it stops early, returns the offset at which the fully visited part
    /// begins.
    async fn read_backwards(
        &mut self,
        log: &TopicLog,
        mut visit: impl FnMut(Offset, Bytes) -> ControlFlow<()>,
    ) -> Result<Option<Offset>, Fault> {
        let bounds = log.bounds();
        let gaps = log.gaps();
        let mut end = bounds.next;
        let mut block_len = FIRST_BLOCK_LEN;
        let mut records = 0;
        let mut bytes = 0;
        let mut has_enough = false;
        while end > bounds.start {
            // A failover skips billions of offsets.
            if let Some(gap) = gaps.iter().find(|gap| gap.start < end && end <= gap.end) {
                end = gap.start;
                continue;
            }
            if has_enough || records >= SEARCHED_MAX {
                return Ok(Some(end));
            }
            let start = Offset(end.0.saturating_sub(block_len)).max(bounds.start);
            let bytes_before = bytes;
            let mut next = start;
            while next < end {
                if bytes >= SEARCHED_BYTES_MAX || self.is_late() {
                    return Ok(Some(end));
                }
                self.reads += 1;
                tokio::task::consume_budget().await;
                let limit = ReadLimit { records_max: (end.0 - next.0) as usize, ..BLOCK };
                let batch = scan::read(log, next, limit).await?;
                next = batch.next.max(next.next());
                for (offset, stored) in batch.records {
                    if offset < end {
                        records += 1;
                        bytes += stored.len();
                        has_enough |= visit(offset, stored).is_break();
                    }
                }
            }
            let fitting = block_len * BLOCK.bytes_max as u64 / (bytes - bytes_before).max(1) as u64;
            block_len = fitting.clamp(1, BLOCK.records_max as u64);
            end = start;
        }
        Ok(None)
    }

    /// Notes in `response` whether it is filtered by key, and warns if the search ran out of time.
    pub(super) fn conclude(&self, response: &mut ListTasksResponse) {
        response.is_by_key = !self.key.is_empty();
        if self.skipped > 0 {
            let note = format!(
                "the search ran out of time before {} of the queues or partitions; name a queue",
                self.skipped
            );
            response.gaps.insert(0, note);
            response.is_truncated = true;
        }
    }
}
