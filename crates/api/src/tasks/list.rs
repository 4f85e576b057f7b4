//! Lists task states: all unfinished tasks, the latest finished ones, a single task, a task tree,
//! or those with a given fairness, routing or deduplication key. Each broker reports on the topics
//! that it owns.
//!
//! Trees are found by scanning the newest part of each log, because an index would slow every
//! publish for the sake of an occasional query. Reads are bounded, and the response states what was
//! omitted.

use super::key_search::{KeySearch, Matches};
use super::list_merge::sort_and_truncate;
use super::paging::{self, PartitionScan, ScanBudget, TaskQuery};
use super::row::{self, Row};
use super::scope::Scope;
use super::unsubscribed::{self, UNSUBSCRIBED_CHECKED_MAX};
use super::{chain, held, history, names, results};
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::ReadBudget;
use danube_broker_topics::history_search::Detail;
use danube_broker_topics::scan::{self, SEARCHED_BYTES_MAX, SEARCHED_MAX};
use danube_broker_topics::topic::TaskSelector;
use danube_catalog::Topic;
use danube_catalog::access::Permission::ReadPayload;
use danube_core::task::{StateFilter, TaskId, TaskState};
use danube_core::{Fault, NodeId, Offset, Position, TopicName, TopicPattern};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::proto::task::{ListTasksRequest, ListTasksResponse, Task};
use danube_wire::record::Record;
use std::collections::{BTreeMap, BTreeSet};

/// Default number of tasks in a response.
const DEFAULT_LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;
/// The text that ends the warning about an unresponsive broker.
pub(super) const UNRESPONSIVE: &str = "did not respond, so its topics are omitted";
pub(super) const SCAN_READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };

pub(super) async fn call(
    deps: &TaskDeps,
    caller: Caller,
    request: ListTasksRequest,
) -> Result<ListTasksResponse, Fault> {
    let query = TaskQuery::parse(&request, &deps.catalog.view())?;
    let mut response = ListTasksResponse { knows_paging: true, ..ListTasksResponse::default() };
    let task_id = requested_task(deps, &caller, &request.task, &mut response).await?;
    if task_id.is_none() && !request.task.is_empty() {
        add_unresponsive(&mut response, &caller, |_| true);
        return Ok(response);
    }
    let named = task_id.as_ref().map_or(request.topic.as_str(), |id| id.topic.as_str());
    let pattern =
        Some(named).filter(|entry| !entry.is_empty()).map(TopicPattern::parse).transpose()?;
    if let Some(only) = pattern.as_ref().and_then(TopicPattern::as_literal) {
        caller.check(&deps.access, ReadPayload, &only)?;
        deps.catalog.partitions(&only)?;
    }
    let budget = deps.access.shares().read_budget(caller.holder());
    // Reserve memory for reads, except for a lookup by task name, which reserves its own.
    if query.name.is_none() {
        budget.hold().await?;
    }
    let scope = match (&task_id, pattern) {
        (Some(id), _) => Scope::Task(id.clone()),
        (None, Some(pattern)) => Scope::Topics(pattern),
        (None, None) => {
            Scope::Queues { root: request.root.parse().ok().map(|id: TaskId| id.topic) }
        }
    };
    if !request.cursor.is_empty() {
        return paging::local_part(deps, &caller, &request, &scope, &query, &budget).await;
    }
    let view = deps.catalog.view();
    // A broker whose topics have failed over hides nothing.
    add_unresponsive(&mut response, &caller, |broker| {
        let mut topics = view.topics();
        topics.any(|(name, topic)| topic.owner == broker && scope.may_select(&view, name, topic))
    });
    response.is_truncated |= !response.gaps.is_empty();
    let mut work = ScanBudget::new();
    let mut by_key = KeySearch::new(&request.key);
    let is_counted = (wants_latest(&request) || wants_held(&request))
        && request.key.is_empty()
        && query.name.is_none()
        && response.gaps.is_empty();
    response.total = is_counted.then_some(0);
    let only_answers = query.follows_answers().then(|| query.only_answers());
    for query in only_answers.iter().chain([&query]) {
        for (name, topic) in view.topics().filter(|(name, entry)| {
            entry.owner == deps.catalog.node() && scope.may_select(&view, name, entry)
        }) {
            let log = deps.topics.log_of(name, topic)?;
            if !scope.selects(&view, name, topic, &log)
                || caller.check(&deps.access, ReadPayload, name).is_err()
            {
                continue;
            }
            let search = PartitionTaskQuery {
                deps,
                caller: &caller,
                name,
                topic,
                log,
                request: &request,
                query,
                budget: &budget,
            };
            let added = if query.filter.input.is_some() || query.name.is_some() {
                search.add_scanned(&mut response, &mut work).await
            } else {
                search.add_to(&mut response, task_id.as_ref(), &mut by_key, &mut work).await
            };
            if let Err(fault) = added {
                add_gap(&mut response, fault.message);
                response.total = None;
            }
            sort_and_truncate(&request, &mut response);
        }
    }
    response.topics.sort();
    response.topics.dedup();
    by_key.conclude(&mut response);
    if let Some(id) = task_id.filter(|id| is_owner(deps, id)) {
        if response.tasks.is_empty() {
            deps.topics.confirm_ownership(&id.topic).await?;
        } else if response.tasks.iter().any(super::outcome::needs_owner) {
            // Report unconfirmed ownership as a warning, so that an operator still sees what this
            // broker knows.
            let doubt = deps.topics.confirm_ownership(&id.topic).await.err();
            response.gaps.extend(doubt.map(|fault| fault.message));
        }
    }
    Ok(response)
}

