//! Gathers the moves that the catalog has scheduled into batches, and retries those that fail.
//!
//! Invariant: a topic is in at most one job (a segment adoption or a move attempt) at a time. Each
//! collection here has at most one entry for each moving topic.

use super::attempt::{FINAL_PART_BYTES, OutgoingMove};
use super::group::{MovingGroup, MovingTopic};
use crate::adoption::adoption_threshold;
use crate::batch::{LogSize, Weight, take_batch};
use danube_catalog::{Catalog, OWNER_CHANGES_MAX};
use danube_core::{Incarnation, NodeId, Tick, TopicId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of placement groups that one call of `next_jobs` examines.
const EXAMINED_MAX: usize = 2 * OWNER_CHANGES_MAX;
/// Maximum number of placement groups in one request to adopt segments, which lists all their
/// topics.
const ADOPTED_GROUPS_MAX: usize = 100_000;
/// Maximum number of move jobs of each kind that run at once for one target broker. With more
/// batches, the topics of each would stay stopped for longer, and more large moves would hold more
/// messages in memory.
const BATCHES_MAX: usize = 3;
const SINGLE_MOVES_MAX: usize = 256;
const LARGE_MOVES_MAX: usize = 8;

/// The kinds of topic move jobs. Concurrency is limited per kind and target broker, so that neither
/// large topics nor a slow target delay other moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JobKind {
    Adoption,
    /// A move of many small placement groups. Groups that wait for remote storage get batches of
    /// their own, so that they fail independently of the others.
    Batch {
        is_remote: bool,
    },
    /// A move of one small placement group that cannot be in a batch.
    Single,
    /// A move of one placement group that is too large for a single transfer.
    Large,
}

impl JobKind {
    fn of_move(group: &MovingGroup) -> JobKind {
        if group.size.to_copy(group.is_adopted) > FINAL_PART_BYTES as u64 {
            JobKind::Large
        } else if !group.is_slow {
            JobKind::Batch { is_remote: group.is_remote }
        } else {
            JobKind::Single
        }
    }

    /// Returns how many jobs of this kind may run at once for one target broker.
    fn limit(self) -> usize {
        match self {
            JobKind::Adoption => 1,
            JobKind::Batch { .. } => BATCHES_MAX,
            JobKind::Single => SINGLE_MOVES_MAX,
            JobKind::Large => LARGE_MOVES_MAX,
        }
    }
}

#[derive(Debug, Default)]
struct JobQueue {
    waiting: VecDeque<MovingGroup>,
    running: usize,
}

/// A segment adoption or a move attempt that the broker must run, and then pass to
/// [`MoveQueue::finish`].
#[derive(Debug)]
pub enum Job {
    Adopt(Adoption),
    Move(OutgoingMove),
}

/// A request that the target broker adopt the topics' sealed segments before their move. It only
/// saves time: the move sends whatever the target still lacks.
#[derive(Debug)]
pub struct Adoption {
    pub to: NodeId,
    /// Identifies this attempt to the target broker, like [`OutgoingMove::attempt`].
    pub attempt: u64,
    pub groups: Vec<MovingGroup>,
    /// Whether to seal the journal into segments before the adoption, because it holds many of the
    /// moving topics' messages.
    pub seals: bool,
    /// Whether the target broker has adopted the segments. Set by the code that runs the job.
    pub has_succeeded: bool,
}

#[derive(Debug)]
struct FailedMove {
    group: MovingGroup,
    retry_at: Tick,
}

/// The queue of topic moves away from one broker.
#[derive(Debug)]
pub struct MoveQueue {
    node: NodeId,
    incarnation: Incarnation,
    adoption_threshold: u64,
    attempts: u32,
    unexamined: BTreeSet<TopicId>,
    /// The topics of the placement groups whose adoption or move is queued or running.
    active: BTreeSet<TopicId>,
    /// Topics that joined a placement group while its move was queued or running. They are examined
    /// again after the next segment adoption or move attempt.
    late: BTreeSet<TopicId>,
    queues: BTreeMap<(NodeId, JobKind), JobQueue>,
    failed: BTreeMap<TopicId, FailedMove>,
    retries: BTreeSet<(Tick, TopicId)>,
}

