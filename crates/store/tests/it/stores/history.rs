//! Runs one history: draws its operations from the seed, restarts the stores that crash, and
//! compares the topics with their models.

use super::model::{self, ALL, SUBSCRIPTIONS, Topic};
use super::node::{Checked, Node, call};
use super::transfers::Move;
use crate::sim::faults::{Crash, Plan};
use crate::sim::random::Random;
use danube_core::{Offset, Retention, TopicId};
use danube_store::{ReadLimit, TopicLog};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub const NODES: usize = 3;
/// Few topics exist at once, so that each often meets its own earlier copies.
pub const TOPICS_MAX: usize = 3;

type Operation = fn(&mut History, TopicId) -> Checked;

/// The operations with their weights. Each history scales the weights and leaves some out.
const OPERATIONS: &[(u64, Operation)] = &[
    (8, History::append),
    (5, History::settle),
    (1, History::purge),
    (1, |history, _| history.create()),
    (3, History::branch),
    (1, History::delete),
    (4, History::export_part),
    (5, History::finish_move),
    (3, History::adopt_from_owner),
    (2, History::move_together),
    (3, History::fail_over),
    (2, History::leave_and_return),
    (1, History::abandon),
    (2, History::discard),
    (6, History::maintain),
    (2, History::checkpoint),
    (2, History::restart_any),
    (1, History::schedule_crash),
    (2, History::race_with_maintenance),
    (1, History::race_with_import),
    (1, History::discard_while_writes_fail),
];

#[derive(Debug, PartialEq)]
pub struct Event {
    pub kind: &'static str,
    pub detail: String,
}

#[derive(Debug, PartialEq)]
pub struct Outcome {
    pub violation: Option<String>,
    pub events: Vec<Event>,
    /// For each disk, a hash of all its operations.
    digests: Vec<u64>,
}

pub struct History {
    pub random: Random,
    pub nodes: Vec<Node>,
    pub topics: BTreeMap<TopicId, Topic>,
    pub moves: BTreeMap<TopicId, Move>,
    pub topics_created: u32,
    pub messages_created: u64,
    events: Vec<Event>,
}

pub fn run(seed: u64) -> Outcome {
    let mut random = Random::new(seed, 0);
    let mut history = History {
        nodes: (0..NODES).map(|_| Node::new(&mut random)).collect(),
        random,
        topics: BTreeMap::new(),
        moves: BTreeMap::new(),
        topics_created: 0,
        messages_created: 0,
        events: Vec::new(),
    };
    let violation = match catch_unwind(AssertUnwindSafe(|| history.play())) {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) => Some("a thread panicked".to_owned()),
    };
    let digests = history.nodes.iter().map(|node| node.disk.trace().digest).collect();
    Outcome { violation, events: history.events, digests }
}

impl History {
    fn play(&mut self) -> Checked {
        let mut operations: Vec<Operation> = vec![History::append; 6];
        for (weight, operation) in OPERATIONS {
            let count = weight * self.random.pick(&[0, 1, 1, 3]);
            operations.extend((0..count).map(|_| *operation));
        }
        for _ in 0..self.random.within(10, 60) {
            if self.topics.is_empty() {
                self.create()?;
            }
            let ids: Vec<TopicId> = self.topics.keys().copied().collect();
            let id = self.random.pick(&ids);
            let result = self.random.pick(&operations)(self, id);
            if !self.restart_crashed()? {
                result?;
            }
            // Reads change the caches of the store, so some steps go without.
            for id in ids {
                if self.topics.contains_key(&id) && self.random.chance(30) {
                    self.check(id).map_err(|error| format!("topic {id}: {error}"))?;
                }
            }
        }
        self.finish()
    }

    pub fn note(&mut self, kind: &'static str, detail: String) {
        self.events.push(Event { kind, detail });
    }

    /// Returns the topic's log at its owner.
    pub fn log(&self, id: TopicId) -> TopicLog {
        let topic = &self.topics[&id];
        self.nodes[topic.owner].store.topic(id, topic.epoch)
    }

    pub fn topic_mut(&mut self, id: TopicId) -> &mut Topic {
        self.topics.get_mut(&id).expect("the topic exists")
    }

    pub fn owned_by(&self, node: usize) -> Vec<TopicId> {
        self.topics.iter().filter(|(_, topic)| topic.owner == node).map(|(id, _)| *id).collect()
    }

    /// Gives the owner's log the topic's settings.
    pub fn load(&self, id: TopicId) {
        let log = self.log(id);
        let drop_finished = self.topics[&id].drops_finished;
        log.set_retention(Retention { drop_finished, ..Retention::FOREVER });
        log.set_subscriptions(SUBSCRIPTIONS.map(|subscription| (subscription, Offset(0))));
    }

    /// Draws the offset of one of the topic's messages, or its end.
    pub fn draw_offset(&mut self, id: TopicId) -> u64 {
        let content = &self.topics[&id].content;
        let index = self.random.within(0, content.messages.len() as u64) as usize;
        content.messages.keys().nth(index).copied().unwrap_or(content.end)
    }

