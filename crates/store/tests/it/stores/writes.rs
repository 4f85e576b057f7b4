//! The operations of clients on a topic at its owner.

use super::history::{History, NODES, TOPICS_MAX};
use super::model::{self, ALL, Content, PRODUCERS, SUBSCRIPTIONS, Topic};
use super::node::{Checked, call};
use bytes::Bytes;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::sequence::BatchOrigin;
use danube_core::{Offset, SubscriptionId, TopicId, WalSyncMode};
use danube_store::{PendingAppends, RecordBatchBuilder};

/// The text with which every payload begins.
pub const PAYLOAD_PREFIX: &str = "message";

impl History {
    fn next_id(&mut self) -> TopicId {
        self.topics_created += 1;
        TopicId(self.topics_created)
    }

    pub fn draw_payload(&mut self) -> Bytes {
        self.messages_created += 1;
        let padding = ".".repeat(self.random.pick(&[0, 0, 20, 150]));
        format!("{PAYLOAD_PREFIX} {}{padding}", self.messages_created).into()
    }

    pub fn create(&mut self) -> Checked {
        if self.topics.len() == TOPICS_MAX {
            return Ok(());
        }
        let id = self.next_id();
        let owner = self.random.below(NODES as u64) as usize;
        let sync = self.random.pick(&[WalSyncMode::FsyncBatch, WalSyncMode::OsCacheFlush]);
        let drops = self.random.chance(50);
        self.note("create", format!("topic {id} on node {owner}, {sync:?}, drops: {drops}"));
        self.topics.insert(id, Topic::new(owner, sync, drops));
        self.load(id);
        Ok(())
    }

    pub fn delete(&mut self, id: TopicId) -> Checked {
        self.note("delete", format!("topic {id}"));
        self.topics.remove(&id);
        self.moves.remove(&id);
        self.nodes.iter().for_each(|node| node.store.delete_topic(id));
        Ok(())
    }

    pub fn append(&mut self, id: TopicId) -> Checked {
        let log = self.log(id);
        let count = self.random.pick(&[1, 1, 2, 4]);
        let payloads: Vec<Bytes> = (0..count).map(|_| self.draw_payload()).collect();
        let producer = self.random.pick(&PRODUCERS);
        let sync = self.topics[&id].sync;
        let Offset(first) =
            if sync == WalSyncMode::FsyncBatch { log.pending_gap().end } else { log.next_offset() };
        self.note("append", format!("topic {id}, {count} at offset {first}"));
        let topic = self.topic_mut(id);
        let end = topic.content.end;
        if first < topic.acknowledged_end || (first != end && !topic.may_skip) {
            let used = topic.acknowledged_end;
            return Err(
                format!("topic {id} ends at {end} of {used}, but goes on at {first}").into()
            );
        }

        let mut content = topic.content.clone();
        let after = content.sequences.get(&producer).map_or(0, |(last, _)| *last);
        content.end = first + count;
        content.messages.extend((first..).zip(payloads.iter().cloned()));
        content.sequences.insert(producer, (after + count, Offset(content.end - 1)));
        topic.in_doubt = Some(content);

        let epoch = match log.producer_epoch(producer) {
            Some(epoch) => epoch,
            None => call(|done| log.open_producer(producer, done))?.epoch,
        };
        let origin =
            BatchOrigin { producer, epoch, after, first_sequence: after + 1, checksum: None };
        let mut batch = RecordBatchBuilder::with_origin(origin, 0, 0);
        payloads.iter().for_each(|payload| batch.push(|out| out.extend_from_slice(payload)));
        let batch = batch.build().expect("the batch has messages");
        let stored =
            call(|done| log.append_batch(batch, sync, &mut PendingAppends::default(), done))?;
        if stored.first.0 != first {
            return Err(format!("topic {id} has stored it at offset {}", stored.first).into());
        }
        topic.acknowledge();
        topic.acknowledged_end = first + count;
        topic.may_skip = false;
        Ok(())
    }

