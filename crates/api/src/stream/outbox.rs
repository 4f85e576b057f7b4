//! The writing half of a session: buffers responses and sends them to the client together with
//! deliveries.
//!
//! Responses come from the log's completions, from topics and from the reading half. Deliveries
//! stay in the consumers' queues until there is credit, and [`FairScheduler`] schedules those
//! queues fairly.
//!
//! Invariant: every batch or settlement passed to a topic gets exactly one response. Deliveries
//! exceed the client's credit by at most one message that starts within it. The buffer for a client
//! that does not read is bounded.

use super::consumers::{ConsumerAttachment, JoinedTopic};
use super::refusal::Refused;
use danube_broker_access::budget::DeliveryGate;
use danube_broker_access::peer::{Role, RoleSource};
use danube_broker_access::shares::{Account, Permit};
use danube_broker_topics::DormantRegistration;
use danube_broker_topics::FastMap;
use danube_broker_topics::topic::{
    BatchFault, DeliveryTerms, QueueNotice, QueueReader, StreamEndReason,
};
use danube_core::prefetch::CacheLines;
use danube_core::scheduler::{FairScheduler, SendQuota};
use danube_core::{Fault, SubscriptionName, TopicId, TopicPattern};
use danube_store::Appended;
use danube_wire::proto::stream as proto;
use danube_wire::status::to_status;
use danube_wire::stream::{BrokerFrame, Delivered, Deliveries};
use parking_lot::Mutex;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::task::{self, Poll, Wake, Waker};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tonic::Status;

/// Limit on unsent responses, and separately on requests that await a topic's response. At either
/// limit the session stops reading requests. The refusals of one batch can exceed it.
const PENDING_RESPONSES_MAX: usize = 16_384;
/// The estimated memory of an unsent response, without its texts.
const RESPONSE_BYTES: u64 = 64;
/// The memory of unsent responses is charged in steps of this size. The first step is part of what
/// every session costs.
const CHARGE_STEP_BYTES: u64 = 16 << 10;
/// Responses cannot wait for memory. A session ends if the share does not cover all but this much
/// of their texts.
const UNCOVERED_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of deliveries in one frame.
const FRAME_LEN_MAX: u64 = 512;
/// Size in bytes at which no further delivery is added to a frame.
const FRAME_BYTES_MAX: u64 = 256 << 10;

/// The state that both halves of a session share: unsent responses and the consumers' delivery
/// queues.
pub(super) struct Outbox {
    state: Mutex<OutboxState>,
    /// The client's share of unread responses.
    account: Account,
    /// Notified when the writing half has drained the buffered responses.
    drained: Notify,
    /// Notified when the unsent responses have outgrown that share.
    overflowed: Notify,
    /// Notified when dormant queues need to be reattached to their topics.
    reattach_needed: Notify,
}

#[derive(Default)]
struct OutboxState {
    ready: proto::BrokerFrame,
    /// The size of the texts and lists in the responses of `ready`.
    text_bytes: usize,
    /// Covers the memory of `ready`. `None` once the session has ended.
    memory: Option<Permit>,
    /// Set once `ready` has outgrown the share. The client gets only this error from then on, so
    /// that it sees no gap in its responses.
    overflow: Option<Fault>,
    /// Number of batches and settlements that were passed to a topic and await its response.
    pending: usize,
    /// Closing producers, each with its count of pending batches. The close is confirmed when that
    /// reaches zero.
    closing: Vec<(u32, Arc<AtomicU32>)>,
    /// The topic of each open producer, by producer number.
    producers: FastMap<u32, TopicId>,
    consumers: FastMap<u32, SessionConsumer>,
    scheduler: FairScheduler,
    queues: FastMap<u32, DeliveryQueue>,
    reattach_requests: Vec<ReattachRequest>,
    /// The workers' queues whose streams may have ended. A busy worker has no credit, and must
    /// still rejoin in time to keep its leases.
    ended_queues: Vec<u32>,
    last_queue: u32,
    waker: Option<Waker>,
    end: Option<Result<(), SessionError>>,
    is_end_sent: bool,
    /// Whether the session ends without waiting for pending responses.
    is_abandoned: bool,
}

