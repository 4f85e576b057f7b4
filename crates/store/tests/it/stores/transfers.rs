//! Moves and failovers, with the calls that `crates/cluster` makes.

use super::history::{History, NODES};
use super::model::{self, ALL, SUBSCRIPTIONS};
use super::node::{Checked, Node, call};
use crate::sim::faults::Plan;
use danube_core::{Offset, TopicId, WalSyncMode};
use danube_store::TopicLog;

/// The offsets that a failover skips.
const FAILOVER_GAP: u64 = 1 << 32;

/// A move that is under way.
#[derive(Clone)]
pub struct Move {
    pub target: usize,
    pub copy: TopicLog,
    /// The offset at which the export continues.
    pub next: Offset,
    pub is_adopted: bool,
}

impl History {
    /// Draws a node other than the topic's owner.
    pub fn draw_target(&mut self, id: TopicId) -> usize {
        (self.topics[&id].owner + self.random.pick(&[1, 2])) % NODES
    }

    /// Discards what `target` has of the topic, and returns an empty log in its place.
    pub fn empty_log(&mut self, id: TopicId, target: usize) -> TopicLog {
        self.moves.remove(&id);
        let store = &self.nodes[target].store;
        store.delete_topic(id);
        store.wait_idle();
        store.topic(id, self.topics[&id].next_epoch())
    }

    pub fn begin_move(&mut self, id: TopicId, target: usize) {
        self.note("begin a move", format!("topic {id} to node {target}"));
        let copy = self.empty_log(id, target);
        self.moves.insert(id, Move { target, copy, next: Offset(0), is_adopted: false });
    }

    pub fn export_part(&mut self, id: TopicId) -> Checked {
        let bytes = self.random.pick(&[1, 1, 300]);
        self.export(id, bytes)
    }

    /// Copies about `bytes` of the topic. Begins a move if none is under way.
    fn export(&mut self, id: TopicId, bytes: usize) -> Checked {
        if !self.moves.contains_key(&id) {
            let target = self.draw_target(id);
            self.begin_move(id, target);
        }
        let log = self.log(id);
        let moving = self.moves[&id].clone();
        let from = moving.next.max(log.bounds().start);
        let part = call(|done| log.export_messages(from, bytes, done))?;
        self.note("export a part", format!("topic {id}, {from} to {}", part.next));
        moving.copy.import_frames(&part.frames.into())?;
        self.moves.insert(id, Move { next: part.next, ..moving });
        Ok(())
    }

    pub fn finish_move(&mut self, id: TopicId) -> Checked {
        let log = self.log(id);
        while self.moves.get(&id).is_none_or(|moving| moving.next < log.end()) {
            self.export(id, 1500)?;
        }
        let moving = self.moves.remove(&id).expect("a move is under way");
        let Move { target, copy, .. } = &moving;
        self.note("move", format!("topic {id} to node {target}"));
        copy.import_frames(&log.export_state(self.topics[&id].sync).into())?;
        if self.random.chance(10) {
            self.note("abandon", format!("topic {id} after its state"));
        } else {
            self.complete_move(&moving)?;
        }
        Ok(())
    }

    /// Gives a topic to the node that has imported all of it.
    pub fn complete_move(&mut self, moving: &Move) -> Checked {
        let id = moving.copy.id();
        if !moving.is_adopted {
            self.topic_mut(id).shared_end = 0;
        }
        self.change_owner(id, moving.target)
    }

    /// Cancels the topic's move. Its partial copy stays until it is discarded.
    pub fn abandon(&mut self, id: TopicId) -> Checked {
        if self.moves.remove(&id).is_some() {
            self.note("abandon", format!("topic {id}"));
        }
        Ok(())
    }

    pub fn discard(&mut self, id: TopicId) -> Checked {
        let node = self.draw_target(id);
        self.discard_at(id, node);
        Ok(())
    }

    /// Deletes the copy that a node other than the owner may have.
    pub fn discard_at(&mut self, id: TopicId, node: usize) {
        self.note("discard", format!("topic {id} on node {node}"));
        self.moves.retain(|moved, moving| *moved != id || moving.target != node);
        self.nodes[node].store.delete_topic(id);
        self.nodes[node].store.wait_idle();
    }

    pub fn change_owner(&mut self, id: TopicId, target: usize) -> Checked {
        let topic = self.topic_mut(id);
        let former = std::mem::replace(&mut topic.owner, target);
        topic.epoch = topic.next_epoch();
        topic.unsynced.clear();
        topic.former_owners.insert(former);
        if topic.former_owners.contains(&target) {
            self.note("return", format!("topic {id} to node {target}"));
        }
        let found = model::read(&self.log(id), 0, ALL)?;
        let content = &mut self.topic_mut(id).content;
        content.check_messages(&found, 0)?;
        // What this copy lacks must not come back from an earlier one.
        content.messages = found;
        self.load(id);
        if self.random.chance(50) {
            self.discard_at(id, former);
        }
        Ok(())
    }

