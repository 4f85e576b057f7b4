//! One attempt to move a batch of placement groups to another broker.

use super::group::{MovingGroup, MovingTopic};
use super::queue::JobKind;
use crate::admission::UploadPhase;
use danube_catalog::Catalog;
use danube_catalog::change::{AssignTopics, Change, ReleaseTopics, ReleasedTopic};
use danube_core::{Fault, Incarnation, NodeId, Offset, TopicId};
use std::collections::BTreeMap;
use std::ops::Range;

/// A move sends messages in parts. The topics are stopped for the final copy once a part is no
/// larger than this many bytes. This is also the size of the first part; the size then doubles, so
/// that a slow or lossy link still makes progress.
pub(super) const FINAL_PART_BYTES: usize = 256 << 10;
const PART_BYTES_MAX: usize = 4 << 20;
/// Maximum number of message transfers while the moving topics are still served. If producers
/// outpace the copy for that long, the topics are stopped until it is complete.
const PARTS_MAX: usize = 10_000;

/// What the broker must do next for the placement groups that are still
/// [moving](OutgoingMove::moving).
#[derive(Debug, Clone)]
pub enum Effect {
    /// Announce the move attempt to the target broker, which responds with the offsets that it
    /// needs next.
    Begin,
    /// Send the target broker about `bytes` of messages in total. `from` lists the topics to choose
    /// from, each with its next offset.
    SendMessages { from: Vec<(MovingTopic, Offset)>, bytes: usize },
    /// Stop serving the topics until [`Effect::Finish`], and wait for their last writes. If
    /// `waits_for_all` is false, report unusually slow placement groups instead of waiting for
    /// them.
    StopTopics { waits_for_all: bool },
    /// Send the subscriptions' progress and the producers' sequence numbers, as the last part.
    /// Wait first while [`OutgoingMove::needs_upload`] holds and the log is not uploaded.
    SendState,
    /// Commit the release, the catalog change that gives the topics to the target. If `retried`
    /// holds the last error, wait [`RETRY_BACKOFF_MIN`](super::RETRY_BACKOFF_MIN) or for a catalog
    /// change first.
    Release { release: ReleaseTopics, retried: Option<Fault> },
    /// Commit this change, which cancels the moves.
    Cancel(Box<Change>),
    /// End the attempt. A group without a failure has moved, or its move was superseded.
    Finish,
}

/// A topic with the offset at which its copy continues, or with the reason why it cannot.
pub type TopicResult = (TopicId, Result<Offset, Fault>);

/// The result of an [`Effect`].
#[derive(Debug, Clone)]
pub enum Event {
    Begun(Vec<TopicResult>),
    MessagesSent {
        results: Vec<TopicResult>,
        bytes: usize,
    },
    /// The topics of all placement groups have stopped serving, except for the groups in `slow`.
    TopicsStopped {
        slow: Vec<TopicId>,
    },
    StateSent(Vec<TopicResult>),
    Released(Result<(), Fault>),
    Cancelled,
    /// The last requested action has failed for all placement groups.
    Failed(Fault),
}

/// One attempt to move placement groups to another broker. A group that fails is left out of the
/// remaining steps, with all its topics.
#[derive(Debug)]
pub struct OutgoingMove {
    pub to: NodeId,
    /// Identifies this attempt to the target: the sender's incarnation, then a counter.
    pub attempt: u64,
    pub(super) groups: Vec<MovingGroup>,
    pub(super) kind: JobKind,
    /// The index in `groups` of each topic.
    group_of: BTreeMap<TopicId, usize>,
    incarnation: Incarnation,
    part_bytes: usize,
    parts: usize,
    /// The size in bytes of the smallest transfer so far that left no messages to copy.
    smallest_catch_up: usize,
    is_stopped: bool,
}

impl OutgoingMove {
    /// Creates an attempt to move one or more placement `groups` to the same broker.
    pub(super) fn new(
        groups: Vec<MovingGroup>,
        kind: JobKind,
        incarnation: Incarnation,
        attempt: u64,
    ) -> OutgoingMove {
        let mut group_of = BTreeMap::new();
        for (index, group) in groups.iter().enumerate() {
            group_of.extend(group.members.iter().map(|member| (member.id, index)));
        }
        OutgoingMove {
            to: groups[0].to,
            attempt,
            groups,
            kind,
            group_of,
            incarnation,
            part_bytes: FINAL_PART_BYTES,
            parts: 0,
            smallest_catch_up: usize::MAX,
            is_stopped: false,
        }
    }