/// Notes the brokers that did not respond, if they `may_have_tasks` for the listing.
fn add_unresponsive(
    response: &mut ListTasksResponse,
    caller: &Caller,
    may_have_tasks: impl Fn(NodeId) -> bool,
) {
    let unresponsive = caller.unresponsive_brokers.iter().flat_map(|entry| entry.0.iter());
    let omitted = unresponsive.filter(|broker| may_have_tasks(**broker));
    response.gaps.extend(omitted.map(|broker| format!("broker {broker} {UNRESPONSIVE}")));
}

/// Notes what was not searched. A partition may be searched twice, and is reported once.
fn add_gap(response: &mut ListTasksResponse, gap: String) {
    response.is_truncated = true;
    if !response.gaps.contains(&gap) {
        response.gaps.push(gap);
    }
}

/// Resolves the request's `task` field to an id. Only the partition's owner resolves a task name,
/// and it adds a warning to `response` if the lookup fails.
async fn requested_task(
    deps: &TaskDeps,
    caller: &Caller,
    task: &str,
    response: &mut ListTasksResponse,
) -> Result<Option<TaskId>, Fault> {
    if task.is_empty() {
        return Ok(None);
    }
    let Some(named) = chain::named(task)? else { return task.parse().map(Some) };
    caller.check(&deps.access, ReadPayload, &named.queue)?;
    let view = deps.catalog.view();
    let partition = names::partition_of(&view, &named);
    if view.topic(&partition).is_none_or(|topic| topic.owner != deps.catalog.node()) {
        return Ok(None);
    }
    let holder = Box::pin(names::holder(deps, caller, &partition, &named.name)).await;
    let holder = holder.unwrap_or_else(|fault| {
        response.gaps.push(fault.message);
        None
    });
    Ok(holder.map(|holder| TaskId { topic: partition, offset: holder.task }))
}

/// Returns whether this broker's catalog says that it has the task's queue.
fn is_owner(deps: &TaskDeps, id: &TaskId) -> bool {
    deps.catalog.view().topic(&id.topic).is_some_and(|topic| topic.owner == deps.catalog.node())
}

/// Returns the request's filter. [`call`] has refused an invalid one.
pub(super) fn filter(request: &ListTasksRequest) -> StateFilter {
    StateFilter::parse(&request.state).unwrap_or(StateFilter::Any)
}

/// Returns whether the request asks for the latest of the tasks that have failed or finished.
pub(super) fn wants_latest(request: &ListTasksRequest) -> bool {
    request.task.is_empty() && request.root.is_empty() && filter(request).is_outcome()
}

