//! A stream's delivery queues: how they join their topics, become dormant, are reattached and end.

use super::{Outbox, OutboxState};
use crate::stream::consumers::{ConsumerAttachment, JoinedTopic};
use crate::stream::refusal::Refused;
use danube_broker_access::peer::{Role, RoleSource};
use danube_broker_access::shares::Permit;
use danube_broker_topics::DormantRegistration;
use danube_broker_topics::topic::{QueueNotice, QueueReader, StreamEndReason};
use danube_core::prefetch::CacheLines;
use danube_core::{TopicId, TopicPattern};
use danube_wire::convert::to_stream_subscription_type;
use danube_wire::proto::stream as proto;
use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Wake, Waker};

/// The queue of deliveries from one topic to one consumer.
pub(super) struct DeliveryQueue {
    consumer: u32,
    topic: String,
    pub(super) attachment: QueueAttachment,
    /// Marks this queue as ready in the stream's delivery scheduler.
    pub(super) waker: Waker,
    _member: Permit,
}

/// Whether a delivery queue is attached to a loaded topic or dormant.
pub(super) enum QueueAttachment {
    Attached(Arc<ConsumerAttachment>, QueueReader),
    /// The topic was unloaded because it had nothing to deliver.
    Dormant {
        topic: (TopicId, Option<TopicPattern>),
        _registration: DormantRegistration,
        is_reattaching: bool,
    },
}

/// A request to reattach a dormant queue to its topic. The reading half runs it in the background.
pub(in crate::stream) struct ReattachRequest {
    pub(in crate::stream) queue: u32,
    pub(in crate::stream) consumer: u32,
    pub(in crate::stream) name: String,
    pub(in crate::stream) topic: (TopicId, Option<TopicPattern>),
}

/// Wakes a stream when one of its queues has deliveries.
struct QueueWaker {
    outbox: Weak<Outbox>,
    queue: u32,
}

impl Wake for QueueWaker {
    fn wake(self: Arc<QueueWaker>) {
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.update_and_wake(|state| state.scheduler.mark_ready(self.queue));
        }
    }
}

/// Reattaches a worker's dormant delivery queue when its unloaded topic is needed again, even if
/// the worker has no credit.
struct ReattachWaker {
    outbox: Weak<Outbox>,
    queue: u32,
}

impl Wake for ReattachWaker {
    fn wake(self: Arc<ReattachWaker>) {
        if let Some(outbox) = self.outbox.upgrade() {
            outbox.update_and_wake(|state| state.request_reattach(self.queue));
        }
    }
}

impl Outbox {
    /// Queues the result of a consumer's request to join a topic, and on success creates its
    /// delivery queue.
    pub(in crate::stream) fn joined(
        self: &Arc<Outbox>,
        consumer: u32,
        topic: String,
        joined: Result<(JoinedTopic, Permit), Refused>,
    ) {
        self.update_and_wake(|state| match joined {
            Ok((joined, member)) => {
                state.join(consumer, topic, joined, member, Arc::downgrade(self))
            }
            Err(refused) => {
                state.text_bytes += topic.len() + refused.reason.len();
                state.ready.left.push(left(consumer, 0, topic, refused));
            }
        });
    }

    /// Returns whether the stream has this delivery queue, attached or dormant.
    pub(in crate::stream) fn has_queue(&self, queue: u32) -> bool {
        self.state.lock().queues.contains_key(&queue)
    }

    /// Prefetches the topic attachments of these queues into the CPU cache.
    pub(in crate::stream) fn prefetch(&self, queues: impl Iterator<Item = u32> + Clone) {
        let state = self.state.lock();
        let attachments = queues.filter_map(|queue| match &state.queues.get(&queue)?.attachment {
            QueueAttachment::Attached(attachment, _) => Some(attachment),
            QueueAttachment::Dormant { .. } => None,
        });
        attachments.clone().for_each(|attachment| CacheLines::shared(attachment).prefetch());
        attachments.for_each(|attachment| attachment.prefetch());
    }

    /// Returns a queue's consumer number and topic attachment, or `None` if the queue is unknown or
    /// dormant.
    pub(in crate::stream) fn attachment(
        &self,
        queue: u32,
    ) -> Option<(u32, Arc<ConsumerAttachment>)> {
        let state = self.state.lock();
        let entry = state.queues.get(&queue)?;
        match &entry.attachment {
            QueueAttachment::Attached(attachment, _) => {
                Some((entry.consumer, Arc::clone(attachment)))
            }
            // A dormant consumer has no messages in flight.
            QueueAttachment::Dormant { .. } => None,
        }
    }

