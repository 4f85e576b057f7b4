//! Tracks child tasks until their outcomes are in their parents' step logs. Decides which step logs
//! to read, how to batch the calls that wait for children, and which outcomes to append.
//!
//! Invariant: a parent has at most one read or append in progress, and an append is conditional on
//! the version ([`Stamp`]) of the step log that lacks its outcomes. If an append's result is
//! uncertain, the log is read again, so each child gets one outcome.

use super::outcome::{self, Finding};
use danube_broker_access::shares::Permit;
use danube_core::delivery::task_log::{STEP_LOG_LEN_MAX, TaskLog};
use danube_core::task::TaskId;
use danube_core::{Offset, SubscriptionId, TopicName, WallMs};
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::RetryWait;
use danube_wire::unary::Message;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

mod shared;
#[cfg(test)]
mod tests;

pub(super) use shared::SharedChild;

/// The most children that one call watches.
pub(super) const CALL_CHILDREN: usize = 1_000;
/// Maximum number of partly filled watch calls that may be open to one partition. At this limit,
/// the smallest call is restarted with the new children added.
const PARTIAL_CALLS: usize = 4;
const CONCURRENT_LOADS: usize = 16;
const CONCURRENT_APPENDS: usize = 256;
/// Outcomes of child tasks are batched into one step log append until it reaches this size.
const APPEND_BYTES: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ParentId {
    pub subscription: SubscriptionId,
    pub task: Offset,
}

/// The index of a spawn in its parent's log, and the number of a child in that spawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChildId {
    pub index: u32,
    pub number: u32,
}

/// The version of a step log, for conditional appends. It changes when the log is replaced, and
/// with each outcome of a child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp {
    pub oldest: Offset,
    pub outcomes: u32,
}

impl Stamp {
    pub(super) fn of(log: &TaskLog) -> Option<Stamp> {
        Some(Stamp { oldest: log.steps?.oldest, outcomes: log.counts.outcomes })
    }
}

/// A child task whose outcome is not yet recorded in its parent's step log.
#[derive(Debug, Clone)]
pub(super) struct OpenChild {
    /// The name of the step that spawned the child.
    pub name: Arc<str>,
    /// The child's task id, or its outcome if its publish was refused.
    pub task: Result<TaskId, Arc<StepEntry>>,
    /// Set while the parent, which was itself retried, waits for this child to be retried too.
    pub retry_wait: Option<RetryWait>,
}

/// A request to read a parent's step log after the position `after`, to find the children without
/// an outcome.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    pub parent: ParentId,
    pub after: u32,
}

pub(super) struct Loaded {
    pub stamp: Stamp,
    pub children: BTreeMap<ChildId, OpenChild>,
}

pub(super) struct Call {
    pub id: u64,
    pub partition: TopicName,
    pub offsets: Vec<Offset>,
    /// The number of calls to the partition that have failed in a row.
    pub failures: u32,
    /// The id of an earlier watch call to abandon, because this call takes over its children.
    pub replaces: Option<u64>,
}

pub(super) struct Append {
    pub parent: ParentId,
    pub stamp: Stamp,
    pub outcomes: Vec<StepEntry>,
    /// The memory reserved for the outcomes. Keep it until they are stored.
    pub memory: Vec<Arc<Permit>>,
}

struct Child {
    open: OpenChild,
    /// The offset of the task whose outcome is awaited: the child itself, or the task that it
    /// duplicates.
    watched: Option<Offset>,
    duplicates: u32,
    /// Whether the child was deduplicated, so that `watched` is the earlier task with the same key.
    is_duplicate: bool,
    /// The offset of the cancelled task that this child duplicates, while it is set aside as a
    /// [`SharedChild`].
    cancelled_original: Option<Offset>,
}

struct Ending {
    child: ChildId,
    outcome: Arc<StepEntry>,
    memory: Option<Arc<Permit>>,
}