/// Returns whether the request asks for all tasks that are on hold after a code change.
fn wants_held(request: &ListTasksRequest) -> bool {
    filter(request) == StateFilter::Held
        && request.task.is_empty()
        && request.root.is_empty()
        && request.key.is_empty()
}

fn latest(request: &ListTasksRequest, len_max: usize) -> TaskSelector {
    let states =
        TaskState::ALL.into_iter().filter(|state| filter(request).selects(*state)).collect();
    TaskSelector::Latest { states, len_max }
}

/// Checks that a task has been published.
///
/// # Errors
/// `NotFound` if its topic or offset does not exist.
pub(super) async fn check_exists(deps: &TaskDeps, id: &TaskId) -> Result<(), Fault> {
    super::deleted::check_not_expired(deps, id).await?;
    if deps.catalog.view().topic(&id.topic).is_some() {
        let is_local = is_owner(deps, id);
        let ends = deps.partitions.locate(&id.topic, Position::Latest).await?;
        if ends.iter().any(|(_, offsets)| id.offset.0 < offsets.next) {
            return Ok(());
        }
        if is_local {
            deps.topics.confirm_ownership(&id.topic).await?;
        }
    }
    Err(Fault::not_found(format!("there is no task `{id}`; see danube ctl tasks list")))
}

/// A task listing request applied to one topic partition.
struct PartitionTaskQuery<'a> {
    deps: &'a TaskDeps,
    caller: &'a Caller,
    name: &'a TopicName,
    topic: &'a Topic,
    log: TopicLog,
    request: &'a ListTasksRequest,
    query: &'a TaskQuery,
    /// The memory for reads of the log, which is held for the whole call.
    budget: &'a ReadBudget,
}

