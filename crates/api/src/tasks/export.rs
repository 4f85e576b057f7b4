//! `Tasks/ExportTasks`: pages through the unfinished tasks that have a step log.
//!
//! The cursor is the id of the next task to examine. The called broker picks its partition, and the
//! owner of that partition reads the page.
//!
//! Invariant: a partition that cannot be read fails the call, and is never left out.

use super::deps::TaskDeps;
use super::steps::parse_subscription;
use super::{TaskService, results, row};
use crate::dispatch::{CallFuture, Method, decode_message};
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::shares::ReadBudget;
use danube_broker_telemetry::Clock;
use danube_broker_topics::scan;
use danube_broker_topics::topic::{InspectedTask, TaskSelector, TopicHandle};
use danube_catalog::access::Permission::{Consume, ReadPayload};
use danube_catalog::{Companion, Topic};
use danube_core::delivery::{Progress, TaskPhase};
use danube_core::task::TaskId;
use danube_core::{Fault, FaultKind, Offset, SubscriptionName, TopicName, TopicPattern};
use danube_store::{ReadLimit, TopicLog};
use danube_wire::proto::task::{ExportTasksRequest, ExportTasksResponse, ExportedTask};
use danube_wire::record::Record;
use danube_wire::unary::Message;
use std::collections::BTreeMap;

const METHOD: Method = Method::of("Tasks", "export_tasks");
/// Maximum number of tasks in a page.
const PAGE_TASKS_MAX: usize = 256;
/// Maximum size of a page, in bytes, unless its only message is larger.
const PAGE_BYTES_MAX: usize = 2 << 20;
/// The number of reads of the queue, and their bytes, after which a page ends.
const READS_PER_PAGE: usize = 256;
const READ_BYTES_PER_PAGE: usize = 32 << 20;

impl TaskService {
    /// Returns a page of the unfinished tasks of a queue or a pattern, with their step logs.
    pub fn export_tasks<'a>(
        &'a self,
        context: &'a CallContext,
        request: ExportTasksRequest,
    ) -> CallFuture<'a, ExportTasksResponse> {
        Box::pin(async move {
            let dispatcher = &self.dispatcher;
            let is_forwarded = context.is_forwarded();
            let read = |caller, request| read_page(&self.deps, caller, request, is_forwarded);
            if is_forwarded {
                return dispatcher.routed(&METHOD, context, request, decode_message, read).await;
            }
            let list = |caller, request| remaining(&self.deps, caller, request);
            let starts = dispatcher.local(&METHOD, context, request.clone(), list).await?;
            let Some(start) = starts.first() else { return Ok(empty_page()) };
            let request = ExportTasksRequest {
                topic: start.topic.to_string(),
                after: start.to_string(),
                ..request
            };
            let mut page =
                dispatcher.routed(&METHOD, context, request, decode_message, read).await?;
            if page.next.is_empty()
                && let Some(following) = starts.get(1)
            {
                page.next = following.to_string();
            }
            Ok(page)
        })
    }
}

fn empty_page() -> ExportTasksResponse {
    ExportTasksResponse { now: Clock::wall().0, ..ExportTasksResponse::default() }
}

fn invalid_cursor() -> Fault {
    Fault::invalid("`after` must be the `next` of an earlier page of the same export")
}

/// Returns the position from which to read each partition that is still to be exported, in order.
async fn remaining(
    deps: &TaskDeps,
    caller: Caller,
    request: ExportTasksRequest,
) -> Result<Vec<TaskId>, Fault> {
    let pattern = TopicPattern::parse(&request.topic)?;
    let only = parse_subscription(&request.subscription)?;
    let mut cursor = None;
    if request.after.is_empty() {
        if deps.catalog.in_cluster() {
            deps.catalog.meta().catch_up().await?;
        }
    } else {
        let is_within =
            |id: &TaskId| pattern.matches(&id.topic) || pattern.matches(&id.topic.base());
        cursor = Some(request.after.parse().ok().filter(is_within).ok_or_else(invalid_cursor)?);
    }
    let mut names = match pattern.as_literal() {
        Some(queue) => deps.catalog.partitions(&queue)?,
        None => matching(deps, &caller, &pattern)?,
    };
    names.sort();
    let view = deps.catalog.view();
    let mut partitions =
        Vec::from_iter(names.iter().filter_map(|name| Some((name, view.topic(name)?))));
    partitions.retain(|(_, topic)| !topic.subscriptions.is_empty());
    if let Some(only) = only.filter(|_| !partitions.is_empty()) {
        partitions.retain(|(_, topic)| topic.subscriptions.get(&only).is_some());
        if partitions.is_empty() {
            return Err(Fault::not_found(format!("`{pattern}` has no subscription `{only}`")));
        }
    }
    partitions.retain(|(_, topic)| view.companion(topic.id, Companion::Steps).is_some());
    let start = |name: &TopicName| match &cursor {
        Some(cursor) if *name < cursor.topic => None,
        Some(cursor) if *name == cursor.topic => Some(cursor.clone()),
        _ => Some(TaskId { topic: name.clone(), offset: Offset(0) }),
    };
    Ok(partitions.into_iter().filter_map(|(name, _)| start(name)).collect())
}

