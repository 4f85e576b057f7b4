//! The steps that several moving topics share: the adoption of a live owner's segments, and an
//! import with one sync.

use super::history::History;
use super::node::{Checked, call};
use super::transfers::Move;
use crate::sim::faults::Crash;
use bytes::Bytes;
use danube_core::TopicId;
use danube_store::LogSnapshot;

impl History {
    /// Begins the moves of the topic, and of some others, with the segments in their owner's
    /// snapshot. The owner goes on serving them.
    pub fn adopt_from_owner(&mut self, id: TopicId) -> Checked {
        let owner = self.topics[&id].owner;
        let target = self.draw_target(id);
        let mut ids = self.owned_by(owner);
        ids.retain(|other| *other == id || self.random.chance(50));
        let snapshot = self.offer(owner, &ids)?;
        self.keep_serving(&ids)?;

        let copies = ids.iter().map(|id| self.resume_move(*id, target).copy);
        let empty: Vec<_> = copies.filter(|copy| !copy.is_recorded()).collect();
        // A copy whose adoption has failed is not resumed.
        self.moves.retain(|id, _| empty.iter().all(|copy| copy.id() != *id));
        self.nodes[target].adopt_offered(&snapshot, &empty)?;
        drop(snapshot);
        for copy in empty {
            let next = copy.end();
            let is_adopted = copy.is_recorded();
            if is_adopted {
                self.note("adopt in a move", format!("topic {} below {next}", copy.id()));
            }
            self.moves.insert(copy.id(), Move { target, copy, next, is_adopted });
        }

        self.keep_serving(&ids)?;
        if self.random.chance(60) { self.finish_move(id) } else { Ok(()) }
    }

    /// Takes a snapshot of the owner's log, often after sealing all its messages.
    fn offer(&mut self, owner: usize, ids: &[TopicId]) -> Checked<LogSnapshot> {
        let seals = self.random.chance(60);
        self.note("offer", format!("{ids:?} from node {owner}, seals: {seals}"));
        let store = &self.nodes[owner].store;
        if seals {
            // Otherwise the rotation races with the sync of earlier writes.
            store.sync()?;
            store.rotate_and_wait()?;
            store.seal()?;
            for log in ids.iter().map(|id| self.log(*id)) {
                if log.unsealed_bytes(log.bounds().start) > 0 {
                    return Err(format!("topic {} is not sealed to its end", log.id()).into());
                }
            }
        }
        Ok(store.snapshotter().take()?)
    }

    fn keep_serving(&mut self, ids: &[TopicId]) -> Checked {
        let operations = [History::append, History::settle, History::purge, History::maintain];
        for _ in 0..self.random.below(4) {
            let id = self.random.pick(ids);
            self.random.pick(&operations)(self, id)?;
        }
        Ok(())
    }

    /// Returns the topic's move to `target`, and begins it if necessary.
    fn resume_move(&mut self, id: TopicId, target: usize) -> Move {
        if self.moves.get(&id).is_none_or(|moving| moving.target != target) {
            self.begin_move(id, target);
        }
        self.moves[&id].clone()
    }

    /// Moves all topics to one node with a single import. The part of topic `id` may be bad, which
    /// must fail that topic and no other.
    pub fn move_together(&mut self, id: TopicId) -> Checked {
        let target = self.draw_target(id);
        let mut ids: Vec<TopicId> = self.topics.keys().copied().collect();
        ids.retain(|id| self.topics[id].owner != target);
        let bad = (ids.len() > 1 && self.random.chance(60)).then_some(id);
        self.note("move together", format!("{ids:?} to node {target}"));
        let mut moves = Vec::new();
        let mut parts = Vec::new();
        for id in ids {
            let moving = self.resume_move(id, target);
            self.moves.remove(&id);
            parts.push((moving.copy.clone(), self.last_part(&moving, bad == Some(id))?));
            moves.push(moving);
        }
        let results = self.nodes[target].store.import_all(&parts);
        assert_eq!(results.len(), moves.len());
        for (moving, result) in moves.iter().zip(results) {
            if bad != Some(moving.copy.id()) {
                result?;
                self.complete_move(moving)?;
            } else if let Err(error) = result {
                self.note("refuse one of a batch", format!("topic {id}: {error}"));
            } else {
                return Err(format!("a bad part of topic {id} was imported").into());
            }
        }
        if self.random.chance(30) { self.restart(target, Crash::Power) } else { Ok(()) }
    }

    /// Returns the messages that a copy lacks, and the state. A bad part overlaps itself, is
    /// damaged, or is for a copy that has been discarded.
    fn last_part(&mut self, moving: &Move, is_bad: bool) -> Checked<Bytes> {
        let id = moving.copy.id();
        let log = self.log(id);
        let mut messages = Vec::new();
        let mut next = moving.next.max(log.bounds().start);
        while next < log.end() {
            let part = call(|done| log.export_messages(next, 1500, done))?;
            messages.extend(part.frames);
            next = part.next;
        }
        let mut state = log.export_state(self.topics[&id].sync);
        if is_bad {
            match self.random.below(3) {
                0 if !messages.is_empty() => messages.extend_from_within(..),
                1 => *state.last_mut().expect("a state has a frame") ^= 1,
                _ => self.discard_at(id, moving.target),
            }
        }
        Ok([messages, state].concat().into())
    }
}