    /// Waits until dormant queues need to be reattached to their topics, and returns those
    /// requests.
    pub(in crate::stream) async fn reattach_requests(&self) -> Vec<ReattachRequest> {
        loop {
            let notified = self.reattach_needed.notified();
            let requests = mem::take(&mut self.state.lock().reattach_requests);
            if !requests.is_empty() {
                return requests;
            }
            notified.await;
        }
    }

    /// Completes the reattachment of a dormant queue. On failure, removes the queue and notifies
    /// the client.
    pub(in crate::stream) fn reattached(
        self: &Arc<Outbox>,
        queue: u32,
        joined: Result<JoinedTopic, Refused>,
    ) {
        self.update_and_wake(|state| match joined {
            Ok(JoinedTopic { attachment, reader, .. }) => {
                match state.queues.get_mut(&queue) {
                    Some(entry) => {
                        listen(&reader, Arc::downgrade(self), queue, attachment.is_worker);
                        state.ended_queues.extend(attachment.is_worker.then_some(queue));
                        entry.attachment = QueueAttachment::Attached(Arc::new(attachment), reader);
                        state.scheduler.mark_ready(queue);
                    }
                    // The consumer has closed meanwhile.
                    None => reader.close(),
                }
            }
            Err(refused) => {
                state.scheduler.remove_queue(queue);
                if let Some(DeliveryQueue { consumer, topic, .. }) = state.queues.remove(&queue) {
                    state.ready.left.push(left(consumer, queue, topic, refused));
                }
            }
        });
    }
}

impl RoleSource for Outbox {
    fn append_roles(&self, roles: &mut Vec<Role>) {
        let state = self.state.lock();
        roles.extend(state.producers.values().copied().map(Role::Producer));
        roles.extend(state.queues.values().filter_map(|queue| {
            let subscription = state.consumers.get(&queue.consumer)?.subscription.clone()?;
            let ((topic, pattern), id) = match &queue.attachment {
                QueueAttachment::Attached(attachment, _) => {
                    (attachment.topic(), Some(attachment.id))
                }
                QueueAttachment::Dormant { topic, .. } => (topic.clone(), None),
            };
            Some(Role::Consumer { topic, subscription, id, pattern })
        }));
    }
}

/// Registers a callback that reports revoked deliveries to the client as stale, and records the end
/// of a worker's stream unless it has ended already. The number of reports is bounded by the
/// messages that the client has in flight.
fn listen(reader: &QueueReader, outbox: Weak<Outbox>, queue: u32, is_worker: bool) {
    reader.on_notice(Box::new(move |notice| {
        let Some(outbox) = outbox.upgrade() else { return };
        match notice {
            QueueNotice::Revoked(offset, attempt) => {
                let range = proto::Range {
                    first: offset.0,
                    count: 1,
                    attempt: attempt.number,
                    epoch: attempt.epoch,
                };
                outbox.settled(proto::Settled { queue, stale: vec![range], ..Default::default() });
            }
            QueueNotice::Recalled => outbox.update_and_wake(|state| {
                if !state.ready.recalls.iter().any(|recall| recall.queue == queue) {
                    state.ready.recalls.push(proto::Recall { queue });
                }
            }),
            QueueNotice::Ended if is_worker => {
                outbox.update_and_wake(|state| state.ended_queues.push(queue));
            }
            QueueNotice::Ended => {}
        }
    }));
}

fn left(consumer: u32, queue: u32, topic: String, refused: Refused) -> proto::Left {
    let Refused { refusal, reason, code, retry_after_ms } = refused;
    let reason_code = code.to_string();
    proto::Left { consumer, queue, topic, why: refusal.into(), reason, retry_after_ms, reason_code }
}