    /// Sends the topic away and back, so that one journal file is likely to have both copies, among
    /// the frames of its branches.
    pub fn leave_and_return(&mut self, id: TopicId) -> Checked {
        let home = self.topics[&id].owner;
        self.append(id)?;
        self.branch(id)?;
        self.finish_move(id)?;
        self.owned_by(home).into_iter().try_for_each(|other| self.append(other))?;
        if self.topics[&id].owner == home {
            return Ok(());
        }
        self.send_back(id, home)
    }

    /// Transfers the topic to a node that has had a copy, often with fewer messages than that.
    pub fn send_back(&mut self, id: TopicId, node: usize) -> Checked {
        match self.random.below(3) {
            0 => self.purge(id)?,
            1 => self.settle(id)?,
            _ => {}
        }
        if self.random.chance(50) {
            self.fail_over_to(id, node)?;
        } else {
            self.begin_move(id, node);
            self.finish_move(id)?;
        }
        for owned in self.owned_by(node) {
            self.append(owned)?;
            self.check(owned)?;
        }
        if self.random.chance(50) {
            self.checkpoint(id)?;
        }
        if self.random.chance(50) { self.restart_any(id) } else { Ok(()) }
    }

    pub fn fail_over(&mut self, id: TopicId) -> Checked {
        let target = self.draw_target(id);
        self.fail_over_to(id, target)
    }

    /// Makes `target` take over the topic, and some others, from a copy of their owner's log.
    pub fn fail_over_to(&mut self, id: TopicId, target: usize) -> Checked {
        let owner = self.topics[&id].owner;
        let mut ids = self.owned_by(owner);
        ids.retain(|other| *other == id || self.random.chance(50));
        self.note("fail over", format!("{ids:?} from node {owner} to node {target}"));
        let restored = self.nodes[owner].restored()?;
        let mut logs = Vec::new();
        for id in ids {
            let from = restored.store.topic(id, self.topics[&id].epoch);
            logs.push((from, self.empty_log(id, target)));
        }
        if self.random.chance(60) {
            self.adopt(&restored, target, &logs)?;
        }
        for (from, to) in &logs {
            let id = from.id();
            if self.random.chance(10) {
                self.note("abandon", format!("the failover of topic {id}"));
                continue;
            }
            self.copy_rest(&restored, from, to)?;
            let former = self.log(id);
            self.topic_mut(id).may_skip = true;
            self.change_owner(id, target)?;
            if self.nodes[owner].store.has_topic(id) && self.random.chance(50) {
                self.note("append at the former owner", format!("topic {id}"));
                let payloads = vec![self.draw_payload()];
                call(|done| former.append(payloads, WalSyncMode::FsyncBatch, done))?;
            }
        }
        Ok(())
    }

    fn adopt(&mut self, restored: &Node, target: usize, logs: &[(TopicLog, TopicLog)]) -> Checked {
        if self.random.chance(50) {
            restored.store.seal()?;
        }
        self.nodes[target].adopt(restored, logs, Plan::default())?;
        for (_, log) in logs.iter().filter(|(_, log)| log.is_recorded()) {
            self.note("adopt", format!("topic {} below {}", log.id(), log.end()));
        }
        Ok(())
    }

    /// Copies the messages that are needed and were not adopted, and the state with their last
    /// part.
    pub fn copy_rest(&self, restored: &Node, from: &TopicLog, to: &TopicLog) -> Checked {
        let topic = &self.topics[&from.id()];
        let cursors = SUBSCRIPTIONS.map(|id| from.subscription(id, Offset(0)).cursor());
        let needed = cursors.into_iter().min().filter(|_| topic.drops_finished);
        let mut next = from.bounds().start.max(to.end()).max(needed.unwrap_or_default());
        let mut frames = Vec::new();
        while next < from.end() {
            to.import_frames(&frames.into())?;
            let part = call(|done| from.export_messages(next, 1500, done))?;
            frames = part.frames;
            next = part.next;
        }
        restored.store.set_min_offsets([(from.id(), from.next_offset().plus(FAILOVER_GAP))]);
        if from.has_large_progress() {
            to.import_frames(&frames.into())?;
            return Ok(to.import_state_of(from, WalSyncMode::FsyncBatch)?);
        }
        frames.extend(from.export_state(WalSyncMode::FsyncBatch));
        Ok(to.import_frames(&frames.into())?)
    }
}