    /// Draws a node, most often the topic's owner.
    pub fn draw_node(&mut self, id: TopicId) -> usize {
        (self.topics[&id].owner + self.random.pick(&[0, 0, 0, 1, 2])) % NODES
    }

    pub fn check(&mut self, id: TopicId) -> Checked {
        let log = self.log(id);
        // One consumer stops anywhere, and another then finds its cached reader.
        let limit = ReadLimit { records_max: 20, bytes_max: self.random.within(1, 400) as usize };
        let shared_end = self.topics[&id].shared_end;
        let first = if self.random.chance(50) { shared_end } else { self.draw_offset(id) };
        call(|done| log.read(Offset(first), limit, done))?;
        let from = if self.random.chance(70) { first } else { self.draw_offset(id) };
        let topic = &self.topics[&id];
        let limit = self.random.pick(&[ALL, ALL, limit]);
        topic.content.check_messages(&model::read(&log, from, limit)?, from)?;
        let found = model::read(&log, 0, ALL)?;
        topic.content.check(&log, &found)?;
        if !topic.drops_finished && log.count() != found.len() as u64 {
            return Err(format!("it counts {} of {} messages", log.count(), found.len()).into());
        }
        Ok(())
    }

    pub fn maintain(&mut self, id: TopicId) -> Checked {
        let node = self.draw_node(id);
        self.note("maintain", format!("node {node}"));
        let store = &self.nodes[node].store;
        if self.random.chance(30) {
            store.rotate();
            store.wait_idle();
        }
        let before = store.stats().files_compacted;
        store.run_maintenance()?;
        if store.stats().files_compacted > before {
            self.note("compacted", format!("node {node}"));
        }
        if self.nodes[node].disk.has_progress_file() {
            self.note("progress file", format!("node {node}"));
        }
        Ok(())
    }

    /// Writes a checkpoint without sealing the journal, as an upload does.
    pub fn checkpoint(&mut self, id: TopicId) -> Checked {
        let node = self.draw_node(id);
        self.note("checkpoint", format!("node {node}"));
        self.nodes[node].store.snapshotter().take()?;
        Ok(())
    }

    fn schedule_crash(&mut self, id: TopicId) -> Checked {
        let node = self.draw_node(id);
        let how = self.random.pick(&[Crash::Power, Crash::Power, Crash::Kill]);
        self.nodes[node].disk.schedule(Plan::draw(&mut self.random, 30, Some(how), false));
        Ok(())
    }

    /// Restarts the nodes whose scheduled crash has happened. Returns whether there were any.
    fn restart_crashed(&mut self) -> Checked<bool> {
        let mut has_crashed = false;
        for node in 0..NODES {
            self.nodes[node].store.wait_idle();
            if let Some(how) = self.nodes[node].disk.crashed() {
                has_crashed = true;
                self.note("crash within an operation", format!("node {node}"));
                self.restart(node, how)?;
            }
        }
        Ok(has_crashed)
    }

    pub fn restart_any(&mut self, id: TopicId) -> Checked {
        let node = self.draw_node(id);
        let how = self.random.pick(&[Crash::Power, Crash::Power, Crash::Kill, Crash::Close]);
        self.restart(node, how)
    }

    pub fn restart(&mut self, node: usize, how: Crash) -> Checked {
        let how = self.nodes[node].stop(how);
        self.note("restart", format!("node {node} after {how:?}"));
        self.moves.retain(|id, moving| moving.target != node && self.topics[id].owner != node);
        self.nodes[node].start()?;
        let store = &self.nodes[node].store;
        store.retain(&|id| self.topics.contains_key(&id));
        store.register_topics(self.owned_by(node));
        for id in self.owned_by(node) {
            self.check_recovered(id, how).map_err(|error| format!("topic {id}: {error}"))?;
            self.load(id);
        }
        Ok(())
    }

    /// Finds the recovered topic among the contents that a crash may leave, and continues from it.
    fn check_recovered(&mut self, id: TopicId, how: Crash) -> Checked {
        let log = self.log(id);
        let found = model::read(&log, 0, ALL)?;
        let may_lack_tail = self.nodes[self.topics[&id].owner].store.may_lack_tail();
        let topic = self.topic_mut(id);
        topic.may_skip |= may_lack_tail;
        let mut unsynced = std::mem::take(&mut topic.unsynced);
        unsynced.retain(|content| how == Crash::Power && content.check(&log, &found).is_ok());
        let in_doubt = topic.in_doubt.take();
        if let Some(written) = in_doubt.filter(|content| content.check(&log, &found).is_ok()) {
            topic.content = written;
        } else if let Err(error) = topic.content.check(&log, &found) {
            topic.content = unsynced.pop().ok_or(error)?;
            self.note("lose unsynced writes", format!("topic {id}"));
        }
        Ok(())
    }
}
