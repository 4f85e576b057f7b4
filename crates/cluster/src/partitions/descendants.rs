//! Searches task queues for the descendants of a task.
//!
//! A task that names only its parent is linked to its further ancestors through other tasks, which
//! may be on any queue. No index has these links, because it would slow every publish.

use super::Partitions;
use danube_broker_access::shares::Turns;
use danube_broker_topics::scan;
use danube_broker_topics::topic::FeatureMark;
use danube_core::task::{TaskId, attribute, lineage};
use danube_core::{Fault, NamespaceName, TopicName};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::peer::partition_call::Operation;
use danube_wire::peer::{Descendant, Descendants, FindDescendants};
use danube_wire::record::Record;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum number of descendants that the search for one cancelled task finds.
const DESCENDANTS_MAX: usize = 4_096;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };
/// Number of searches that read this broker's queues at a time.
const CONCURRENT_SEARCHES: usize = 4;

/// Lets namespaces take turns at reading this broker's queues.
pub struct DescendantSearches(Turns<NamespaceName>);

impl Default for DescendantSearches {
    fn default() -> Self {
        DescendantSearches(Turns::new(CONCURRENT_SEARCHES))
    }
}

/// The result of one search of a namespace.
pub struct FoundDescendants {
    pub tasks: Vec<Descendant>,
    /// Why there may be more.
    pub gap: Option<Fault>,
    /// Whether a queue has more messages than were searched.
    pub is_partial: bool,
}

impl Partitions {
    /// Returns descendants of `task` in its namespace that are not `known`. The queues of a broker
    /// that does not respond are left out, so that it cannot hold up a cancellation.
    pub async fn find_descendants(
        &self,
        task: &TaskId,
        known: &BTreeSet<String>,
    ) -> FoundDescendants {
        let view = self.catalog.view();
        let namespace = task.topic.namespace();
        let mut one_per_broker = BTreeMap::new();
        for (name, topic) in view.queues_of_descendants(&namespace) {
            one_per_broker.entry(topic.owner).or_insert(name);
        }
        let request =
            FindDescendants { task: task.to_string(), known: known.iter().cloned().collect() };
        let searches = one_per_broker.into_iter().map(|(broker, partition)| {
            let operation = Operation::FindDescendants(request.clone());
            async move {
                let search = self.call::<Descendants>(partition, operation);
                let why = match timeout(SEARCH_TIMEOUT, search).await {
                    Ok(Ok(found)) => return Some(found),
                    Ok(Err(fault)) => fault.message,
                    Err(_) => "timed out".to_owned(),
                };
                tracing::warn!(%task, %broker, why, "cannot search a broker for the descendants \
                    of a cancelled task; those that do not name it may go on, so cancel it again");
                None
            }
        });
        let searches: Vec<_> = searches.collect();
        let answers = join_all(searches).await;
        let room = DESCENDANTS_MAX.saturating_sub(known.len());
        let gap = if room == 0 {
            Some(Fault::exhausted(format!(
                "task `{task}` is cancelled, but only {DESCENDANTS_MAX} of its descendants were \
                 followed; cancel its tree by the root"
            )))
        } else if answers.iter().any(Option::is_none) {
            Some(Fault::retry(format!(
                "task `{task}` is cancelled, but a broker did not finish the search for its \
                 descendants; cancel it again"
            )))
        } else {
            None
        };
        let is_partial = answers.iter().flatten().any(|found| found.is_partial);
        let tasks = answers.into_iter().flatten().flat_map(|found| found.tasks);
        FoundDescendants { tasks: tasks.take(room).collect(), gap, is_partial }
    }

    /// Searches this broker's queues in the namespace of `partition`, once they have applied every
    /// committed cancellation.
    pub(super) async fn find_local_descendants(
        &self,
        partition: &TopicName,
        request: &FindDescendants,
    ) -> Result<Descendants, Fault> {
        self.apply_catalog().await?;
        let view = self.catalog.view();
        let namespace = partition.namespace();
        let mut queues = Vec::new();
        for (name, topic) in view.queues_of_descendants(&namespace) {
            if topic.owner == self.catalog.node()
                && let Ok(log) = self.topics.log_of(name, topic)
                && FeatureMark::Trees.is_in(&log)
            {
                queues.push((name, log));
            }
        }
        let mut search = DescendantSearch {
            task: &request.task,
            known: request.known.iter().cloned().collect(),
            found: Vec::new(),
            is_partial: false,
        };
        let mut failure = None;
        for (name, log) in queues {
            let _turn = self.searches.0.wait(namespace.clone()).await;
            if let Err(fault) = search.scan(name, &log).await {
                tracing::warn!(topic = %name, %fault, "cannot search a queue for descendants");
                failure = Some(fault);
            }
        }
        // The caller searches again after any find, and then learns of the failure.
        match failure {
            Some(fault) if search.found.is_empty() => Err(fault),
            _ => Ok(Descendants { tasks: search.found, is_partial: search.is_partial }),
        }
    }
}

struct DescendantSearch<'a> {
    task: &'a str,
    known: BTreeSet<String>,
    found: Vec<Descendant>,
    is_partial: bool,
}

impl DescendantSearch<'_> {
    async fn scan(&mut self, queue: &TopicName, log: &TopicLog) -> Result<(), Fault> {
        let bounds = log.bounds();
        let mut next = log.last(scan::SEARCHED_MAX).max(bounds.start);
        self.is_partial |= bounds.start < next;
        let mut bytes = 0;
        while next < bounds.next
            && bytes < scan::SEARCHED_BYTES_MAX
            && self.known.len() < DESCENDANTS_MAX
        {
            tokio::task::yield_now().await;
            let batch = scan::read(log, next, READ_LIMIT).await?;
            next = batch.next.max(next.next());
            for (offset, stored) in batch.records {
                bytes += stored.len();
                let link = Record::parse(stored).ok().and_then(|record| self.link(&record));
                let Some(link) = link else { continue };
                let id = TaskId { topic: queue.clone(), offset }.to_string();
                if id != self.task && self.known.insert(id.clone()) {
                    self.found.push(Descendant { id, ..link });
                }
            }
        }
        self.is_partial |= next < bounds.next;
        Ok(())
    }

    /// Returns how a message descends from the task, without its id.
    fn link(&self, record: &Record) -> Option<Descendant> {
        let options = record.task()?;
        let ancestor = options.lineage().find(|name| *name == self.task);
        let ancestor =
            ancestor.or_else(|| options.lineage().find(|name| self.known.contains(*name)))?;
        let listed = record.attribute(attribute::ANCESTORS).unwrap_or_default();
        Some(Descendant {
            id: String::new(),
            ancestor: ancestor.to_owned(),
            passes_on: options.root.as_deref() == Some(self.task)
                || lineage::ids(listed).any(|id| id == self.task),
        })
    }
}