    /// Returns the placement groups whose move has not failed in this attempt.
    pub fn moving(&self) -> impl Iterator<Item = &MovingGroup> {
        self.groups.iter().filter(|group| group.failure.is_none())
    }

    /// Returns the topics that have a log, from the placement groups that have not failed.
    pub fn logs(&self) -> impl Iterator<Item = &MovingTopic> {
        self.moving().flat_map(MovingGroup::logs)
    }

    /// Returns the groups that have failed and will be tried again, with the causes.
    pub fn failures<'a>(&'a self, view: &'a Catalog) -> impl Iterator<Item = (TopicId, &'a Fault)> {
        self.groups.iter().filter_map(|group| {
            let fault = group.failure.as_ref()?;
            group.is_pending(view).then_some((group.id(), fault))
        })
    }

    /// Returns whether this broker's log must be uploaded before the topics' state is sent to the
    /// target, because that state refers to records which stay on this broker.
    pub fn needs_upload(&self, uploads: UploadPhase, view: &Catalog) -> bool {
        self.moving().any(|group| group.needs_upload(uploads, view))
    }

    /// Returns the first effect. `is_log_current` is false while remote storage may have a newer
    /// copy of this broker's log, which a move would discard.
    pub fn start(&mut self, is_log_current: bool, uploads: UploadPhase, view: &Catalog) -> Effect {
        self.leave_out_superseded(view);
        // Declaring a broker dead cancels only the moves that were scheduled by then.
        if view.broker(self.to).is_none_or(|target| target.unreachable_since.is_some()) {
            return self.cancel();
        }
        self.leave_out(
            |group| !is_log_current && group.has_remote_member(view),
            "this broker has not been able to confirm that its disk is as recent as its log in \
             remote storage",
        );
        // While uploads are unhealthy, skip the placement groups that need an upload before they
        // can move. They would delay the batch, which may contain the very topics that they wait
        // for.
        let is_blocked = self.shares_batch() && !uploads.is_healthy();
        self.leave_out(
            |group| is_blocked && group.needs_upload(uploads, view),
            "its dead letters are not uploaded yet; see danube ctl cluster storage status",
        );
        if self.logs().next().is_some() { Effect::Begin } else { self.stop_topics(view) }
    }

    /// Advances the move with the result of its last action, and returns the next action. `bounds`
    /// returns the offset range of a topic's log.
    pub fn on(
        &mut self,
        event: Event,
        bounds: impl Fn(TopicId) -> Range<Offset>,
        view: &Catalog,
    ) -> Effect {
        match event {
            Event::Begun(results) => {
                self.record(results);
                self.leave_out_unadopted();
                for group in self.groups.iter_mut().filter(|group| group.failure.is_none()) {
                    group.note_resumption();
                }
                self.send_messages(bounds).unwrap_or_else(|| self.stop_topics(view))
            }
            Event::MessagesSent { results, bytes } => {
                self.record(results);
                self.parts += 1;
                self.part_bytes = PART_BYTES_MAX.min(2 * self.part_bytes);
                if self.is_stopped {
                    return self.send_rest(bounds, view);
                }
                let continues = !self.has_caught_up(bytes) && self.parts < PARTS_MAX;
                let more = self.send_messages(bounds).filter(|_| continues);
                more.unwrap_or_else(|| self.stop_topics(view))
            }
            Event::TopicsStopped { slow } => {
                self.is_stopped = true;
                self.part_bytes = PART_BYTES_MAX;
                for index in slow.iter().filter_map(|id| self.group_of.get(id)) {
                    let group = &mut self.groups[*index];
                    group.is_slow = true;
                    group.failure = Some(Fault::retry("its last writes are not confirmed yet"));
                }
                self.send_rest(bounds, view)
            }
            Event::StateSent(results) => {
                self.record(results);
                self.release(None, view)
            }
            Event::Released(result) => {
                let skipped = || Fault::retry("the catalog has not applied the release");
                self.release(Some(result.err().unwrap_or_else(skipped)), view)
            }
            Event::Cancelled => Effect::Finish,
            Event::Failed(fault) => {
                self.fail(&fault);
                Effect::Finish
            }
        }
    }

    /// Marks all placement groups as failed, so that they wait for another attempt.
    pub fn fail(&mut self, fault: &Fault) {
        for group in &mut self.groups {
            group.failure.get_or_insert_with(|| fault.clone());
        }
    }

    fn shares_batch(&self) -> bool {
        matches!(self.kind, JobKind::Batch { .. })
    }

    fn leave_out(&mut self, is_affected: impl Fn(&MovingGroup) -> bool, cause: &str) {
        for group in self.groups.iter_mut().filter(|group| is_affected(group)) {
            group.failure.get_or_insert_with(|| Fault::retry(cause));
        }
    }

    fn leave_out_superseded(&mut self, view: &Catalog) {
        self.leave_out(|group| !group.is_pending(view), "the move was cancelled or changed");
    }

    /// Drops from this attempt each large placement group whose sealed segments the target broker
    /// lacks. The next attempt transfers them again as whole segments, instead of copying their
    /// messages.
    fn leave_out_unadopted(&mut self) {
        for group in self.groups.iter_mut().filter(|group| group.failure.is_none()) {
            if group.is_adopted
                && group.size.adoptable > FINAL_PART_BYTES as u64
                && group.logs().all(|member| member.next == Offset(0))
            {
                group.is_adopted = false;
                group.failure = Some(Fault::retry("the target lacks its sealed segments"));
            }
        }
    }

    fn record(&mut self, results: Vec<TopicResult>) {
        for (id, result) in results {
            let Some(index) = self.group_of.get(&id) else { continue };
            let group = &mut self.groups[*index];
            match (result, group.members.iter_mut().find(|member| member.id == id)) {
                (Ok(next), Some(member)) => member.next = next,
                (Ok(_), None) => {}
                (Err(fault), _) => _ = group.failure.get_or_insert(fault),
            }
        }
    }

    /// Returns whether the copy has caught up after a transfer of `bytes`: further transfers would
    /// not shorten the final one, during which the topics are stopped.
    fn has_caught_up(&mut self, bytes: usize) -> bool {
        if self.logs().any(|member| member.next < member.end_at_read) {
            return false;
        }
        let has_shrunk = bytes < self.smallest_catch_up;
        self.smallest_catch_up = self.smallest_catch_up.min(bytes);
        bytes <= FINAL_PART_BYTES || !has_shrunk
    }

    fn send_messages(&mut self, bounds: impl Fn(TopicId) -> Range<Offset>) -> Option<Effect> {
        let mut from = Vec::new();
        let moving = self.groups.iter_mut().filter(|group| group.failure.is_none());
        for member in moving.flat_map(|group| &mut group.members).filter(|member| member.has_log) {
            let log = bounds(member.id);
            member.next = member.next.max(log.start);
            member.end_at_read = log.end;
            if member.next < log.end {
                from.push((*member, member.next));
            }
        }
        (!from.is_empty()).then_some(Effect::SendMessages { from, bytes: self.part_bytes })
    }

    fn stop_topics(&mut self, view: &Catalog) -> Effect {
        self.leave_out_superseded(view);
        if self.moving().next().is_none() {
            return Effect::Finish;
        }
        Effect::StopTopics { waits_for_all: !self.shares_batch() }
    }

    fn send_rest(&mut self, bounds: impl Fn(TopicId) -> Range<Offset>, view: &Catalog) -> Effect {
        if self.logs().next().is_none() {
            return self.release(None, view);
        }
        self.send_messages(bounds).unwrap_or(Effect::SendState)
    }

    fn cancel(&self) -> Effect {
        let moves: Vec<_> = self.moving().map(MovingGroup::cancellation).collect();
        let change = match moves[..] {
            [] => return Effect::Finish,
            [only] => Change::from(only),
            _ => Change::from(AssignTopics { moves }),
        };
        Effect::Cancel(Box::new(change))
    }

    /// Returns the effect that transfers ownership of the placement groups, except for those whose
    /// move `view` shows as complete or superseded.
    fn release(&self, retried: Option<Fault>, view: &Catalog) -> Effect {
        let pending: Vec<_> = self.moving().filter(|group| group.is_pending(view)).collect();
        if pending.is_empty() {
            return Effect::Finish;
        }
        let OutgoingMove { to, incarnation, .. } = *self;
        let released = |member: &MovingTopic| ReleasedTopic {
            topic: member.id,
            epoch: member.epoch,
            assigned_at: member.assigned_at,
        };
        let groups = pending.iter().map(|group| group.members.iter().map(released).collect());
        let release = ReleaseTopics { to, incarnation, groups: groups.collect() };
        Effect::Release { release, retried }
    }
}
