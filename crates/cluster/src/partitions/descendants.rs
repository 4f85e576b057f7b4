//! Searches task queues for the descendants of a task.
//!
//! A task that names only its parent is linked to its further ancestors through other tasks, which
//! may be on any queue. No index has these links, because it would slow every publish.
//!
//! Any producer can name a task as its parent. Each namespace other than the task's therefore has
//! its own search budget, so that one namespace cannot keep the others from being searched.

use super::Partitions;
use danube_broker_access::shares::Turns;
use danube_broker_topics::scan;
use danube_broker_topics::topic::FeatureMark;
use danube_catalog::access::Permission;
use danube_catalog::security::{Principal, Target};
use danube_catalog::{Catalog, Topic};
use danube_core::task::{TaskId, attribute, lineage};
use danube_core::{Fault, NamespaceName, Position, Reason, TopicName, WallMs};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::peer::partition_call::Operation;
use danube_wire::peer::{Descendant, Descendants, FindDescendants};
use danube_wire::record::Record;
use futures::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// Maximum number of descendants that the search for one cancelled task finds.
const DESCENDANTS_MAX: usize = 4_096;
/// Maximum number of descendants that one search of a broker finds in each other namespace.
const FOUND_ELSEWHERE_MAX: usize = 1_024;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };
/// Number of searches that read this broker's queues at a time.
const CONCURRENT_SEARCHES: usize = 4;

/// Limits the concurrent searches of this broker's queues, and shares them fairly among namespaces.
pub struct DescendantSearches(Turns<NamespaceName>);

impl Default for DescendantSearches {
    fn default() -> Self {
        DescendantSearches(Turns::new(CONCURRENT_SEARCHES))
    }
}

/// The task queues that a search covers.
#[derive(Debug, Clone)]
pub enum DescendantScope {
    /// The task queues in the namespace of the cancelled task.
    Namespace,
    /// The task queues in other namespaces from which the principal may consume, or all of them if
    /// there is no principal.
    Elsewhere(Option<Principal>),
}

impl DescendantScope {
    fn of(request: &FindDescendants) -> Result<DescendantScope, Fault> {
        if !request.is_elsewhere {
            return Ok(DescendantScope::Namespace);
        }
        let principal = Some(request.principal.as_str()).filter(|name| !name.is_empty());
        Ok(DescendantScope::Elsewhere(principal.map(Principal::parse).transpose()?))
    }

    fn principal(&self) -> Option<&Principal> {
        match self {
            DescendantScope::Namespace => None,
            DescendantScope::Elsewhere(principal) => principal.as_ref(),
        }
    }

    /// Returns the namespaces to search for a task of the namespace `own`.
    fn namespaces(&self, view: &Catalog, own: &NamespaceName) -> Vec<NamespaceName> {
        let DescendantScope::Elsewhere(principal) = self else { return vec![own.clone()] };
        let others = view.namespaces().map(|(name, _)| name).filter(|name| *name != own);
        others
            .filter(|name| principal.as_ref().is_none_or(|who| view.may_see_namespace(who, name)))
            .cloned()
            .collect()
    }

    fn queues<'a>(
        &self,
        view: &'a Catalog,
        namespace: &NamespaceName,
    ) -> Vec<(&'a TopicName, &'a Topic)> {
        let may_consume = |queue: &TopicName| {
            self.principal()
                .is_none_or(|who| view.allows(who, Permission::Consume, Target::Topic(queue)))
        };
        view.queues_of_descendants(namespace).filter(|(name, _)| may_consume(name)).collect()
    }
}

/// The result of one search.
pub struct FoundDescendants {
    pub tasks: Vec<Descendant>,
    /// The reason why the search may have missed descendants.
    pub gap: Option<Fault>,
    /// Whether a queue has messages that may be descendants, and were not searched.
    pub is_partial: bool,
}