/// Returns the partitions that `pattern` selects and the caller may read. Topics on which the
/// caller has no right do not count, so another tenant's topics cannot change the result.
///
/// # Errors
/// `Denied` if the caller may see a selected queue but not read it, because an export would then be
/// incomplete without notice.
fn matching(
    deps: &TaskDeps,
    caller: &Caller,
    pattern: &TopicPattern,
) -> Result<Vec<TopicName>, Fault> {
    let view = deps.catalog.view();
    let may_read = |name: &&TopicName| {
        [Consume, ReadPayload]
            .into_iter()
            .any(|permission| caller.check(&deps.access, permission, name).is_ok())
    };
    let selected = view.topics().map(|(name, _)| name);
    let (readable, others): (Vec<_>, Vec<_>) =
        selected.filter(|name| view.pattern_selects(pattern, name)).partition(may_read);
    if readable.is_empty() {
        return Err(Fault::not_found(format!(
            "`{pattern}` matches no queue that the caller may read"
        )));
    }
    if others.iter().any(|name| caller.may_see_topic(&deps.access, &view, name)) {
        let why = format!("the caller lacks Consume and ReadPayload on a part of `{pattern}`");
        return Err(Fault::new(FaultKind::Denied, why));
    }
    Ok(readable.into_iter().cloned().collect())
}

async fn read_page(
    deps: &TaskDeps,
    caller: Caller,
    request: ExportTasksRequest,
    is_forwarded: bool,
) -> Result<ExportTasksResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let start: TaskId = request.after.parse().map_err(|_| invalid_cursor())?;
    let only = parse_subscription(&request.subscription)?;
    let queue = deps.topics.get(&name).await?;
    let mut budget = deps.access.shares().read_budget(caller.holder());
    // The response to a forwarded call is buffered at the forwarding broker, not here.
    if !is_forwarded {
        budget = budget.for_large_response();
    }
    budget.hold().await?;
    queue.barrier().await?;
    let view = deps.catalog.view();
    let topic = view.topic(&name).ok_or_else(|| Fault::retry(format!("`{name}` was deleted")))?;
    let log = deps.topics.log_of(&name, topic)?;
    let reader = PageReader { deps, name: &name, topic, queue, log, only, budget };
    let page = reader.page(start.offset).await?;
    // Confirm that this broker still owns the partition, because a former owner lacks later tasks
    // and steps.
    deps.topics.confirm_ownership(&name).await?;
    Ok(page)
}

/// Reads a page from one partition of this broker.
struct PageReader<'a> {
    deps: &'a TaskDeps,
    name: &'a TopicName,
    topic: &'a Topic,
    queue: TopicHandle,
    log: TopicLog,
    only: Option<SubscriptionName>,
    budget: ReadBudget,
}

