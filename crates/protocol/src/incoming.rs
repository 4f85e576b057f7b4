//! The receiving side of topic moves and failovers: the partial copies of topics that a broker does
//! not own yet.
//!
//! Invariant: only the newest attempt writes to a copy, and a copy is discarded only if the catalog
//! no longer sends its topic to this broker.

use danube_catalog::{Catalog, Topic};
use danube_core::{Epoch, Fault, NodeId, TopicId};
use std::collections::BTreeMap;

/// Identifies one attempt to move a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    pub topic: TopicId,
    /// The epoch that the topic will have at this broker.
    pub epoch: Epoch,
    /// See [`OutgoingMove::attempt`](crate::outgoing::OutgoingMove::attempt). 0 for a failover.
    pub number: u64,
}

/// Permission to write one part. [`IncomingTopics::end_write`] must follow.
#[derive(Debug)]
pub struct Write<L> {
    pub log: L,
    /// Whether the part must be in remote storage before it is confirmed. The sender is about to
    /// delete its copy, and this machine may be lost right afterwards.
    pub waits_for_upload: bool,
}

#[derive(Debug)]
struct PartialCopy<L> {
    log: L,
    attempt: Attempt,
    is_writing: bool,
    /// Whether the copy holds only complete message parts, so that a later attempt can resume it.
    is_resumable: bool,
}

/// The topics that a broker is receiving. `L` is a handle to a topic's local log.
#[derive(Debug)]
pub struct IncomingTopics<L> {
    node: NodeId,
    copies: BTreeMap<TopicId, PartialCopy<L>>,
}

impl<L: Clone> IncomingTopics<L> {
    pub fn new(node: NodeId) -> IncomingTopics<L> {
        IncomingTopics { node, copies: BTreeMap::new() }
    }

    /// Begins receiving a move, and returns its log. `view` must be up to date, because the sender
    /// may have been paused and lost the topic. `empty_log` discards the topic's log and returns a
    /// new one.
    ///
    /// An earlier attempt is resumed only if it came from the same incarnation of the sender; a
    /// restarted sender may have lost the end of its log.
    ///
    /// # Errors
    /// `Retry` if the catalog does not schedule this move, or a later attempt is under way.
    pub fn begin_move(
        &mut self,
        attempt: Attempt,
        view: &Catalog,
        empty_log: impl FnOnce(Epoch) -> L,
    ) -> Result<L, Fault> {
        let id = attempt.topic;
        let node = self.node;
        self.check_expected(id, view, |topic| {
            topic.moving_to == Some(node) && next_epoch(topic) == attempt.epoch
        })?;
        if let Some(earlier) = self.copies.get_mut(&id)
            && earlier.attempt.epoch == attempt.epoch
        {
            if earlier.is_writing || attempt.number <= earlier.attempt.number {
                return Err(Fault::retry(format!(
                    "another attempt to send topic number {id} is under way"
                )));
            }
            if earlier.is_resumable && earlier.attempt.number >> 32 == attempt.number >> 32 {
                earlier.attempt = attempt;
                return Ok(earlier.log.clone());
            }
        }
        Ok(self.insert(attempt, empty_log))
    }

    /// Begins the failover that the catalog entry `planned` records, and returns an empty log.
    ///
    /// # Errors
    /// `Retry` if that failover is no longer pending.
    pub fn begin_failover(
        &mut self,
        planned: &Topic,
        view: &Catalog,
        empty_log: impl FnOnce(Epoch) -> L,
    ) -> Result<L, Fault> {
        self.check_expected(planned.id, view, |topic| {
            (topic.epoch, topic.failover) == (planned.epoch, planned.failover)
        })?;
        let attempt = Attempt { topic: planned.id, epoch: next_epoch(planned), number: 0 };
        Ok(self.insert(attempt, empty_log))
    }

    /// Admits one part of a move.
    ///
    /// # Errors
    /// `Retry` unless `attempt` is the current one and idle. Parts are also rejected once the move
    /// is no longer scheduled, because a failover fills the same log from remote storage.
    pub fn begin_write(&mut self, attempt: Attempt, view: &Catalog) -> Result<Write<L>, Fault> {
        let topic = view.topic_by_id(attempt.topic).map(|(_, topic)| topic);
        let topic = topic.filter(|topic| topic.moving_to == Some(self.node));
        let (Some(topic), Some(copy)) =
            (topic, self.current(attempt).filter(|copy| !copy.is_writing))
        else {
            return Err(Fault::retry(
                "the target broker restarted or the move was cancelled; restart the transfer",
            ));
        };
        copy.is_writing = true;
        let waits_for_upload = topic.persistence().needs_object_store();
        Ok(Write { log: copy.log.clone(), waits_for_upload })
    }

    /// Records the end of a write. `is_resumable` is false if it failed or was the last part.
    pub fn end_write(&mut self, attempt: Attempt, is_resumable: bool) {
        if let Some(copy) = self.current(attempt) {
            copy.is_writing = false;
            copy.is_resumable = copy.is_resumable && is_resumable;
        }
    }

    /// Forgets the copy of a topic that this broker now owns, or that was deleted.
    pub fn finish(&mut self, id: TopicId) {
        self.copies.remove(&id);
    }

    /// Returns whether the topic's local log is to be deleted: another broker owns the topic, it is
    /// not coming here, and it has no unreplicated suffix to recover.
    pub fn discard_if_foreign(&mut self, id: TopicId, view: &Catalog) -> bool {
        let is_foreign = view.topic_by_id(id).is_some_and(|(_, topic)| {
            let successor = topic.failover.map(|failover| failover.successor);
            ![Some(topic.owner), topic.moving_to, successor].contains(&Some(self.node))
        });
        let discards = is_foreign && view.unreplicated_suffix(self.node, id).is_none();
        if discards {
            self.finish(id);
        }
        discards
    }

    fn current(&mut self, attempt: Attempt) -> Option<&mut PartialCopy<L>> {
        self.copies.get_mut(&attempt.topic).filter(|copy| copy.attempt == attempt)
    }

    fn check_expected(
        &self,
        id: TopicId,
        view: &Catalog,
        is_expected: impl Fn(&Topic) -> bool,
    ) -> Result<(), Fault> {
        match view.topic_by_id(id).filter(|(_, topic)| is_expected(topic)) {
            None => {
                Err(Fault::retry(format!("topic number {id} is not being moved to this broker")))
            }
            Some((name, _)) if view.unreplicated_suffix(self.node, id).is_some() => {
                Err(Fault::retry(format!(
                    "the target broker is still recovering messages of `{name}` from its disk"
                )))
            }
            Some(_) => Ok(()),
        }
    }

    fn insert(&mut self, attempt: Attempt, empty_log: impl FnOnce(Epoch) -> L) -> L {
        let log = empty_log(attempt.epoch);
        let copy = PartialCopy { log: log.clone(), attempt, is_writing: false, is_resumable: true };
        self.copies.insert(attempt.topic, copy);
        log
    }
}

fn next_epoch(topic: &Topic) -> Epoch {
    Epoch(topic.epoch.0.saturating_add(1))
}
