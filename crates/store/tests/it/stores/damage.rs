//! The end of a history: each owner restarts, and some then suffer damage. Damage may change what a
//! topic contains, so it comes last and has checks of its own.

use super::history::{History, NODES};
use super::model::{self, ALL};
use super::node::{Checked, Node, call};
use crate::sim::faults::Crash;
use crate::sim::history::DIR;
use danube_core::WalSyncMode;
use danube_store::disk::Disk;
use danube_store::doctor;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE_HEADER_BYTES: u64 = 64;

impl Node {
    fn files(&self, prefix: &str) -> Vec<PathBuf> {
        let mut paths = self.disk.names();
        paths.retain(|path| path.to_string_lossy().starts_with(&format!("{DIR}/{prefix}")));
        paths
    }

    /// Removes the frames of the newest journal file, although the checkpoint reflects them.
    pub fn cut_journal(&mut self) -> Checked {
        self.store.snapshotter().take()?;
        self.stop(Crash::Close);
        let mut journal = self.files("journal-");
        journal.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        if let Some(newest) = journal.last() {
            let file = self.disk.open(newest)?;
            file.set_len(FILE_HEADER_BYTES)?;
            file.sync_data()?;
        }
        self.start()
    }

    /// Destroys both checkpoints, and returns the steps of the repair.
    pub fn repair_without_checkpoints(&mut self) -> Checked<Vec<String>> {
        self.stop(Crash::Close);
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        for path in [self.files("checkpoint.1"), self.files("checkpoint.2")].concat() {
            disk.open(&path)?.set_len(1)?;
        }
        let repair = doctor::repair(&disk, Path::new(DIR))?;
        if !repair.after.is_healthy() {
            return Err(format!("the repair has left {:?}", repair.after.problems).into());
        }
        self.start()?;
        Ok(repair.done)
    }
}

impl History {
    pub fn finish(&mut self) -> Checked {
        for node in 0..NODES {
            if self.owned_by(node).is_empty() {
                continue;
            }
            self.restart(node, Crash::Power)?;
            match self.random.below(3) {
                0 => {
                    self.note("cut the journal", format!("node {node}"));
                    self.nodes[node].cut_journal()?;
                    self.check_new_messages_survive(node)?;
                }
                1 => self.lose_checkpoints(node)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that a repair finds every message. It may bring back deleted ones and lose progress.
    fn lose_checkpoints(&mut self, node: usize) -> Checked {
        self.note("lose both checkpoints", format!("node {node}"));
        let steps = self.nodes[node].repair_without_checkpoints()?;
        self.note("repair", steps.join("; "));
        for id in self.owned_by(node) {
            let topic = &self.topics[&id];
            let found = model::read(&self.log(id), 0, ALL)?;
            // Only the checkpoint may have known a branch's source. The repair warns of that.
            topic
                .content
                .check_nothing_is_lost(&found, topic.shared_end)
                .map_err(|error| format!("topic {id} after the repair: {error}"))?;
        }
        self.check_new_messages_survive(node)
    }

    /// Checks that each topic that is in service keeps what it has now, and a new message, through
    /// a restart.
    fn check_new_messages_survive(&mut self, node: usize) -> Checked {
        let mut expected = Vec::new();
        for id in self.owned_by(node) {
            let log = self.log(id);
            let found = model::read(&log, 0, ALL);
            if log.damage().is_some() {
                continue;
            }
            let mut messages = found?;
            let payload = self.draw_payload();
            let payloads = vec![payload.clone()];
            let stored = call(|done| log.append(payloads, WalSyncMode::FsyncBatch, done))?;
            messages.insert(stored.first.0, payload);
            expected.push((id, messages));
        }
        self.nodes[node].stop(Crash::Power);
        self.nodes[node].start()?;
        for (id, messages) in expected {
            let found = model::read(&self.log(id), 0, ALL)?;
            if found != messages {
                let [had, has] = [messages.keys(), found.keys()];
                return Err(format!("topic {id} had {had:?} after the damage, now {has:?}").into());
            }
        }
        Ok(())
    }
}
