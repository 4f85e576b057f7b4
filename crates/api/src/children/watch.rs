//! Reads the open children of a parent, waits for them to end, and appends their outcomes.

use super::family::Family;
use super::lost_steps;
use super::outcome::{self, Finding};
use super::watches::{Append, ChildId, Load, Loaded, OpenChild, Stamp};
use danube_broker_access::shares::{Permit, Resource};
use danube_broker_telemetry::Clock;
use danube_broker_topics::owner_down;
use danube_core::task::TaskId;
use danube_core::{Delivery, Fault, Offset, TopicName};
use danube_wire::peer::WatchChildren;
use danube_wire::task_log::{StoredStep, kind};
use danube_wire::unary::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout of a call that watches children. The call itself waits for at most 5 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// How long results wait for memory before they are dropped, to be read again.
const MEMORY_TIMEOUT: Duration = Duration::from_millis(200);

/// The ended children that one watch call has found, and the memory reserved for their results.
pub(super) struct Found {
    pub findings: Vec<(Offset, Finding)>,
    pub memory: Option<Arc<Permit>>,
}

/// Reads from a parent's step log the children that have no outcome yet. Returns `None` if the
/// parent has ended, has no such children, or has lost its steps.
pub(super) async fn load(family: &Family, load: Load) -> Result<Option<Loaded>, Fault> {
    let Load { parent, mut after } = load;
    // Wait for pending writes only when reading the step log from its start. A later read follows
    // the confirmation of a spawn, which is already durable.
    if after == 0 {
        family.barrier().await?;
    }
    let log = family.find(parent.subscription, |logs| logs.get(parent.task));
    let open = log.filter(|log| log.counts.open_children() > 0);
    let Some((head, stamp)) = open.and_then(|log| log.heads().steps.zip(Stamp::of(&log))) else {
        return Ok(None);
    };
    let budget = family.read_budget();
    let mut children = BTreeMap::new();
    while after < head.len {
        let page = family.deps.topics.read_steps(family.id, head, after, &budget).await?;
        let Some(last) = page.entries.last().filter(|_| !page.has_gap) else {
            let current =
                family.find(parent.subscription, |logs| logs.get(parent.task)?.heads().steps);
            if current != Some(head) {
                return Err(Fault::retry("the step log of a parent has just changed"));
            }
            return lost_steps::wake(family, parent).await.map(|()| None);
        };
        after = last.position;
        page.entries.into_iter().for_each(|paged| apply(&mut children, paged.entry));
    }
    Ok(Some(Loaded { stamp, children }))
}

/// Applies the next entry of a parent's step log to `children`, those that have no outcome yet.
fn apply(children: &mut BTreeMap<ChildId, OpenChild>, step: StoredStep) {
    let retry_wait = step.retry_wait().filter(|wait| Clock::wall() < wait.until);
    let entry = step.entry;
    let index = entry.index;
    if entry.kind == kind::OUTCOME {
        children.remove(&ChildId { index, number: entry.child });
    } else if entry.kind == kind::SPAWNED {
        let name: Arc<str> = entry.name.into();
        let refusal = Arc::new(outcome::refused(entry.error));
        let mut last_topic: Option<TopicName> = None;
        for (number, id) in (0..).zip(entry.children) {
            let mut task = id.parse::<TaskId>().map_err(|_| Arc::clone(&refusal));
            if let Ok(task) = &mut task {
                // Consecutive children of one topic share the allocation of its name.
                let shared = last_topic.take().filter(|topic| *topic == task.topic);
                task.topic =
                    last_topic.insert(shared.unwrap_or_else(|| task.topic.clone())).clone();
            }
            let child = OpenChild { name: Arc::clone(&name), task, retry_wait };
            children.insert(ChildId { index, number }, child);
        }
    }
}

/// Waits a few seconds for one of the tasks to end.
pub(super) async fn call(
    family: &Family,
    partition: &TopicName,
    offsets: Vec<Offset>,
) -> Result<Found, Fault> {
    let ended = |offset, outcome| (offset, Finding::Outcome(Box::new(outcome)));
    let view = family.deps.catalog.view();
    // Check on this broker whether the children's queue was deleted. Another broker's catalog may
    // predate the publish of the children, and not have the queue yet.
    if view.topic(partition).is_none_or(|topic| topic.delivery != Delivery::Reliable) {
        let deleted = offsets.into_iter().map(|offset| ended(offset, outcome::queue_deleted()));
        return Ok(Found { findings: deleted.collect(), memory: None });
    }
    if let Some(fault) = owner_down(&view, partition) {
        return Err(fault);
    }
    drop(view);
    let offsets = offsets.iter().map(|offset| offset.0).collect();
    let request = WatchChildren { parents: family.name.to_string(), offsets };
    let call = family.deps.partitions.watch_children(partition, request);
    let timed_out = |_| Fault::retry(format!("topic `{partition}` does not respond"));
    let response = timeout(CALL_TIMEOUT, call).await.map_err(timed_out)??;
    let account = family.account(Resource::PublishBytes);
    let memory = match response.encoded_len() as u64 {
        0 => None,
        len => Some(Arc::new(account.take_within(len, MEMORY_TIMEOUT).await?)),
    };
    let rows = response.tasks.into_iter().filter_map(|row| {
        let offset = row.id.parse::<TaskId>().ok()?.offset;
        Some((offset, outcome::of_row(row)?))
    });
    let lost = response.unknown.into_iter().map(|offset| ended(Offset(offset), outcome::lost()));
    Ok(Found { findings: rows.chain(lost).collect(), memory })
}

/// Appends child tasks' outcomes to their parent's step log. Stores nothing and returns false if
/// the parent has ended, or if its log was replaced or got another outcome after it was read.
pub(super) async fn append(family: &Family, append: Append) -> Result<bool, Fault> {
    let Append { parent, stamp, outcomes, memory: _memory } = append;
    let queue = family.handle().await?;
    let log = family.find(parent.subscription, |logs| logs.get(parent.task));
    let Some(log) = log.filter(|log| Stamp::of(log) == Some(stamp)) else { return Ok(false) };
    queue.append_outcomes(parent.subscription, parent.task, log.version(), outcomes).await
}