impl PageReader<'_> {
    async fn page(&self, from: Offset) -> Result<ExportTasksResponse, Fault> {
        let mut page = empty_page();
        let (messages, mut next) = self.read_messages(from).await?;
        let selector = TaskSelector::At(messages.keys().copied().collect());
        let mut tasks = self.queue.inspect_tasks(selector).await?.tasks;
        tasks.retain(|task| self.only.is_none() || task.subscription == self.only);
        results::sort_by_runner(self.topic, &mut tasks);
        tasks.dedup_by_key(|task| task.offset);
        let mut bytes = 0;
        for task in tasks {
            let offset = task.offset;
            let Some(message) = messages.get(&offset) else { continue };
            let Some(exported) = self.export(task, message).await? else { continue };
            bytes += exported.encoded_len();
            if bytes > PAGE_BYTES_MAX && !page.tasks.is_empty() {
                next = offset;
                break;
            }
            page.tasks.push(exported);
        }
        if self.first_unfinished(next).is_some() {
            page.next = TaskId { topic: self.name.clone(), offset: next }.to_string();
        }
        Ok(page)
    }

    /// Applies `read` to the progress of each selected subscription.
    fn each_progress<T>(&self, read: impl Fn(&Progress) -> T) -> impl Iterator<Item = T> {
        let subscriptions = self.topic.subscriptions.iter();
        subscriptions
            .filter(|(name, _)| self.only.as_ref().is_none_or(|only| only == *name))
            .map(move |(_, one)| self.log.read_subscription(one.id, one.start, &read))
    }

    fn first_unfinished(&self, from: Offset) -> Option<Offset> {
        let bounds = self.log.bounds();
        let from = from.max(bounds.start);
        self.each_progress(|progress| progress.first_unfinished(from))
            .min()
            .filter(|first| *first < bounds.next)
    }

    /// Reads the messages of the tasks that have step logs, and returns them with the next offset.
    /// It reads the other unfinished tasks too, because only a retry's message shows that it
    /// inherits a step log.
    async fn read_messages(
        &self,
        mut next: Offset,
    ) -> Result<(BTreeMap<Offset, Record>, Offset), Fault> {
        let mut messages = BTreeMap::new();
        let mut read_bytes = 0;
        let mut kept_bytes = 0;
        for _ in 0..READS_PER_PAGE {
            let Some(first) = self.first_unfinished(next) else { break };
            let wanted = (first.0..).map(Offset).take(PAGE_TASKS_MAX - messages.len());
            let len = wanted.take_while(|task| self.first_unfinished(*task) == Some(*task)).count();
            let limit = ReadLimit { records_max: len.max(1) as _, bytes_max: 1 << 20 };
            let batch = scan::read_within(&self.log, first, limit, &self.budget).await?;
            next = batch.next.max(first.next());
            for (task, stored) in batch.records {
                read_bytes += stored.len();
                let Ok(message) = Record::parse(stored) else { continue };
                if message.is_retry() {
                    self.deps.topics.inherit_steps(&self.queue, task, &self.budget).await?;
                }
                if self
                    .each_progress(|progress| progress.tasks().logs.has_entries(task))
                    .any(|has_log| has_log)
                {
                    kept_bytes += message.bytes().len();
                    messages.insert(task, message.copied());
                }
            }
            if messages.len() >= PAGE_TASKS_MAX
                || kept_bytes >= PAGE_BYTES_MAX
                || read_bytes >= READ_BYTES_PER_PAGE
            {
                break;
            }
            tokio::task::consume_budget().await;
        }
        Ok((messages, next))
    }

    /// Exports one task with its step log. Returns `None` if it has ended or has no steps.
    async fn export(
        &self,
        task: InspectedTask,
        message: &Record,
    ) -> Result<Option<ExportedTask>, Fault> {
        let status = &task.status;
        let head = status.log.as_ref().and_then(|log| log.heads().steps);
        let Some((head, subscription)) = head.zip(task.subscription.as_ref()) else {
            return Ok(None);
        };
        let mut delivered = message.clone();
        if message.is_retry() {
            delivered = message.continued_in(subscription, Some(&status.saved));
        }
        let delivered = delivered.with_saved(&status.saved).with_steps(head.len);
        let seed = self.deps.topics.key_seed(self.topic.id);
        let idempotency_key = seed.map(|seed| seed.key_of_record(task.offset, &delivered));
        let is_running = matches!(status.phase, TaskPhase::Running { .. });
        let attempt = status.attempts.saturating_add(u32::from(!is_running));
        let view = self.deps.catalog.view();
        let row =
            row::with_state(self.name, &view, Clock::wall(), row::from_message(message), task);
        if row.state().has_ended() {
            return Ok(None);
        }
        let mut exported = ExportedTask {
            id: row.id,
            state: row.state,
            message: Some(delivered.to_native()),
            idempotency_key: idempotency_key.unwrap_or_default(),
            attempt,
            entries: Vec::new(),
            len: head.len,
        };
        let steps = self.deps.topics.read_steps(self.topic.id, head, 0, &self.budget).await?;
        // If records of the step log are missing, export no entries. The client gets them from
        // `ReadSteps`, which finds a log that has just been relocated and reports one that is lost.
        if steps.has_gap {
            return Ok(Some(exported));
        }
        let mut bytes = exported.encoded_len();
        for paged in steps.entries {
            bytes += paged.entry.entry.encoded_len();
            if bytes > PAGE_BYTES_MAX {
                break;
            }
            exported.entries.push(paged.entry.entry);
        }
        Ok(Some(exported))
    }
}