impl MoveQueue {
    pub fn new(node: NodeId, incarnation: Incarnation, journal_file_bytes: u64) -> MoveQueue {
        MoveQueue {
            node,
            incarnation,
            adoption_threshold: adoption_threshold(journal_file_bytes),
            attempts: 0,
            unexamined: BTreeSet::new(),
            active: BTreeSet::new(),
            late: BTreeSet::new(),
            queues: BTreeMap::new(),
            failed: BTreeMap::new(),
            retries: BTreeSet::new(),
        }
    }

    /// Notes that the catalog may have scheduled a move of this topic.
    pub fn schedule(&mut self, id: TopicId) {
        self.unexamined.insert(id);
    }

    /// Returns when [`next_jobs`](Self::next_jobs) is due if nothing else happens.
    pub fn next_due(&self, now: Tick) -> Option<Tick> {
        if self.unexamined.is_empty() { self.retries.first().map(|(at, _)| *at) } else { Some(now) }
    }

    /// Returns the segment adoptions and move attempts to start now.
    pub fn next_jobs(
        &mut self,
        now: Tick,
        view: &Catalog,
        measure: impl Fn(&MovingTopic) -> LogSize,
    ) -> Vec<Job> {
        while let Some(&(_, id)) = self.retries.first().filter(|(at, _)| *at <= now) {
            self.retries.pop_first();
            self.unexamined.insert(id);
        }
        for _ in 0..EXAMINED_MAX {
            let Some(id) = self.unexamined.pop_first() else { break };
            let Some(mut group) = self.examine(id, now, view) else { continue };
            group.size = group.logs().map(&measure).sum();
            let may_adopt = group.may_adopt && !group.is_adopted && group.size.messages() > 0;
            let kind = if may_adopt { JobKind::Adoption } else { JobKind::of_move(&group) };
            self.queue(group.to, kind).waiting.push_back(group);
        }
        // A segment holds several topics, so examine all the topics that are scheduled to move
        // before asking a target to adopt segments.
        let mut jobs = if self.unexamined.is_empty() { self.next_adoptions() } else { Vec::new() };
        let keys = self.queues.keys().filter(|(_, kind)| *kind != JobKind::Adoption);
        for (to, kind) in keys.copied().collect::<Vec<_>>() {
            jobs.extend(std::iter::from_fn(|| self.next_move(to, kind)).map(Job::Move));
        }
        jobs
    }

    /// Records the end of a segment adoption or a move attempt, and queues the work that follows.
    pub fn finish(&mut self, job: Job, now: Tick, measure: impl Fn(&MovingTopic) -> LogSize) {
        match job {
            Job::Adopt(adoption) => {
                self.queue(adoption.to, JobKind::Adoption).running -= 1;
                for mut group in adoption.groups {
                    group.is_adopted = adoption.has_succeeded;
                    group.size = group.logs().map(&measure).sum();
                    self.queue_move(group);
                }
            }
            Job::Move(attempt) => {
                self.queue(attempt.to, attempt.kind).running -= 1;
                self.unexamined.append(&mut self.late);
                for group in attempt.groups {
                    self.finish_group(group, now);
                }
            }
        }
    }

    fn finish_group(&mut self, mut group: MovingGroup, now: Tick) {
        for member in &group.members {
            self.active.remove(&member.id);
            // Another move may have been scheduled meanwhile.
            self.unexamined.insert(member.id);
        }
        if group.failure.is_some() {
            let delay_ms = u64::try_from(group.next_delay().as_millis()).unwrap_or(u64::MAX);
            let retry_at = now.after_ms(delay_ms);
            self.retries.insert((retry_at, group.id()));
            self.failed.insert(group.id(), FailedMove { group, retry_at });
        }
    }

