//! Sends a topic's dead letters to other brokers, in order and in batches.
//!
//! The queue is bounded by the in-flight windows of the topic's subscriptions, because a message
//! keeps its place there until its copy is stored.

use crate::topic::TopicDeps;
use bytes::Bytes;
use danube_core::{Fault, TopicId};
use danube_wire::peer::{Copies, DeadLetterOrigin};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Maximum number of dead letters in one RPC.
const BATCH_LEN_MAX: usize = 256;
/// Maximum size of the dead letters in one RPC, in bytes. The first may exceed it.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A dead letter for a topic that another broker owns.
pub(super) struct RemoteCopy {
    pub(super) record: Bytes,
    pub(super) origin: Option<DeadLetterOrigin>,
    pub(super) done: Box<dyn FnOnce(Result<(), Fault>) + Send>,
}

/// The unsent dead letters by dead-letter topic. An entry exists while a task is sending them.
#[derive(Clone, Default)]
pub(super) struct DeadLetterOutbox(Arc<Mutex<BTreeMap<TopicId, VecDeque<RemoteCopy>>>>);

impl DeadLetterOutbox {
    pub(super) fn push(&self, deps: &Arc<TopicDeps>, target: TopicId, copy: RemoteCopy) {
        let mut queues = self.0.lock();
        if !queues.contains_key(&target) {
            tokio::spawn(self.clone().send_all(Arc::clone(deps), target));
        }
        queues.entry(target).or_default().push_back(copy);
    }

    async fn send_all(self, deps: Arc<TopicDeps>, target: TopicId) {
        while let Some(batch) = self.take_batch(target) {
            let origins = (0..).zip(&batch).filter_map(|(index, copy)| Some((index, copy.origin?)));
            let copies = Copies {
                topic: target.0,
                records: batch.iter().map(|copy| copy.record.clone()).collect(),
                origins: origins.collect(),
                ..Copies::default()
            };
            let result = async { deps.route()?.publish(copies).await }.await;
            batch.into_iter().for_each(|copy| (copy.done)(result.clone()));
        }
    }

    /// Returns the next batch for `target`, or removes its queue if that is empty.
    fn take_batch(&self, target: TopicId) -> Option<Vec<RemoteCopy>> {
        let mut queues = self.0.lock();
        let Some(queue) = queues.get_mut(&target).filter(|queue| !queue.is_empty()) else {
            queues.remove(&target);
            return None;
        };
        let mut bytes = 0;
        let fitting = queue.iter().take(BATCH_LEN_MAX).take_while(|copy| {
            bytes += copy.record.len();
            bytes <= BATCH_BYTES_MAX
        });
        let count = fitting.count().max(1);
        Some(queue.drain(..count).collect())
    }
}