impl OutboxState {
    fn join(
        &mut self,
        consumer: u32,
        topic: String,
        joined: JoinedTopic,
        member: Permit,
        outbox: Weak<Outbox>,
    ) {
        let JoinedTopic { attachment, reader, cursor, kind, warning, key_seed } = joined;
        let queue = self.last_queue + 1;
        if self.end.is_some() || !self.scheduler.add_queue(consumer, queue) {
            // The consumer has closed meanwhile.
            return reader.close();
        }
        self.last_queue = queue;
        let consumer_id = attachment.id.0;
        let cursor = cursor.0;
        let response = proto::Joined {
            consumer,
            queue,
            topic: topic.clone(),
            consumer_id,
            cursor,
            r#type: Some(to_stream_subscription_type(kind).into()),
            warning,
            knows_yes_or_no: true,
            knows_withdraw: true,
            knows_steps: true,
            knows_workflows: true,
            knows_starts: true,
            knows_withdrawn_deferrals: true,
            key_seed: key_seed.map(|seed| seed.to_vec()).unwrap_or_default(),
        };
        self.ready.joined.push(response);
        listen(&reader, outbox.clone(), queue, attachment.is_worker);
        self.ended_queues.extend(attachment.is_worker.then_some(queue));
        let waker = Waker::from(Arc::new(QueueWaker { outbox, queue }));
        let attachment = QueueAttachment::Attached(Arc::new(attachment), reader);
        self.queues
            .insert(queue, DeliveryQueue { consumer, topic, attachment, waker, _member: member });
    }

    pub(super) fn close_consumer(&mut self, consumer: u32) {
        for queue in self.scheduler.remove_consumer(consumer) {
            if let Some(QueueAttachment::Attached(_, reader)) =
                self.queues.remove(&queue).map(|entry| entry.attachment)
            {
                reader.close();
            }
        }
        self.consumers.remove(&consumer);
        self.ready.consumers_closed.push(proto::ConsumerClosed { consumer });
    }

    pub(super) fn handle_ended_queues(&mut self, outbox: &Arc<Outbox>) {
        for queue in mem::take(&mut self.ended_queues) {
            if let Some(entry) = self.queues.get_mut(&queue)
                && let QueueAttachment::Attached(_, reader) = &mut entry.attachment
                && let Some(ended) = reader.take_end()
            {
                self.end_queue(queue, ended, outbox);
            }
        }
    }

    pub(super) fn end_queue(&mut self, queue: u32, ended: StreamEndReason, outbox: &Arc<Outbox>) {
        match ended {
            StreamEndReason::UnloadedIdle(_) => self.make_dormant(queue, outbox),
            ended => self.leave(queue, Some(ended)),
        }
    }

    /// Makes a queue dormant after its idle topic was unloaded.
    fn make_dormant(&mut self, queue: u32, outbox: &Arc<Outbox>) {
        // Mark the delivery queue idle, or the scheduler would pick it and reload the unloaded
        // topic.
        self.scheduler.mark_idle(queue);
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        if let QueueAttachment::Attached(attachment, _) = &entry.attachment {
            let waker = if attachment.is_worker {
                Waker::from(Arc::new(ReattachWaker { outbox: Arc::downgrade(outbox), queue }))
            } else {
                entry.waker.clone()
            };
            let (registration, is_needed) = attachment.register_dormant(waker);
            entry.attachment = QueueAttachment::Dormant {
                topic: attachment.topic(),
                _registration: registration,
                is_reattaching: false,
            };
            if is_needed {
                self.request_reattach(queue);
            }
        }
    }

    /// Requests the reattachment of a dormant queue whose topic is needed again or was deleted.
    pub(super) fn request_reattach(&mut self, queue: u32) {
        self.scheduler.finish_turn(queue, 0, 0, false);
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        if let QueueAttachment::Dormant { topic, is_reattaching, .. } = &mut entry.attachment
            && !mem::replace(is_reattaching, true)
        {
            self.reattach_requests.push(ReattachRequest {
                queue,
                consumer: entry.consumer,
                name: entry.topic.clone(),
                topic: topic.clone(),
            });
        }
    }

    pub(super) fn leave(&mut self, queue: u32, ended: Option<StreamEndReason>) {
        self.scheduler.remove_queue(queue);
        if let (Some(DeliveryQueue { consumer, topic, .. }), Some(ended)) =
            (self.queues.remove(&queue), ended)
        {
            let why = match &ended {
                StreamEndReason::Replaced(_) => proto::Refusal::Fenced,
                StreamEndReason::Stopped(_) | StreamEndReason::UnloadedIdle(_) => {
                    proto::Refusal::Moved
                }
                StreamEndReason::Deleted(_) => proto::Refusal::NotFound,
            };
            let refused = Refused::new(why, ended.into_fault().message);
            self.ready.left.push(left(consumer, queue, topic, refused));
        }
    }
}