struct Parent {
    stamp: Stamp,
    children: BTreeMap<ChildId, Child>,
    endings: VecDeque<Ending>,
}

#[derive(Default)]
struct Watched {
    waiters: Vec<(ParentId, ChildId)>,
    call: Option<u64>,
}

/// The watched tasks of one partition.
#[derive(Default)]
struct Target {
    tasks: BTreeMap<Offset, Watched>,
    /// The tasks that no watch call in progress covers.
    idle: BTreeSet<Offset>,
    calls: BTreeMap<u64, Vec<Offset>>,
    failures: u32,
}

impl Target {
    /// Ends a watch call. Its tasks that are still watched go back to `idle`, for the next call.
    fn release(&mut self, call: u64) {
        for offset in self.calls.remove(&call).unwrap_or_default() {
            if let Some(task) = self.tasks.get_mut(&offset).filter(|task| task.call == Some(call)) {
                task.call = None;
                self.idle.insert(offset);
            }
        }
    }

    /// Returns the smallest open watch call if the `PARTIAL_CALLS` limit is reached. The next call
    /// then takes over its children.
    fn call_to_replace(&self) -> Option<u64> {
        let partial = || self.calls.iter().filter(|(_, offsets)| offsets.len() < CALL_CHILDREN);
        let smallest = partial().min_by_key(|(_, offsets)| offsets.len())?;
        (self.idle.len() < CALL_CHILDREN && partial().count() >= PARTIAL_CALLS)
            .then_some(*smallest.0)
    }
}

pub(super) struct Watches {
    /// The queue partition that holds the parent tasks.
    queue: TopicName,
    parents: BTreeMap<ParentId, Parent>,
    /// The children that were dead at their last check, and may yet be retried.
    dead: BTreeMap<ParentId, Vec<(ChildId, TaskId)>>,
    open_children: usize,
    /// For each parent whose step log must be read, the position after which to start.
    unread: BTreeMap<ParentId, u32>,
    load_order: VecDeque<ParentId>,
    loading: BTreeSet<ParentId>,
    appendable: BTreeSet<ParentId>,
    appending: BTreeSet<ParentId>,
    targets: BTreeMap<TopicName, Target>,
    /// The partitions that may have tasks which no watch call covers yet.
    callable: BTreeSet<TopicName>,
    next_call: u64,
    shared: BTreeMap<ParentId, Vec<SharedChild>>,
}