impl PartitionTaskQuery<'_> {
    async fn add_to(
        &self,
        response: &mut ListTasksResponse,
        task_id: Option<&TaskId>,
        by_key: &mut KeySearch<'_>,
        work: &mut ScanBudget,
    ) -> Result<(), Fault> {
        let PartitionTaskQuery { deps, name, topic, request, .. } = *self;
        let mut messages = BTreeMap::new();
        let selection = match task_id {
            Some(id) => TaskSelector::At(vec![id.offset]),
            None if !request.root.is_empty() => {
                messages = self.scan_tree(response).await?;
                let root_id = request
                    .root
                    .parse::<TaskId>()
                    .ok()
                    .filter(|id| id.topic == *name && id.offset < self.log.bounds().next)
                    .filter(|id| id.offset >= topic.ids_from);
                TaskSelector::At(
                    messages.keys().copied().chain(root_id.map(|id| id.offset)).collect(),
                )
            }
            None if !request.key.is_empty() => {
                let found = self.find_by_key(by_key).await?;
                response.is_truncated |= found.gap.is_some();
                response.gaps.extend(found.gap);
                messages = found.messages;
                TaskSelector::At(found.offsets.into_iter().collect())
            }
            None if wants_held(request) => TaskSelector::At(self.count_held(response)),
            None if wants_latest(request) => latest(request, limit(request)),
            None if topic.subscriptions.is_empty() || deps.topics.has_backlog(name, topic) => {
                TaskSelector::Unfinished(if filter(request) == StateFilter::Any {
                    limit(request)
                } else {
                    LIMIT_MAX
                })
            }
            None => TaskSelector::At(Vec::new()),
        };
        // Avoid loading a topic that has no matching tasks.
        let wants_unfinished = match &selection {
            TaskSelector::At(offsets) if offsets.is_empty() => return Ok(()),
            selection => matches!(selection, TaskSelector::Unfinished(_)),
        };
        let checks_each = matches!(selection, TaskSelector::Latest { .. })
            && unsubscribed::may_hide(filter(request), topic, &self.log);
        let handle = deps.topics.get(name).await?;
        let mut inspected = handle.inspect_tasks(selection).await?;
        if checks_each {
            inspected = unsubscribed::inspect(&handle, topic, &self.log, inspected).await?;
            if inspected.total.is_none() {
                response.is_truncated = true;
                response.gaps.push(format!(
                    "`{name}` has no subscription, so only its latest \
                     {UNSUBSCRIBED_CHECKED_MAX} tasks were checked"
                ));
            }
        }
        if wants_latest(request) && request.key.is_empty() {
            let at_most = inspected.total.unwrap_or(inspected.tasks.len() as u64 + 1);
            response.is_truncated |= at_most > limit(request) as u64;
        }
        if task_id.is_some() {
            results::sort_by_runner(topic, &mut inspected.tasks);
        }
        if !wants_held(request) {
            response.total = response.total.zip(inspected.total).map(|(sum, count)| sum + count);
        }
        let is_sample = wants_unfinished && inspected.backlog > inspected.tasks.len() as u64;
        let needs_scan = is_sample && filter(request) != StateFilter::Any;
        response.is_truncated |= is_sample && !needs_scan;
        if is_sample {
            let verb = if needs_scan { "counted by state" } else { "inspected" };
            response.gaps.push(format!(
                "`{name}` has {} unfinished tasks; only {} were {verb}",
                inspected.backlog,
                inspected.tasks.len()
            ));
        }
        let listed_before = response.tasks.len();
        let unread = inspected
            .tasks
            .iter()
            .map(|entry| entry.offset)
            .filter(|entry| !messages.contains_key(entry))
            .collect();
        messages.extend(read_messages(&self.log, unread, self.budget).await?);
        let count = inspected.tasks.len();
        let detail = task_id.map_or(Detail::Summary, |_| Detail::Full);
        let rows =
            history::rows(deps, name, topic, inspected.tasks, &messages, detail, self.budget)
                .await?;
        if rows.len() < count {
            response.is_truncated = true;
            response.gaps.push(format!(
                "the results of {} more subscriptions are too large to include",
                count - rows.len()
            ));
        }
        for Row { mut task, is_forgotten, .. } in rows {
            if (wants_unfinished && task.state().has_ended())
                || (wants_latest(request) && is_forgotten)
                || (filter(request) == StateFilter::Held && task.held_since == 0)
                || !by_key.accepts(&task)
                || (checks_each && !filter(request).selects(task.state()))
            {
                continue;
            }
            response.total = response.total.map(|total| total + u64::from(checks_each));
            if task_id.is_none() && request.root.is_empty() {
                task.spans = Vec::new();
            }
            *response.states.entry(task.state.clone()).or_default() += 1;
            response
                .tasks
                .extend(Some(task).filter(|entry| filter(request).selects(entry.state())));
        }
        response.topics.push(name.to_string());
        if needs_scan && response.tasks.len() - listed_before <= limit(request) {
            self.add_scanned(response, work).await?;
        }
        Ok(())
    }

    /// Adds the first tasks that match all filters, unless `response` has them already.
    async fn add_scanned(
        &self,
        response: &mut ListTasksResponse,
        work: &mut ScanBudget,
    ) -> Result<(), Fault> {
        let PartitionTaskQuery { deps, caller, name, topic, request, query, budget, .. } = *self;
        let scan =
            PartitionScan { deps, caller, name, topic, log: &self.log, query, memory: budget };
        let mut found = scan.first(limit(request), work).await?;
        response.is_truncated |= found.is_truncated() || found.gap.is_some();
        if found.is_truncated() && found.tasks.len() < limit(request) {
            add_gap(response, format!("the search of `{name}` ran out of time; use a cursor"));
        }
        response.gaps.extend(found.gap);
        if !found.tasks.is_empty() {
            response.topics.push(name.to_string());
        }
        if query.follows_answers() {
            found.tasks.retain(|task| !paging::needs_answer(task));
        }
        let listed =
            BTreeSet::from_iter(response.tasks.iter().map(|task| (&task.id, &task.subscription)));
        found.tasks.retain(|task| !listed.contains(&(&task.id, &task.subscription)));
        for task in found.tasks {
            *response.states.entry(task.state.clone()).or_default() += 1;
            response.tasks.push(task);
        }
        Ok(())
    }

    /// Counts in `response` the tasks that are on hold after a code change, and returns the oldest
    /// ones.
    fn count_held(&self, response: &mut ListTasksResponse) -> Vec<Offset> {
        let held = held::find(self.topic, &self.log, None);
        response.total = response.total.map(|total| total + held.len() as u64);
        for task in &held {
            *response.hold_reasons.entry(task.reason.to_string()).or_default() += 1;
        }
        response.is_truncated |= held.len() > limit(self.request);
        let offsets = BTreeSet::from_iter(held.iter().map(|task| task.offset));
        offsets.into_iter().take(limit(self.request)).collect()
    }

    /// Finds the tasks that match the request's `key` filter. The search starts at the newest task,
    /// and in a long queue may not reach those that are running or have just ended. So the tasks of
    /// an unfiltered listing are checked too.
    async fn find_by_key(&self, search: &mut KeySearch<'_>) -> Result<Matches, Fault> {
        let PartitionTaskQuery { deps, name, topic, request, .. } = *self;
        let mut found = search.find(deps, name, topic, &self.log).await?;
        if found.gap.is_none() {
            return Ok(found);
        }
        let sample = if wants_latest(request) {
            latest(request, LIMIT_MAX)
        } else {
            TaskSelector::Unfinished(LIMIT_MAX)
        };
        let sampled = deps.topics.get(name).await?.inspect_tasks(sample).await?.tasks;
        let offsets = BTreeSet::from_iter(sampled.iter().map(|task| task.offset));
        for (offset, message) in
            read_messages(&self.log, &offsets - &found.offsets, self.budget).await?
        {
            if search.accepts(&message) {
                found.add_message(offset, message);
            }
        }
        Ok(found)
    }

    /// Scans the newest part of the log for the tasks of the requested tree. Notes in `response`
    /// if the scan was incomplete.
    async fn scan_tree(
        &self,
        response: &mut ListTasksResponse,
    ) -> Result<BTreeMap<Offset, Task>, Fault> {
        let root = &self.request.root;
        let mut names = vec![root.clone()];
        if let Ok(id) = root.parse::<TaskId>() {
            names.extend(self.deps.catalog.view().former_ids(&id).iter().map(ToString::to_string));
        }
        let bounds = self.log.bounds();
        let first = self.log.last(SEARCHED_MAX).max(bounds.start);
        let mut found = BTreeMap::new();
        let mut next = first;
        let mut bytes = 0;
        while next < bounds.next && bytes < SEARCHED_BYTES_MAX {
            let batch = scan::read(&self.log, next, SCAN_READ_LIMIT).await?;
            next = batch.next.max(next.next());
            for (offset, stored) in batch.records {
                bytes += stored.len();
                let Ok(record) = Record::parse(stored) else { continue };
                if names.iter().any(|name| record.descends_from(name)) {
                    let mut task = row::from_message(&record);
                    if names.contains(&task.parent) {
                        task.parent.clone_from(root);
                    }
                    found.insert(offset, task);
                }
            }
        }
        if bounds.start < first || next < bounds.next {
            response.is_truncated = true;
            response
                .gaps
                .push(format!("only offsets {first} to {next} of `{}` were searched", self.name));
        }
        Ok(found)
    }
}

/// Reads the tasks at `offsets`, skipping messages that are no longer retained.
pub(super) async fn read_messages(
    log: &TopicLog,
    mut offsets: BTreeSet<Offset>,
    budget: &ReadBudget,
) -> Result<Vec<(Offset, Task)>, Fault> {
    let mut found = Vec::new();
    while let Some(&from) = offsets.first() {
        let consecutive =
            offsets.iter().zip(from.0..).take_while(|(offset, next)| offset.0 == *next).count();
        let limit = ReadLimit { records_max: consecutive, ..SCAN_READ_LIMIT };
        let batch = scan::read_within(log, from, limit, budget).await?;
        offsets = offsets.split_off(&batch.next.max(from.next()));
        let parse_task =
            |(offset, stored)| Some((offset, row::from_message(&Record::parse(stored).ok()?)));
        found.extend(batch.records.into_iter().filter_map(parse_task));
    }
    Ok(found)
}

pub(super) fn limit(request: &ListTasksRequest) -> usize {
    if request.limit == 0 { DEFAULT_LIMIT } else { LIMIT_MAX.min(request.limit as usize) }
}