impl Partitions {
    /// Returns descendants of `task` within `scope` that are not `known`. The queues of a broker
    /// that does not respond are left out, so that it cannot hold up a cancellation. No descendant
    /// was published before `since`.
    pub fn find_descendants<'a>(
        &'a self,
        task: &'a TaskId,
        since: WallMs,
        scope: &'a DescendantScope,
        known: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, FoundDescendants> {
        Box::pin(async move {
            let view = self.catalog.view();
            let mut one_per_broker = BTreeMap::new();
            for namespace in scope.namespaces(&view, &task.topic.namespace()) {
                for (name, topic) in scope.queues(&view, &namespace) {
                    one_per_broker.entry(topic.owner).or_insert(name);
                }
            }
            let request = FindDescendants {
                task: task.to_string(),
                since: since.0,
                known: known.iter().cloned().collect(),
                is_elsewhere: matches!(scope, DescendantScope::Elsewhere(_)),
                principal: scope.principal().map(ToString::to_string).unwrap_or_default(),
            };
            let searches = one_per_broker.into_iter().map(|(broker, partition)| {
                let operation = Operation::FindDescendants(request.clone());
                async move {
                    let search = self.call::<Descendants>(partition, operation);
                    let why = match timeout(SEARCH_TIMEOUT, search).await {
                        Ok(Ok(found)) => return Some(found),
                        Ok(Err(fault)) => fault.message,
                        Err(_) => "timed out".to_owned(),
                    };
                    tracing::warn!(%task, %broker, why, "cannot search a broker for the \
                        descendants of a cancelled task; those that do not name it may go on, so \
                        cancel it again");
                    None
                }
            });
            let searches: Vec<_> = searches.collect();
            let answers = join_all(searches).await;
            let room = DESCENDANTS_MAX.saturating_sub(known.len());
            let has_more = answers.iter().flatten().any(|found| !found.tasks.is_empty());
            let gap = if room == 0 && has_more {
                let why = format!(
                    "task `{task}` is cancelled, but only {DESCENDANTS_MAX} of its descendants \
                     were followed; cancel its tree by the root"
                );
                Some(Fault::precondition(why).because(Reason::CancelIncomplete))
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
        })
    }

    /// Searches this broker's queues, once they have applied every committed cancellation.
    pub(super) async fn find_local_descendants(
        &self,
        request: &FindDescendants,
    ) -> Result<Descendants, Fault> {
        let own = request.task.parse::<TaskId>()?.topic.namespace();
        let scope = DescendantScope::of(request)?;
        self.apply_catalog().await?;
        let view = self.catalog.view();
        let mut search = DescendantSearch {
            task: &request.task,
            since: WallMs(request.since),
            known: request.known.iter().cloned().collect(),
            found: Vec::new(),
            is_partial: false,
        };
        let mut failure = None;
        for namespace in scope.namespaces(&view, &own) {
            let mut budget = Budget::finding(FOUND_ELSEWHERE_MAX);
            for (name, log) in self.logs_with_trees(scope.queues(&view, &namespace)) {
                if !request.is_elsewhere {
                    budget = Budget::finding(DESCENDANTS_MAX);
                }
                let _turn = self.searches.0.wait(own.clone()).await;
                if let Err(fault) = search.scan(name, &log, &mut budget).await {
                    tracing::warn!(topic = %name, %fault, "cannot search a queue for descendants");
                    failure = Some(fault);
                }
            }
        }
        // Report a failed scan only if no descendant was found. A caller that gets descendants
        // searches again, and learns of the failure then.
        match failure {
            Some(fault) if search.found.is_empty() => Err(fault),
            _ => Ok(Descendants { tasks: search.found, is_partial: search.is_partial }),
        }
    }

    /// Returns the logs of those `queues` on this broker that have had a subtask. The shortest come
    /// first, so that a long log does not use up the search budget before they are read.
    fn logs_with_trees<'a>(
        &self,
        queues: Vec<(&'a TopicName, &'a Topic)>,
    ) -> Vec<(&'a TopicName, TopicLog)> {
        let mut logs = Vec::new();
        for (name, topic) in queues {
            if topic.owner == self.catalog.node()
                && let Ok(log) = self.topics.log_of(name, topic)
                && FeatureMark::Trees.is_in(&log)
            {
                logs.push((log.count(), name, log));
            }
        }
        logs.sort_unstable_by_key(|(count, ..)| *count);
        logs.into_iter().map(|(_, name, log)| (name, log)).collect()
    }
}

/// The remaining limits of a search for descendants. Each queue in the cancelled task's namespace
/// has its own budget, while the queues of any other namespace share one.
struct Budget {
    messages: u64,
    bytes: usize,
    finds: usize,
}

impl Budget {
    fn finding(finds: usize) -> Budget {
        Budget { messages: scan::SEARCHED_MAX, bytes: scan::SEARCHED_BYTES_MAX, finds }
    }
}

struct DescendantSearch<'a> {
    task: &'a str,
    /// No descendant was published before this time.
    since: WallMs,
    known: BTreeSet<String>,
    found: Vec<Descendant>,
    is_partial: bool,
}

impl DescendantSearch<'_> {
    async fn scan(
        &mut self,
        queue: &TopicName,
        log: &TopicLog,
        budget: &mut Budget,
    ) -> Result<(), Fault> {
        let bounds = log.bounds();
        let mut next = log.last(budget.messages).max(bounds.start);
        if bounds.start < next {
            self.is_partial |= scan::locate(log, Position::Time(self.since)).await? < next;
        }
        while next < bounds.next && budget.bytes > 0 && self.may_find_more(budget) {
            tokio::task::yield_now().await;
            let batch = scan::read(log, next, READ_LIMIT).await?;
            next = batch.next.max(next.next());
            for (offset, stored) in batch.records {
                budget.messages = budget.messages.saturating_sub(1);
                budget.bytes = budget.bytes.saturating_sub(stored.len());
                let link = Record::parse(stored).ok().and_then(|record| self.link(&record));
                let Some(link) = link.filter(|_| budget.finds > 0) else { continue };
                let id = TaskId { topic: queue.clone(), offset }.to_string();
                if id != self.task && self.known.insert(id.clone()) {
                    budget.finds -= 1;
                    self.found.push(Descendant { id, ..link });
                }
            }
        }
        self.is_partial |= next < bounds.next;
        Ok(())
    }

    fn may_find_more(&self, budget: &Budget) -> bool {
        budget.finds > 0 && self.known.len() < DESCENDANTS_MAX
    }

    /// Returns the ancestor that links `record` to the searched task, if it is a descendant. The
    /// result's `id` is left empty.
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