impl Watches {
    pub(super) fn new(queue: TopicName) -> Watches {
        Watches {
            queue,
            parents: BTreeMap::new(),
            dead: BTreeMap::new(),
            open_children: 0,
            unread: BTreeMap::new(),
            load_order: VecDeque::new(),
            loading: BTreeSet::new(),
            appendable: BTreeSet::new(),
            appending: BTreeSet::new(),
            targets: BTreeMap::new(),
            callable: BTreeSet::new(),
            next_call: 0,
            shared: BTreeMap::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.parents.is_empty() && self.unread.is_empty() && self.loading.is_empty()
    }

    pub(super) fn open_children(&self) -> usize {
        self.open_children
    }

    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Returns the watched parent that follows `previous`, or the first if `previous` is `None`.
    pub(super) fn parent_after(&self, previous: Option<ParentId>) -> Option<ParentId> {
        let after = previous.map_or(Bound::Unbounded, Bound::Excluded);
        self.parents.range((after, Bound::Unbounded)).next().map(|(id, _)| *id)
    }

    pub(super) fn is_failing(&self, partition: &TopicName) -> bool {
        self.targets.get(partition).is_some_and(|target| target.failures > 0)
    }

    pub(super) fn parents_on(&self, partition: &TopicName) -> impl Iterator<Item = ParentId> {
        let tasks = self.targets.get(partition).into_iter().flat_map(|one| one.tasks.values());
        tasks.flat_map(|task| &task.waiters).map(|(parent, _)| *parent)
    }

    /// Notes that a parent may have new children after the position `after`.
    pub(super) fn read(&mut self, parent: ParentId, after: u32) {
        let known = self.unread.entry(parent).or_insert_with(|| {
            self.load_order.push_back(parent);
            after
        });
        *known = after.min(*known);
    }

    /// Gives other parent tasks a chance to be watched: stops watching the current ones, and moves
    /// them to the back of the queue of step logs to read.
    pub(super) fn rotate(&mut self) {
        for parent in Vec::from_iter(self.parents.keys().copied()) {
            self.abandon(parent);
            self.read(parent, 0);
        }
    }

    /// Stops watching the children of a parent.
    pub(super) fn abandon(&mut self, id: ParentId) {
        let Some(parent) = self.parents.remove(&id) else { return };
        self.shared.remove(&id);
        self.dead.remove(&id);
        let mut partitions = BTreeSet::new();
        self.open_children -= parent.children.len();
        for child in parent.children.into_values() {
            let (Ok(task), Some(offset)) = (child.open.task, child.watched) else { continue };
            if let Some(target) = self.targets.get_mut(&task.topic)
                && let Some(watched) = target.tasks.get_mut(&offset)
            {
                watched.waiters.retain(|(parent, _)| *parent != id);
                if watched.waiters.is_empty() {
                    target.tasks.remove(&offset);
                    target.idle.remove(&offset);
                }
            }
            partitions.insert(task.topic);
        }
        partitions.iter().for_each(|partition| self.drop_if_unused(partition));
    }

    fn drop_if_unused(&mut self, partition: &TopicName) {
        let is_unused = |target: &Target| target.tasks.is_empty() && target.calls.is_empty();
        if self.targets.get(partition).is_some_and(is_unused) {
            self.targets.remove(partition);
        }
    }

    fn is_busy(&self, parent: ParentId) -> bool {
        self.loading.contains(&parent) || self.appending.contains(&parent)
    }

    /// Queues the work for `parent` that had to wait while a read or an append of its step log was
    /// in progress.
    fn resume(&mut self, parent: ParentId) {
        if self.unread.contains_key(&parent) {
            self.load_order.push_back(parent);
        }
        self.appendable.insert(parent);
    }

    pub(super) fn next_load(&mut self) -> Option<Load> {
        while self.loading.len() < CONCURRENT_LOADS {
            let parent = self.load_order.pop_front()?;
            if !self.is_busy(parent)
                && let Some(after) = self.unread.remove(&parent)
            {
                self.loading.insert(parent);
                return Some(Load { parent, after });
            }
        }
        None
    }

    pub(super) fn on_load_failed(&mut self, load: Load) {
        self.loading.remove(&load.parent);
        self.resume(load.parent);
        self.read(load.parent, load.after);
    }

    /// Handles the result of reading a parent task's step log. `loaded` is `None` if the log
    /// already has the outcomes of all children.
    pub(super) fn on_loaded(&mut self, Load { parent: id, after }: Load, loaded: Option<Loaded>) {
        self.loading.remove(&id);
        self.resume(id);
        let Some(Loaded { stamp, children }) = loaded else { return self.abandon(id) };
        if self.parents.get(&id).is_some_and(|parent| parent.stamp != stamp) {
            self.abandon(id);
            if after > 0 {
                return self.read(id, 0);
            }
        }
        for (child, open) in children {
            let new = || Parent { stamp, children: BTreeMap::new(), endings: VecDeque::new() };
            let parent = self.parents.entry(id).or_insert_with(new);
            if parent.children.contains_key(&child) {
                continue;
            }
            let task = open.task.clone();
            parent.children.insert(
                child,
                Child {
                    open,
                    watched: None,
                    duplicates: 0,
                    is_duplicate: false,
                    cancelled_original: None,
                },
            );
            self.open_children += 1;
            match task {
                Ok(task) => self.watch(id, child, task),
                Err(outcome) => self.end(id, Ending { child, outcome, memory: None }),
            }
        }
    }

    fn child_mut(&mut self, parent: ParentId, child: ChildId) -> Option<&mut Child> {
        self.parents.get_mut(&parent)?.children.get_mut(&child)
    }

    fn watch(&mut self, parent: ParentId, id: ChildId, task: TaskId) {
        let Some(child) = self.child_mut(parent, id) else { return };
        child.watched = Some(task.offset);
        let target = self.targets.entry(task.topic.clone()).or_default();
        let watched = target.tasks.entry(task.offset).or_default();
        watched.waiters.push((parent, id));
        if watched.call.is_none() {
            target.idle.insert(task.offset);
            self.callable.insert(task.topic);
        }
    }

    fn end(&mut self, id: ParentId, ending: Ending) {
        let Some(parent) = self.parents.get_mut(&id) else { return };
        if let Some(child) = parent.children.get_mut(&ending.child) {
            child.watched = None;
            parent.endings.push_back(ending);
            self.appendable.insert(id);
        }
    }

    pub(super) fn next_call(&mut self) -> Option<Call> {
        loop {
            let partition = self.callable.first()?.clone();
            let Some(target) = self.targets.get_mut(&partition).filter(|one| !one.idle.is_empty())
            else {
                self.callable.remove(&partition);
                continue;
            };
            let replaces = target.call_to_replace();
            replaces.into_iter().for_each(|call| target.release(call));
            self.next_call += 1;
            let id = self.next_call;
            let offsets: Vec<_> =
                std::iter::from_fn(|| target.idle.pop_first()).take(CALL_CHILDREN).collect();
            for offset in &offsets {
                target.tasks.entry(*offset).and_modify(|task| task.call = Some(id));
            }
            target.calls.insert(id, offsets.clone());
            return Some(Call { id, partition, offsets, failures: target.failures, replaces });
        }
    }

    pub(super) fn on_call_failed(&mut self, partition: &TopicName, call: u64) {
        if let Some(target) = self.targets.get_mut(partition) {
            target.failures = target.failures.saturating_add(1);
            target.release(call);
        }
        self.callable.insert(partition.clone());
        self.drop_if_unused(partition);
    }

    /// Handles the results of a watch call. `memory` is held for as long as any of these outcomes
    /// is.
    pub(super) fn on_found(
        &mut self,
        partition: &TopicName,
        call: u64,
        found: Vec<(Offset, Finding)>,
        memory: Option<Arc<Permit>>,
    ) {
        let Some(target) = self.targets.get_mut(partition) else { return };
        target.failures = 0;
        let mut ended = Vec::new();
        for (offset, finding) in found {
            if target.tasks.get(&offset).is_some_and(|task| task.call == Some(call)) {
                ended.extend(target.tasks.remove(&offset).map(|task| (task.waiters, finding)));
            }
        }
        target.release(call);
        self.callable.insert(partition.clone());
        for (waiters, finding) in ended {
            match finding {
                Finding::Outcome(outcome) => {
                    let outcome: Arc<StepEntry> = outcome.into();
                    for (parent, child) in waiters {
                        if !self.set_aside_if_shared(parent, child, partition, &outcome) {
                            let outcome = Arc::clone(&outcome);
                            self.end(parent, Ending { child, outcome, memory: memory.clone() });
                        }
                    }
                }
                Finding::Dead { outcome, since } => {
                    let outcome: Arc<StepEntry> = outcome.into();
                    for (parent, child) in waiters {
                        if !self.wait_for_retry(parent, child, partition, since) {
                            let outcome = Arc::clone(&outcome);
                            self.end(parent, Ending { child, outcome, memory: memory.clone() });
                        }
                    }
                }
                Finding::DuplicateOf(offset) => {
                    for (parent, child) in waiters {
                        self.follow(parent, child, TaskId { topic: partition.clone(), offset });
                    }
                }
            }
        }
        self.drop_if_unused(partition);
    }

    /// Withholds a dead child's failure from its parent, if the parent was retried after the child
    /// died and still waits for the child to be retried too.
    fn wait_for_retry(
        &mut self,
        parent: ParentId,
        id: ChildId,
        partition: &TopicName,
        dead_since: WallMs,
    ) -> bool {
        let waits =
            |child: &&mut Child| child.open.retry_wait.is_some_and(|wait| dead_since <= wait.from);
        let child = self.child_mut(parent, id).filter(waits);
        let Some(offset) = child.and_then(|child| child.watched.take()) else { return false };
        self.dead
            .entry(parent)
            .or_default()
            .push((id, TaskId { topic: partition.clone(), offset }));
        true
    }

    /// Watches the permanently failed children again, to see whether they were retried. A child
    /// whose retry deadline has passed gets one last check. Returns the children's parents.
    pub(super) fn check_dead_children(&mut self, now: WallMs) -> Vec<ParentId> {
        let dead = std::mem::take(&mut self.dead);
        let parents = dead.keys().copied().collect();
        for (parent, children) in dead {
            for (id, task) in children {
                if let Some(child) = self.child_mut(parent, id) {
                    child.open.retry_wait = child.open.retry_wait.filter(|wait| now < wait.until);
                }
                self.watch(parent, id, task);
            }
        }
        parents
    }

    /// Watches the original of a duplicate child. Fails the child instead if the original is its
    /// parent, or the chain of duplicates has no end.
    fn follow(&mut self, parent: ParentId, id: ChildId, original: TaskId) {
        let is_parent = original.topic == self.queue && original.offset == parent.task;
        let Some(child) = self.child_mut(parent, id) else { return };
        child.duplicates += 1;
        child.is_duplicate = true;
        if is_parent || child.duplicates > STEP_LOG_LEN_MAX {
            let outcome = Arc::new(outcome::circular_duplicate());
            self.end(parent, Ending { child: id, outcome, memory: None });
        } else {
            self.watch(parent, id, original);
        }
    }

    pub(super) fn next_append(&mut self) -> Option<Append> {
        while self.appending.len() < CONCURRENT_APPENDS {
            let id = self.appendable.pop_first()?;
            if self.is_busy(id) {
                continue;
            }
            let Some(parent) = self.parents.get_mut(&id).filter(|one| !one.endings.is_empty())
            else {
                continue;
            };
            let stamp = parent.stamp;
            let mut append = Append { parent: id, stamp, outcomes: Vec::new(), memory: Vec::new() };
            let mut bytes = 0;
            while bytes < APPEND_BYTES
                && let Some(Ending { child, outcome, memory }) = parent.endings.pop_front()
            {
                let Some(Child { open, .. }) = parent.children.remove(&child) else { continue };
                let entry = StepEntry {
                    index: child.index,
                    child: child.number,
                    name: open.name.to_string(),
                    task: open.task.map(|task| task.to_string()).unwrap_or_default(),
                    ..Arc::unwrap_or_clone(outcome)
                };
                bytes += entry.encoded_len();
                append.outcomes.push(entry);
                append.memory.extend(memory);
            }
            parent.stamp.outcomes += append.outcomes.len() as u32;
            self.open_children -= append.outcomes.len();
            self.appending.insert(id);
            return Some(append);
        }
        None
    }

    /// Ends an append of outcomes. Unless it `is_stored` for certain, the parent's step log is read
    /// again to learn which children still lack one.
    pub(super) fn on_appended(&mut self, id: ParentId, is_stored: bool) {
        self.appending.remove(&id);
        self.resume(id);
        if !is_stored {
            self.abandon(id);
            self.read(id, 0);
        } else if self.parents.get(&id).is_some_and(|parent| parent.children.is_empty()) {
            self.parents.remove(&id);
        }
    }
}
