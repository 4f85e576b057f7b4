//! The writing half of a stream: buffers responses and sends them to the client together with
//! deliveries.
//!
//! Responses come from the log's completions, from topics and from the reading half. Deliveries
//! stay in the consumers' queues until there is credit, and [`FairScheduler`] schedules those
//! queues fairly.
//!
//! Invariant: every batch or settlement passed to a topic gets exactly one response. Deliveries
//! exceed the client's credit by at most one message that starts within it. The buffer for a client
//! that does not read is bounded.

mod frames;
mod pending;
mod queues;

pub(super) use frames::Frames;
pub(super) use pending::{PendingPublish, PendingSettlement};
pub(super) use queues::ReattachRequest;

use super::refusal::Refused;
use danube_broker_access::shares::{Account, Permit};
use danube_broker_topics::FastMap;
use danube_core::scheduler::FairScheduler;
use danube_core::{Fault, Reason, SubscriptionName, TopicId, TopicPattern};
use danube_wire::proto::stream as proto;
use parking_lot::Mutex;
use queues::DeliveryQueue;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Waker;
use tokio::sync::Notify;
use tonic::Status;

/// Limit on unsent responses, and separately on requests that await a topic's response. At either
/// limit the stream stops reading requests. The refusals of one batch can exceed it.
const PENDING_RESPONSES_MAX: usize = 16_384;
/// Maximum number of pending settlement responses for which an outgoing frame preallocates space.
const SETTLED_RESERVE_LEN: usize = 63;
/// The estimated memory of an unsent response, without its texts.
const RESPONSE_BYTES: u64 = 64;
/// The memory of unsent responses is charged in steps of this size. The first step is part of what
/// every stream costs.
const CHARGE_STEP_BYTES: u64 = 16 << 10;
/// By how many bytes the strings in unsent responses may exceed the client's memory share. Beyond
/// that the stream ends, because responses cannot wait for memory.
const UNCOVERED_BYTES_MAX: u64 = 64 << 10;

/// The state that both halves of a stream share: unsent responses and the consumers' delivery
/// queues.
pub(super) struct Outbox {
    state: Mutex<OutboxState>,
    /// The client's memory account, to which its unsent responses are charged.
    account: Account,
    /// Notified when the writing half has drained the buffered responses.
    drained: Notify,
    /// Notified when the unsent responses have outgrown the client's share of memory.
    overflowed: Notify,
    /// Notified when dormant queues need to be reattached to their topics.
    reattach_needed: Notify,
}

#[derive(Default)]
struct OutboxState {
    ready: proto::BrokerFrame,
    /// The total size of the strings and lists in the unsent responses (`ready`).
    text_bytes: usize,
    /// The memory charged for the unsent responses in `ready`. `None` once the stream has ended.
    memory: Option<Permit>,
    /// Set once the unsent responses exceed the client's memory share. The client gets only this
    /// error from then on, so that it sees no gap in its responses.
    overflow: Option<Fault>,
    /// Number of batches and settlements that were passed to a topic and await its response.
    pending: usize,
    /// Closing producers, each with its count of pending batches. The close is confirmed when that
    /// reaches zero.
    closing: Vec<(u32, Arc<AtomicU32>)>,
    /// The topic of each open producer, by producer number.
    producers: FastMap<u32, TopicId>,
    consumers: FastMap<u32, StreamConsumer>,
    scheduler: FairScheduler,
    queues: FastMap<u32, DeliveryQueue>,
    reattach_requests: Vec<ReattachRequest>,
    /// The workers' delivery queues whose streams from their topics may have ended. They are
    /// checked regardless of credit, because a busy worker has none and must still rejoin in time
    /// to keep its leases.
    ended_queues: Vec<u32>,
    last_queue: u32,
    waker: Option<Waker>,
    end: Option<Result<(), StreamError>>,
    is_end_sent: bool,
    /// Whether the stream ends without waiting for pending responses.
    is_abandoned: bool,
}

#[derive(Default)]
struct StreamConsumer {
    /// `None` if the consumer's open request was invalid.
    subscription: Option<SubscriptionName>,
    /// Number of this consumer's settlements that await a response.
    pending: usize,
    /// Whether to close the consumer as soon as it has no pending settlements.
    is_closing: bool,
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

    /// Waits until the outbox has capacity for more responses. This is the stream's backpressure.
    pub(super) async fn wait_for_capacity(&self) {
        loop {
            let notified = self.drained.notified();
            if self.state.lock().reserve_capacity() {
                return;
            }
            notified.await;
        }
    }

    /// Detaches the stream's consumers now, and ends the stream once all pending responses are
    /// sent.
    pub(super) fn end(&self, error: Option<StreamError>) {
        let queues = self.update_and_wake(|state| {
            state.end = Some(error.map_or(Ok(()), Err));
            state.memory = None;
            mem::take(&mut state.queues)
        });
        drop(queues);
    }