#[derive(Default)]
struct SessionConsumer {
    /// `None` if the consumer's open request was invalid.
    subscription: Option<SubscriptionName>,
    /// Number of this consumer's settlements that await a response.
    pending: usize,
    /// Whether to close the consumer as soon as it has no pending settlements.
    is_closing: bool,
}

/// The queue of deliveries from one topic to one consumer.
struct DeliveryQueue {
    consumer: u32,
    topic: String,
    attachment: QueueAttachment,
    /// Marks this queue as ready in the session's delivery scheduler.
    waker: Waker,
    _member: Permit,
}

/// Whether a delivery queue is attached to a loaded topic or dormant.
enum QueueAttachment {
    Attached(Arc<ConsumerAttachment>, QueueReader),
    /// The topic was unloaded because it had nothing to deliver.
    Dormant {
        topic: (TopicId, Option<TopicPattern>),
        _registration: DormantRegistration,
        is_reattaching: bool,
    },
}

/// A request to reattach a dormant queue to its topic. The reading half runs it in the background.
pub(super) struct ReattachRequest {
    pub(super) queue: u32,
    pub(super) consumer: u32,
    pub(super) topic: (TopicId, Option<TopicPattern>),
}

/// Wakes a session when one of its queues has deliveries.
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

/// Reattaches a worker's dormant queue when its topic is needed, whether or not it has credit.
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
    /// Creates an outbox whose unsent responses count against `account`.
    pub(super) fn new(account: &Account) -> Outbox {
        let state = OutboxState { memory: Some(account.empty_permit()), ..OutboxState::default() };
        Outbox {
            state: Mutex::new(state),
            account: account.clone(),
            drained: Notify::new(),
            overflowed: Notify::new(),
            reattach_needed: Notify::new(),
        }
    }

    fn update_and_wake<T>(&self, change: impl FnOnce(&mut OutboxState) -> T) -> T {
        let mut state = self.state.lock();
        let changed = change(&mut state);
        if state.begins_to_overflow() {
            self.overflowed.notify_one();
        }
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        changed
    }

    /// Waits until the outbox has capacity for more responses. This is the session's backpressure.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            let notified = self.drained.notified();
            if self.state.lock().reserve_capacity() {
                return;
            }
            notified.await;
        }
    }

    /// Detaches the session's consumers now, and ends the session once all pending responses are
    /// sent.
    pub(super) fn end(&self, error: Option<SessionError>) {
        let queues = self.update_and_wake(|state| {
            state.end = Some(error.map_or(Ok(()), Err));
            state.memory = None;
            mem::take(&mut state.queues)
        });
        drop(queues);
    }

    /// Waits until the unsent responses have outgrown the client's share, and drops them. The
    /// session must end then.
    pub(super) async fn discard_on_overflow(&self) {
        self.overflowed.notified().await;
        self.state.lock().take_responses();
    }

    /// Lets the session end without waiting for pending responses, which may never arrive.
    pub(super) fn abandon(&self) {
        self.update_and_wake(|state| state.is_abandoned = true);
    }

    /// Registers an attached producer and queues its `ProducerOpened` response.
    pub(super) fn producer_opened(&self, opened: proto::ProducerOpened, topic: TopicId) {
        self.update_and_wake(|state| {
            state.producers.insert(opened.producer, topic);
            state.ready.producers_opened.push(opened);
        });
    }

    /// Queues the response that tells a producer where to open.
    pub(super) fn located(&self, located: proto::Located) {
        let size = |owner: &proto::PartitionOwner| {
            size_of_val(owner)
                + owner.topic.len()
                + owner.broker_url.len()
                + owner.connect_url.len()
        };
        self.update_and_wake(|state| {
            state.text_bytes += located.partitions.iter().map(size).sum::<usize>();
            state.ready.located.push(located);
        });
    }

    /// Unregisters a producer, and queues `ProducerClosed` once its count of pending batches is
    /// zero.
    pub(super) fn close_producer(&self, producer: u32, pending: Arc<AtomicU32>) {
        self.update_and_wake(|state| {
            state.producers.remove(&producer);
            state.closing.push((producer, pending));
            state.close_idle_producers();
        });
    }

    /// Queues a response that rejects `count` messages or, if `count` is 0, the request to open the
    /// producer.
    pub(super) fn refuse(&self, producer: u32, first_sequence: u64, count: u32, refused: Refused) {
        self.update_and_wake(|state| {
            state.text_bytes += refused.reason.len();
            state.ready.refusals.push(refusal(producer, first_sequence, count, refused));
        });
    }

    /// Registers a consumer. Returns `false` if the session already has a consumer with that
    /// number.
    pub(super) fn open_consumer(
        &self,
        consumer: u32,
        subscription: Option<SubscriptionName>,
    ) -> bool {
        let entry = SessionConsumer { subscription, ..SessionConsumer::default() };
        let mut state = self.state.lock();
        state.scheduler.add_consumer(consumer) && state.consumers.insert(consumer, entry).is_none()
    }

    /// Queues the result of a consumer's request to join a topic, and on success creates its
    /// delivery queue.
    pub(super) fn joined(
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

    /// Notifies the client that a consumer has joined all topics that matched `pattern` when it
    /// subscribed.
    pub(super) fn pattern_joined(&self, consumer: u32, pattern: &TopicPattern) {
        let topic = pattern.to_string();
        let response =
            proto::Joined { consumer, topic, knows_withdraw: true, ..Default::default() };
        self.update_and_wake(|state| state.ready.joined.push(response));
    }

    /// Adds flow-control credit that the client granted to a consumer.
    pub(super) fn add_credit(&self, credit: proto::Credit) {
        let proto::Credit { consumer, messages, bytes } = credit;
        self.update_and_wake(|state| state.scheduler.add_credit(consumer, messages.into(), bytes));
    }

    /// Takes back a consumer's message credit, and queues the confirmation. Deliveries are taken
    /// only for a frame that is being sent, so those under that credit precede it.
    pub(super) fn withdraw_credit(&self, consumer: u32) {
        self.update_and_wake(|state| {
            let messages = state.scheduler.withdraw_credit(consumer);
            state.ready.withdrawn.push(proto::Withdrawn { consumer, messages });
        });
    }

    /// Sends `Demand` once a message waits for the consumer's credit.
    pub(super) fn watch(&self, consumer: u32) {
        self.update_and_wake(|state| state.scheduler.watch(consumer));
    }

    /// Returns whether the session has this delivery queue, attached or dormant.
    pub(super) fn has_queue(&self, queue: u32) -> bool {
        self.state.lock().queues.contains_key(&queue)
    }

    /// Prefetches the topic attachments of these queues into the CPU cache.
    pub(super) fn prefetch(&self, queues: impl Iterator<Item = u32> + Clone) {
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
    pub(super) fn attachment(&self, queue: u32) -> Option<(u32, Arc<ConsumerAttachment>)> {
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
    pub(super) async fn reattach_requests(&self) -> Vec<ReattachRequest> {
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
    pub(super) fn reattached(self: &Arc<Outbox>, queue: u32, joined: Result<JoinedTopic, Refused>) {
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

    /// Queues a settlement response that needs no round trip to the topic.
    pub(super) fn settled(&self, settled: proto::Settled) {
        self.update_and_wake(|state| state.settled(settled));
    }

    /// Closes a consumer once all its pending settlements have a response.
    pub(super) fn close_consumer(&self, consumer: u32) {
        self.update_and_wake(|state| match state.consumers.get_mut(&consumer) {
            Some(entry) if entry.pending > 0 => entry.is_closing = true,
            _ => state.close_consumer(consumer),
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

/// Registers a callback that reports revoked deliveries to the client as stale, and notes the end
/// of a worker's stream, unless that has come already. The number of reports is bounded by the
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
            QueueNotice::Ended if is_worker => {
                outbox.update_and_wake(|state| state.ended_queues.push(queue));
            }
            QueueNotice::Ended => {}
        }
    }));
}

pub(super) fn refusal(
    producer: u32,
    first_sequence: u64,
    count: u32,
    refused: Refused,
) -> proto::PublishRefusal {
    let Refused { refusal, reason, retry_after_ms } = refused;
    let refusal = refusal.into();
    proto::PublishRefusal { producer, first_sequence, count, refusal, reason, retry_after_ms }
}

fn left(consumer: u32, queue: u32, topic: String, refused: Refused) -> proto::Left {
    let Refused { refusal, reason, retry_after_ms } = refused;
    proto::Left { consumer, queue, topic, why: refusal.into(), reason, retry_after_ms }
}

impl OutboxState {
    fn response_count(&self) -> usize {
        let ready = &self.ready;
        let of_producers = ready.producers_opened.len()
            + ready.located.iter().map(|located| 1 + located.partitions.len()).sum::<usize>()
            + ready.acks.len()
            + ready.refusals.len()
            + ready.producers_closed.len();
        let of_consumers = ready.joined.len()
            + ready.settled.len()
            + ready.left.len()
            + ready.consumers_closed.len()
            + ready.withdrawn.len()
            + ready.demands.len();
        of_producers + of_consumers
    }

    /// Charges the unsent responses, and returns whether the session may add more.
    fn reserve_capacity(&mut self) -> bool {
        self.response_count() < PENDING_RESPONSES_MAX
            && self.pending < PENDING_RESPONSES_MAX
            && self.charge().is_ok()
    }

    fn charge(&mut self) -> Result<(), Fault> {
        let bytes = self.response_count() as u64 * RESPONSE_BYTES + self.text_bytes as u64;
        let charged = bytes / CHARGE_STEP_BYTES * CHARGE_STEP_BYTES;
        match &mut self.memory {
            Some(memory) if charged > memory.amount() => memory.try_grow(charged - memory.amount()),
            _ => Ok(()),
        }
    }

    /// Charges large responses at once, and returns whether that has just failed.
    fn begins_to_overflow(&mut self) -> bool {
        let covered = self.memory.as_ref().map_or(0, Permit::amount);
        if self.text_bytes as u64 <= covered + UNCOVERED_BYTES_MAX || self.overflow.is_some() {
            return false;
        }
        let Err(refusal) = self.charge() else { return false };
        let message = format!("a response was dropped, because {}", refusal.message);
        self.overflow = Some(Fault::retry(message));
        true
    }

    fn take_responses(&mut self) -> proto::BrokerFrame {
        self.text_bytes = 0;
        if let Some(memory) = &mut self.memory {
            memory.shrink_to(0);
        }
        mem::take(&mut self.ready)
    }

    /// Queues `ProducerClosed` for each closing producer that has no pending batches left.
    fn close_idle_producers(&mut self) {
        let idle = |(_, pending): &mut (u32, Arc<AtomicU32>)| pending.load(Ordering::Acquire) == 0;
        let closed = self.closing.extract_if(.., idle);
        let closed = closed.map(|(producer, _)| proto::ProducerClosed { producer });
        self.ready.producers_closed.extend(closed);
    }

    /// Queues a publish ack, merging it into the previous one if both sequence numbers and offsets
    /// are contiguous.
    fn acknowledge(&mut self, producer: u32, first_sequence: u64, appended: Appended) {
        let Appended { first, count } = appended;
        if let Some(last) = self.ready.acks.last_mut()
            && last.producer == producer
            && last.first_sequence + u64::from(last.count) == first_sequence
            && last.first_offset + u64::from(last.count) == first.0
            && let Some(merged) = last.count.checked_add(count)
        {
            last.count = merged;
            return;
        }
        let first_offset = first.0;
        self.ready.acks.push(proto::PublishAck { producer, first_sequence, first_offset, count });
    }

    fn join(
        &mut self,
        consumer: u32,
        topic: String,
        joined: JoinedTopic,
        member: Permit,
        outbox: Weak<Outbox>,
    ) {
        let JoinedTopic { attachment, reader, cursor, warning, key_seed } = joined;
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
            warning,
            knows_yes_or_no: true,
            knows_withdraw: true,
            knows_steps: false,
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

    fn settled(&mut self, settled: proto::Settled) {
        let proto::Settled { id, stale, extended, failure, .. } = &settled;
        if *id > 0 || !stale.is_empty() || !extended.is_empty() || !failure.is_empty() {
            self.text_bytes += size_of_val(stale.as_slice()) + size_of_val(extended.as_slice());
            self.ready.settled.push(settled);
        }
    }

    fn close_consumer(&mut self, consumer: u32) {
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

    /// Takes one frame's deliveries from the ready queues in turn, within each consumer's credit.
    fn deliver(&mut self, outbox: &Arc<Outbox>) -> Vec<Deliveries> {
        let mut out = Vec::new();
        let mut len = 0;
        let mut bytes = 0;
        while len < FRAME_LEN_MAX
            && bytes < FRAME_BYTES_MAX
            && let Some(share) = self.scheduler.next(FRAME_LEN_MAX - len)
        {
            let Some(queue) = self.queues.get_mut(&share.queue) else { continue };
            let QueueAttachment::Attached(_, reader) = &mut queue.attachment else {
                self.request_reattach(share.queue);
                continue;
            };
            let TakenDeliveries { messages, bytes: size, polled, has_more } =
                take_deliveries(reader, &queue.waker, share, FRAME_BYTES_MAX - bytes);
            let count = messages.len() as u64;
            len += count;
            bytes += size;
            match polled {
                Poll::Ready(Some(Ok(DeliveryTerms { epoch, lease_ms }))) => {
                    out.push(Deliveries { queue: share.queue, epoch, lease_ms, messages });
                    self.scheduler.finish_turn(share.queue, count, size, has_more);
                }
                Poll::Ready(Some(Err(ended))) => self.end_queue(share.queue, ended, outbox),
                Poll::Ready(None) => self.leave(share.queue, None),
                Poll::Pending => self.scheduler.finish_turn(share.queue, 0, 0, false),
            }
        }
        out
    }

    /// Queues `Demand` for the watched consumers for whose credit a message waits.
    fn report_demands(&mut self) {
        let queues = &self.queues;
        let needs_credit = |queue: u32| {
            queues.get(&queue).is_some_and(|entry| match &entry.attachment {
                QueueAttachment::Attached(_, reader) => reader.needs_take(&entry.waker),
                // Its turn reattaches it.
                QueueAttachment::Dormant { is_reattaching, .. } => !is_reattaching,
            })
        };
        while let Some(consumer) = self.scheduler.next_demand(needs_credit) {
            self.ready.demands.push(proto::Demand { consumer });
        }
    }

    fn handle_ended_queues(&mut self, outbox: &Arc<Outbox>) {
        for queue in mem::take(&mut self.ended_queues) {
            if let Some(entry) = self.queues.get_mut(&queue)
                && let QueueAttachment::Attached(_, reader) = &mut entry.attachment
                && let Some(ended) = reader.take_end()
            {
                self.end_queue(queue, ended, outbox);
            }
        }
    }

    fn end_queue(&mut self, queue: u32, ended: StreamEndReason, outbox: &Arc<Outbox>) {
        match ended {
            StreamEndReason::UnloadedIdle(_) => self.make_dormant(queue, outbox),
            ended => self.leave(queue, Some(ended)),
        }
    }

    /// Makes a queue dormant after its idle topic was unloaded.
    fn make_dormant(&mut self, queue: u32, outbox: &Arc<Outbox>) {
        // A turn would load the topic again.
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
    fn request_reattach(&mut self, queue: u32) {
        self.scheduler.finish_turn(queue, 0, 0, false);
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        if let QueueAttachment::Dormant { topic, is_reattaching, .. } = &mut entry.attachment
            && !mem::replace(is_reattaching, true)
        {
            self.reattach_requests.push(ReattachRequest {
                queue,
                consumer: entry.consumer,
                topic: topic.clone(),
            });
        }
    }

    fn leave(&mut self, queue: u32, ended: Option<StreamEndReason>) {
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

/// The deliveries taken from one queue in one scheduling turn.
struct TakenDeliveries {
    messages: Vec<Delivered>,
    bytes: u64,
    polled: Poll<Option<Result<DeliveryTerms, StreamEndReason>>>,
    has_more: bool,
}

fn take_deliveries(
    reader: &mut QueueReader,
    waker: &Waker,
    share: SendQuota,
    frame_bytes_left: u64,
) -> TakenDeliveries {
    let mut messages = Vec::new();
    let mut has_more = false;
    let mut count = 0;
    let mut bytes = 0;
    let bytes_max = share.bytes.min(frame_bytes_left);
    let fits = |next: &Delivered| {
        let fits = count < share.messages && bytes < bytes_max;
        if fits {
            count += 1;
            bytes += next.encoded_len() as u64;
        }
        fits
    };
    let polled =
        reader.poll_take(&mut task::Context::from_waker(waker), fits, |delivery, behind| {
            if messages.is_empty() {
                // Allocate once, assuming that the remaining deliveries are as large as the first.
                let fit_in_frame = 1 + FRAME_BYTES_MAX / delivery.encoded_len() as u64;
                let capacity = (1 + behind as u64).min(share.messages).min(fit_in_frame);
                messages.reserve_exact(usize::try_from(capacity).unwrap_or_default());
            }
            has_more = behind > 0;
            messages.push(delivery);
        });
    TakenDeliveries { messages, bytes, polled, has_more }
}

/// The writing half of a session: the stream of frames that the broker sends to the client.
pub struct Frames {
    outbox: Arc<Outbox>,
    reading: AbortHandle,
    /// Holds back only deliveries: sending the responses is what frees their memory.
    gate: DeliveryGate,
    /// Whether the stream has yielded to other tasks since it last sent a frame.
    has_yielded: bool,
}

/// Why a session has ended early.
#[derive(Debug, Clone)]
pub(super) enum SessionError {
    /// The broker cannot serve the session any more.
    Broker(Fault),
    /// The client's stream has failed or has broken the protocol.
    Client(Status),
}

impl Frames {
    /// Creates the writing half of a session. Dropping it aborts the task that reads the session's
    /// requests.
    pub(super) fn new(outbox: Arc<Outbox>, reading: AbortHandle) -> Frames {
        let gate = DeliveryGate::new(outbox.account.clone());
        Frames { outbox, reading, gate, has_yielded: false }
    }

    /// Returns the next frame, or the error with which the session has ended.
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<BrokerFrame, SessionError>>> {
        let mut state = self.outbox.state.lock();
        if let Some(fault) = state.overflow.clone() {
            let is_sent = mem::replace(&mut state.is_end_sent, true);
            return Poll::Ready((!is_sent).then_some(Err(SessionError::Broker(fault))));
        }
        let may_deliver = state.queues.is_empty() || self.gate.poll_open(cx).is_ready();
        let deliveries = if may_deliver { state.deliver(&self.outbox) } else { Vec::new() };
        if !state.ended_queues.is_empty() {
            state.handle_ended_queues(&self.outbox);
        }
        state.report_demands();
        if !state.reattach_requests.is_empty() {
            self.outbox.reattach_needed.notify_one();
        }
        if !deliveries.is_empty() || state.response_count() > 0 {
            // Without deliveries, yield once, so that responses that arrive meanwhile share the
            // frame.
            self.has_yielded = deliveries.is_empty() && !self.has_yielded;
            if self.has_yielded {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let rest = state.take_responses();
            self.outbox.drained.notify_one();
            return Poll::Ready(Some(Ok(BrokerFrame { deliveries, rest })));
        }
        if (state.pending == 0 || state.is_abandoned) && state.end.is_some() {
            let end = state.end.clone().filter(|_| !mem::replace(&mut state.is_end_sent, true));
            return Poll::Ready(end.and_then(Result::err).map(Err));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl futures::Stream for Frames {
    type Item = Result<BrokerFrame, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_frame(cx).map_err(|error| match error {
            SessionError::Broker(fault) => to_status(&fault),
            SessionError::Client(status) => status,
        })
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        self.reading.abort();
        // Detach the consumers now, even if some of their requests are still being processed.
        self.outbox.end(None);
    }
}

/// Guard that queues the response to one published batch when dropped. The client therefore gets a
/// response even if the batch never reaches the log, for example because its topic stops.
pub(super) struct PendingPublish {
    outbox: Arc<Outbox>,
    /// The producer's count of batches that await a response.
    pending: Arc<AtomicU32>,
    producer: u32,
    first_sequence: u64,
    count: u32,
    result: Option<Result<Appended, BatchFault>>,
}

impl PendingPublish {
    /// Counts a batch as pending, for both the session and its producer, until the returned guard
    /// is dropped.
    pub(super) fn register(
        outbox: &Arc<Outbox>,
        pending: &Arc<AtomicU32>,
        producer: u32,
        first_sequence: u64,
        count: u32,
    ) -> PendingPublish {
        pending.fetch_add(1, Ordering::AcqRel);
        outbox.state.lock().pending += 1;
        let outbox = Arc::clone(outbox);
        let pending = Arc::clone(pending);
        PendingPublish { outbox, pending, producer, first_sequence, count, result: None }
    }

    /// Queues the batch's ack or refusal for the client.
    pub(super) fn complete(mut self, result: Result<Appended, BatchFault>) {
        self.result = Some(result);
    }
}

impl Drop for PendingPublish {
    fn drop(&mut self) {
        let moved = || Err(BatchFault::Moved("the topic stopped; open the producer again".into()));
        let result = self.result.take().unwrap_or_else(moved);
        let producer = self.producer;
        let first_sequence = self.first_sequence;
        self.outbox.update_and_wake(|state| {
            self.pending.fetch_sub(1, Ordering::AcqRel);
            state.pending -= 1;
            match result {
                Ok(appended) => state.acknowledge(producer, first_sequence, appended),
                Err(fault) => {
                    let refused = refusal(producer, first_sequence, self.count, fault.into());
                    state.ready.refusals.push(refused);
                }
            }
            state.close_idle_producers();
        });
    }
}

/// Guard that queues the response to one settlement (acks, nacks, lease extensions) when dropped.
/// The client therefore gets a response even if the topic fails before it processes the settlement.
pub(super) struct PendingSettlement {
    outbox: Arc<Outbox>,
    consumer: u32,
    /// The queue number and the request ID of the settlement.
    request: (u32, u64),
    settled: Option<proto::Settled>,
}

impl PendingSettlement {
    /// Counts a consumer's settlement as pending until the returned guard is dropped.
    pub(super) fn register(
        outbox: &Arc<Outbox>,
        consumer: u32,
        queue: u32,
        id: u64,
    ) -> PendingSettlement {
        let mut state = outbox.state.lock();
        state.pending += 1;
        if let Some(consumer) = state.consumers.get_mut(&consumer) {
            consumer.pending += 1;
        }
        drop(state);
        PendingSettlement {
            outbox: Arc::clone(outbox),
            consumer,
            request: (queue, id),
            settled: None,
        }
    }

    /// Queues the settlement's response for the client.
    pub(super) fn complete(mut self, settled: proto::Settled) {
        self.settled = Some(settled);
    }
}

impl Drop for PendingSettlement {
    fn drop(&mut self) {
        let settled = self.settled.take().unwrap_or_else(|| {
            let failure =
                "the topic stopped before it processed this request; try again".to_owned();
            proto::Settled {
                queue: self.request.0,
                id: self.request.1,
                failure,
                ..Default::default()
            }
        });
        self.outbox.update_and_wake(|state| {
            state.pending -= 1;
            state.settled(settled);
            if let Some(consumer) = state.consumers.get_mut(&self.consumer) {
                consumer.pending -= 1;
                if consumer.pending == 0 && consumer.is_closing {
                    state.close_consumer(self.consumer);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_broker_access::shares::{Holder, Pool, Resource};
    use danube_core::Offset;

    fn take_responses(outbox: &Outbox) -> proto::BrokerFrame {
        outbox.state.lock().take_responses()
    }

    fn outbox_with(memory: u64) -> Outbox {
        Outbox::new(&Pool::new(Resource::ResponseBytes, memory).account(&Holder::Operator))
    }

    #[test]
    fn reading_pauses_while_unread_responses_exceed_the_share() {
        let outbox = Arc::new(outbox_with(80 << 10));
        let refuse_join = || {
            let refused = Refused::new(proto::Refusal::Invalid, "no");
            outbox.joined(1, "t".repeat(50 << 10), Err(refused));
            outbox.state.lock().reserve_capacity()
        };
        assert_eq!([refuse_join(), refuse_join()], [true, false]);
        take_responses(&outbox);
        assert!(refuse_join());
    }

    #[test]
    fn dropped_batch_is_refused() {
        let outbox = Arc::new(outbox_with(1 << 30));
        let pending = Arc::default();
        drop(PendingPublish::register(&outbox, &pending, 3, 7, 2));
        let refusals = take_responses(&outbox).refusals;
        let response = (refusals[0].producer, refusals[0].first_sequence, refusals[0].count);
        assert_eq!((response, refusals[0].refusal()), ((3, 7, 2), proto::Refusal::Moved));
        assert_eq!((outbox.state.lock().pending, pending.load(Ordering::Acquire)), (0, 0));
    }

    #[test]
    fn producer_closes_after_its_pending_batches() {
        let outbox = Arc::new(outbox_with(1 << 30));
        let pending = Arc::default();
        let publish = PendingPublish::register(&outbox, &pending, 3, 7, 2);
        outbox.close_producer(3, Arc::clone(&pending));
        outbox.close_producer(4, Arc::default());
        let closed = |frame: proto::BrokerFrame| -> Vec<u32> {
            frame.producers_closed.iter().map(|closed| closed.producer).collect()
        };
        assert_eq!(closed(take_responses(&outbox)), [4]);
        publish.complete(Ok(Appended { first: Offset(9), count: 2 }));
        let frame = take_responses(&outbox);
        assert_eq!(frame.acks.len(), 1);
        assert_eq!(closed(frame), [3]);
    }

    #[test]
    fn consumer_closes_after_its_pending_settlements() {
        let outbox = Arc::new(outbox_with(1 << 30));
        assert!(outbox.open_consumer(3, None) && !outbox.open_consumer(3, None));
        let settlements = [1, 2].map(|id| PendingSettlement::register(&outbox, 3, 9, id));
        outbox.close_consumer(3);
        let [first, second] = settlements;
        first.complete(proto::Settled { queue: 9, id: 1, ..Default::default() });
        assert_eq!(take_responses(&outbox).consumers_closed, []);
        drop(second);
        let frame = take_responses(&outbox);
        assert_eq!(frame.consumers_closed, [proto::ConsumerClosed { consumer: 3 }]);
        assert!(
            frame.settled[0].failure.contains("try again"),
            "a dropped settlement gets a failure response"
        );
    }

    #[tokio::test]
    async fn stream_yields_once_to_batch_responses() {
        use futures::{FutureExt, StreamExt};
        let outbox = Arc::new(outbox_with(1 << 30));
        let reading = tokio::spawn(std::future::pending::<()>());
        let mut frames = Frames::new(Arc::clone(&outbox), reading.abort_handle());
        for producer in [3, 4] {
            outbox.close_producer(producer, Arc::default());
            assert!(frames.next().now_or_never().is_none(), "the stream yields once");
            outbox.close_producer(producer + 10, Arc::default());
            let response = frames.next().await.expect("a frame").expect("no status");
            assert_eq!(response.rest.producers_closed.len(), 2, "later responses share the frame");
        }
        outbox.end(None);
        assert!(frames.next().await.is_none());
    }

    #[tokio::test]
    async fn unread_responses_apply_backpressure() {
        let outbox = outbox_with(1 << 30);
        outbox.wait_for_capacity().await;
        for sequence in 1..=PENDING_RESPONSES_MAX as u64 {
            let refused = Refused::new(proto::Refusal::Invalid, "no");
            outbox.refuse(3, sequence, 1, refused);
        }
        let capacity = outbox.wait_for_capacity();
        assert!(futures::FutureExt::now_or_never(capacity).is_none());
        take_responses(&outbox);
        outbox.drained.notify_one();
        outbox.wait_for_capacity().await;
    }
}
