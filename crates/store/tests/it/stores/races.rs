//! Operations that overlap. The disk holds one of them at a known write, so that the order of
//! events follows from the seed.

use super::history::History;
use super::node::{Checked, call};
use super::writes::PAYLOAD_PREFIX;
use crate::sim::faults::{Fault, Plan};
use danube_core::TopicId;
use std::sync::Arc;
use std::thread;

/// The bytes with which the footer of a sealed or compacted file begins.
const FOOTER_MAGIC: &[u8] = b"DANUBEFT";

/// Returns a plan in which the writes among the next `operations` fail.
fn failing_writes(operations: u64) -> Plan {
    Plan { faults: vec![(0..operations, Fault::Write)], ..Plan::default() }
}

impl History {
    /// Runs `slow`, and `meanwhile` when that is about to write `mark` to the disk of `node`.
    fn overlap<T: Send + 'static>(
        &mut self,
        node: usize,
        mark: &[u8],
        slow: impl FnOnce() -> T + Send + 'static,
        meanwhile: impl FnOnce(&mut History) -> Checked,
    ) -> Checked<T> {
        let disk = self.nodes[node].disk.clone();
        disk.hold(mark);
        let gate = disk.clone();
        let slow = thread::spawn(move || {
            let result = slow();
            gate.miss();
            result
        });
        let is_held = disk.wait_for_held() && disk.crashed().is_none();
        let result = if is_held { meanwhile(self) } else { Ok(()) };
        disk.release();
        let outcome = slow.join().expect("the store does not panic");
        result.map(|()| outcome)
    }

    /// Changes or replaces a topic while a file is being sealed or compacted.
    pub fn race_with_maintenance(&mut self, id: TopicId) -> Checked {
        let node = if self.random.chance(50) { self.draw_node(id) } else { self.draw_target(id) };
        self.note("maintain", format!("node {node}"));
        let store = Arc::clone(&self.nodes[node].store);
        if self.random.chance(30) {
            // The first footer is then that of a compacted file.
            store.seal()?;
        }
        let meanwhile = |history: &mut History| {
            history.note("during maintenance", format!("node {node}"));
            let result = if history.topics[&id].owner == node {
                history.append(id).and_then(|()| history.settle(id))
            } else {
                history.begin_move(id, node);
                history.finish_move(id)
            };
            history.nodes[node].store.wait_idle();
            result
        };
        Ok(self.overlap(node, FOOTER_MAGIC, move || store.run_maintenance(), meanwhile)??)
    }

    /// Discards a copy while its first part is being written.
    pub fn race_with_import(&mut self, id: TopicId) -> Checked {
        let target = self.draw_target(id);
        self.begin_move(id, target);
        let copy = self.moves.remove(&id).expect("a move is under way").copy;
        let log = self.log(id);
        let part = call(|done| log.export_messages(log.bounds().start, 1500, done))?;
        let import = move || drop(copy.import_frames(&part.frames.into()));
        self.overlap(target, PAYLOAD_PREFIX.as_bytes(), import, |history| {
            history.note("during an import", format!("discard topic {id} on node {target}"));
            history.nodes[target].store.delete_topic(id);
            Ok(())
        })?;
        self.nodes[target].store.wait_idle();
        if self.random.chance(50) { self.send_back(id, target) } else { Ok(()) }
    }

    /// Discards a copy whose tombstone cannot be written. The topic may return at once.
    pub fn discard_while_writes_fail(&mut self, id: TopicId) -> Checked {
        let node = self.draw_target(id);
        self.note("while writes fail", format!("node {node}"));
        let disk = self.nodes[node].disk.clone();
        disk.schedule(failing_writes(1000));
        self.discard_at(id, node);
        disk.clear_faults();
        match self.random.below(3) {
            0 => self.send_back(id, node),
            1 => self.adopt_while_writes_fail(id, node),
            _ => Ok(()),
        }
    }

    fn adopt_while_writes_fail(&mut self, id: TopicId, node: usize) -> Checked {
        let restored = self.nodes[self.topics[&id].owner].restored()?;
        restored.store.seal()?;
        let from = restored.store.topic(id, self.topics[&id].epoch);
        let to = self.empty_log(id, node);
        let faults = failing_writes(self.random.within(1, 5));
        let adopted = self.nodes[node].adopt(&restored, &[(from.clone(), to.clone())], faults);
        self.nodes[node].store.wait_idle();
        self.nodes[node].disk.clear_faults();
        self.note("adopt while writes fail", format!("topic {id} on node {node}: {adopted:?}"));
        if adopted.is_err() {
            return Ok(());
        }
        self.copy_rest(&restored, &from, &to)?;
        self.topic_mut(id).may_skip = true;
        self.change_owner(id, node)?;
        self.restart_any(id)
    }
}