    /// Waits until the unsent responses have outgrown the client's share, and drops them. The
    /// stream must end then.
    pub(super) async fn discard_on_overflow(&self) {
        self.overflowed.notified().await;
        self.state.lock().take_responses();
    }

    /// Lets the stream end without waiting for pending responses, which may never arrive.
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

    /// Registers a consumer. Returns `false` if the stream already has a consumer with that
    /// number.
    pub(super) fn open_consumer(
        &self,
        consumer: u32,
        subscription: Option<SubscriptionName>,
    ) -> bool {
        let entry = StreamConsumer { subscription, ..StreamConsumer::default() };
        let mut state = self.state.lock();
        state.scheduler.add_consumer(consumer) && state.consumers.insert(consumer, entry).is_none()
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

    /// Takes back a consumer's message credit, and queues a `Withdrawn` response. No delivery that
    /// used the credit can follow that response, because deliveries are dequeued only as their
    /// frame is sent.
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

    /// Queues a settlement response that needs no round trip to the topic.
    pub(super) fn settled(&self, settled: proto::Settled) {
        self.update_and_wake(|state| state.settled(settled, Vec::new()));
    }

    /// Closes a consumer once all its pending settlements have a response.
    pub(super) fn close_consumer(&self, consumer: u32) {
        self.update_and_wake(|state| match state.consumers.get_mut(&consumer) {
            Some(entry) if entry.pending > 0 => entry.is_closing = true,
            _ => state.close_consumer(consumer),
        });
    }
}

pub(super) fn refusal(
    producer: u32,
    first_sequence: u64,
    count: u32,
    refused: Refused,
) -> proto::PublishRefusal {
    let Refused { refusal, reason, code, retry_after_ms } = refused;
    let reason_code = code.to_string();
    let refusal = refusal.into();
    proto::PublishRefusal {
        producer,
        first_sequence,
        count,
        refusal,
        reason,
        retry_after_ms,
        reason_code,
    }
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
            + ready.demands.len()
            + ready.recalls.len();
        of_producers + of_consumers
    }

    /// Charges the unsent responses, and returns whether the stream may add more.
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

    /// Charges the memory of large unsent responses at once. Returns true only when they first
    /// exceed the client's share.
    fn begins_to_overflow(&mut self) -> bool {
        let covered = self.memory.as_ref().map_or(0, Permit::amount);
        if self.text_bytes as u64 <= covered + UNCOVERED_BYTES_MAX || self.overflow.is_some() {
            return false;
        }
        let Err(refusal) = self.charge() else { return false };
        let message = format!("a response was dropped, because {}", refusal.message);
        self.overflow = Some(Fault::retry(message).because(Reason::ResponseDropped));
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

    /// Queues the response to a settlement that has failed as a whole.
    fn settlement_failed(&mut self, queue: u32, id: u64, fault: Fault) {
        self.ready.settle_reason_codes.push(fault.reason.to_string());
        let settled = proto::Settled { queue, id, failure: fault.message, ..Default::default() };
        self.settled(settled, Vec::new());
    }

    /// Queues a settlement's response and its refusals together, so that they share a frame.
    fn settled(&mut self, settled: proto::Settled, refused: Vec<proto::AppendRefusal>) {
        let proto::Settled { queue, id, stale, extended, failure, .. } = &settled;
        let has_news = !(stale.is_empty() && extended.is_empty() && refused.is_empty());
        if *id > 0 || has_news || !failure.is_empty() {
            self.text_bytes += size_of_val(stale.as_slice()) + size_of_val(extended.as_slice());
            if !refused.is_empty() {
                let size =
                    |refusal: &proto::AppendRefusal| size_of_val(refusal) + refusal.message.len();
                self.text_bytes += refused.iter().map(size).sum::<usize>();
                let refusals = proto::SettleRefusals { queue: *queue, id: *id, refused };
                self.ready.settle_refusals.push(refusals);
            }
            if self.ready.settled.is_empty() {
                // Preallocate for the responses to pending requests too. Most of them wait for the
                // same journal write, and so will go into this frame.
                self.ready.settled.reserve_exact(1 + self.pending.min(SETTLED_RESERVE_LEN));
            }
            self.ready.settled.push(settled);
        }
    }
}

/// Why a stream has ended early.
#[derive(Debug, Clone)]
pub(super) enum StreamError {
    /// The broker cannot serve the stream any more.
    Broker(Fault),
    /// The client's side of the stream has failed or has broken the protocol.
    Client(Status),
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_broker_access::shares::{Holder, Pool, Resource};
    use danube_core::Offset;
    use danube_store::Appended;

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
        let refused = vec![proto::AppendRefusal::default()];
        first.complete(proto::Settled { queue: 9, id: 1, ..Default::default() }, refused.clone());
        let frame = take_responses(&outbox);
        assert_eq!(frame.settled.len(), 1);
        assert_eq!(frame.settle_refusals, [proto::SettleRefusals { queue: 9, id: 1, refused }]);
        assert_eq!(frame.consumers_closed, []);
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