    /// Returns the group of topic `id` and marks it as active, if its move can begin now.
    fn examine(&mut self, id: TopicId, now: Tick, view: &Catalog) -> Option<MovingGroup> {
        if self.active.contains(&id) {
            return None;
        }
        let Some(mut group) = MovingGroup::scheduled(view, self.node, id) else {
            // This topic no longer moves, but the other topics of its placement group may.
            if let Some(failed) = self.take_due_failure(id, now) {
                self.unexamined.extend(failed.members.iter().map(|member| member.id));
            }
            return None;
        };
        if group.members.iter().any(|member| self.active.contains(&member.id)) {
            self.late.insert(id);
            return None;
        }
        if self.failed.get(&group.id()).is_some_and(|failed| failed.group.is_pending(view)) {
            let failed = self.take_due_failure(group.id(), now)?;
            group.backoff = failed.backoff;
            group.is_adopted = failed.is_adopted;
            group.is_slow = failed.is_slow;
        }
        for member in &group.members {
            self.active.insert(member.id);
            self.unexamined.remove(&member.id);
            if let Some(outdated) = self.failed.remove(&member.id) {
                self.retries.remove(&(outdated.retry_at, member.id));
            }
        }
        Some(group)
    }

    fn take_due_failure(&mut self, id: TopicId, now: Tick) -> Option<MovingGroup> {
        self.failed.get(&id).filter(|failed| failed.retry_at <= now)?;
        self.failed.remove(&id).map(|failed| failed.group)
    }

    fn next_adoptions(&mut self) -> Vec<Job> {
        let threshold = self.adoption_threshold;
        let keys = self.queues.keys().filter(|(_, kind)| *kind == JobKind::Adoption);
        let mut jobs = Vec::new();
        for (to, kind) in keys.copied().collect::<Vec<_>>() {
            let queue = self.queue(to, kind);
            let size: LogSize = queue.waiting.iter().map(|group| group.size).sum();
            if size.adoptable.max(size.unsealed) < threshold {
                for group in std::mem::take(&mut queue.waiting) {
                    self.queue_move(group);
                }
            } else if queue.running < kind.limit() {
                queue.running += 1;
                let count = queue.waiting.len().min(ADOPTED_GROUPS_MAX);
                let groups = queue.waiting.drain(..count).collect();
                jobs.push(Job::Adopt(Adoption {
                    to,
                    attempt: self.next_attempt(),
                    groups,
                    seals: size.unsealed >= threshold,
                    has_succeeded: false,
                }));
            }
        }
        jobs
    }

    fn next_move(&mut self, to: NodeId, kind: JobKind) -> Option<OutgoingMove> {
        let queue = self.queue(to, kind);
        if queue.waiting.is_empty() {
            queue.waiting.shrink_to_fit();
            return None;
        }
        if queue.running >= kind.limit() {
            return None;
        }
        queue.running += 1;
        let groups = match kind {
            JobKind::Batch { .. } => take_batch(&mut queue.waiting, |group| Weight {
                topics: group.members.len(),
                bytes: group.size.to_copy(group.is_adopted),
            }),
            _ => Vec::from_iter(queue.waiting.pop_front()),
        };
        Some(OutgoingMove::new(groups, kind, self.incarnation, self.next_attempt()))
    }

    fn queue_move(&mut self, group: MovingGroup) {
        self.queue(group.to, JobKind::of_move(&group)).waiting.push_back(group);
    }

    fn queue(&mut self, to: NodeId, kind: JobKind) -> &mut JobQueue {
        self.queues.entry((to, kind)).or_default()
    }

    fn next_attempt(&mut self) -> u64 {
        self.attempts = self.attempts.saturating_add(1);
        u64::from(self.incarnation.0) << 32 | u64::from(self.attempts)
    }
}