    /// Acknowledges a range of messages, or seeks.
    pub fn settle(&mut self, id: TopicId) -> Checked {
        let mut content = self.topics[&id].content.clone();
        let end = if self.random.chance(30) { content.end } else { self.draw_offset(id) };
        let is_seek = self.random.chance(30);
        let first = if is_seek { 0 } else { self.draw_offset(id).min(end) };
        let step = if is_seek {
            ProgressStep::Moved { cursor: Offset(end) }
        } else {
            ProgressStep::Finished { first: Offset(first), end: Offset(end) }
        };
        let all = &SUBSCRIPTIONS[..];
        let subscriptions = self.random.pick(&[all, all, &all[..1], &all[1..]]);
        self.note("settle", format!("topic {id}, {subscriptions:?}, {step:?}"));
        if is_seek {
            content.finished.retain(|(subscription, _)| !subscriptions.contains(subscription));
        }
        for (offset, _) in content.messages.range(first..end) {
            content.finished.extend(subscriptions.iter().map(|by| (*by, *offset)));
            let is_finished = all.iter().all(|by| content.finished.contains(&(*by, *offset)));
            if is_finished && self.topics[&id].drops_finished {
                content.deletable.insert(*offset);
            }
        }
        self.record(id, subscriptions, &step, content)
    }

    pub fn purge(&mut self, id: TopicId) -> Checked {
        let mut content = self.topics[&id].content.clone();
        let end = if self.random.chance(50) { content.end } else { self.draw_offset(id) };
        self.note("purge", format!("topic {id} below {end}"));
        content.messages = content.messages.split_off(&end);
        let step = ProgressStep::Moved { cursor: Offset(end) };
        self.record(id, &[SubscriptionId::PURGED], &step, content)
    }

    /// Writes `step` for each of `subscriptions`, which results in `content`.
    fn record(
        &mut self,
        id: TopicId,
        subscriptions: &[SubscriptionId],
        step: &ProgressStep,
        content: Content,
    ) -> Checked {
        let log = self.log(id);
        let topic = self.topic_mut(id);
        topic.in_doubt = Some(content);
        let record = |&subscription| ProgressRecord { subscription, step: step.clone() };
        call(|done| log.record(subscriptions.iter().map(record).collect(), topic.sync, done))?;
        topic.acknowledge();
        Ok(())
    }

    pub fn branch(&mut self, source: TopicId) -> Checked {
        if self.topics.len() == TOPICS_MAX {
            return Ok(());
        }
        // The catalog records the branch point first, so the source may have been purged past it.
        let end = self.draw_offset(source).saturating_sub(self.random.pick(&[0, 0, 0, 1]));
        let id = self.next_id();
        self.note("branch", format!("topic {id} from topic {source} below {end}"));
        let from = self.log(source);
        let Topic { owner, sync, drops_finished, content, .. } = &self.topics[&source];
        let mut shared = model::read(&from, 0, ALL)?;
        content.check(&from, &shared)?;
        shared.retain(|offset, _| *offset < end);
        let deletable = content.deletable.range(..end).copied().collect();
        let branch = Topic {
            shared_end: end,
            content: Content { messages: shared, end, deletable, ..Content::default() },
            ..Topic::new(*owner, *sync, *drops_finished)
        };
        let store = &self.nodes[*owner].store;
        call(|done| store.branch(&from, &store.topic(id, branch.epoch), Offset(end), done))?;
        self.topics.insert(id, branch);
        self.load(id);
        self.pin_shared_messages(id)
    }

    /// Requires a new branch to keep all that it has now. Its source's cache can still serve
    /// finished messages that compaction has deleted, and the branch does not get those.
    fn pin_shared_messages(&mut self, id: TopicId) -> Checked {
        if self.topics[&id].content.deletable.is_empty() {
            return Ok(());
        }
        let found = model::read(&self.log(id), 0, ALL)?;
        let content = &mut self.topic_mut(id).content;
        content.check_messages(&found, 0)?;
        content.messages = found;
        content.deletable.clear();
        Ok(())
    }
}
