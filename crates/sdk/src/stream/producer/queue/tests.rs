//! Tests the send queue against a model broker that refuses batches, loses responses and
//! disconnects.

use super::*;
use crate::stream::producer::batch::Resolution;
use danube_wire::proto::stream::{self as proto, PublishAck, PublishRefusal, Refusal};
use futures::FutureExt;
use proptest::prelude::*;
use prost::Message as _;
use std::collections::BTreeMap;

const TIMEOUT: Duration = Duration::from_secs(30);
const MS: Duration = Duration::from_millis(1);

fn limits(batch_messages_max: u32) -> BatchLimits {
    let batch_bytes_max = 1 << 16;
    let linger = Duration::ZERO;
    BatchLimits { batch_messages_max, batch_bytes_max, linger, timeout: TIMEOUT }
}

fn queue(limits: BatchLimits) -> SendQueue {
    SendQueue::new("producer `p` on topic `/n/t`".into(), "/n/t".into(), limits)
}

fn opened(last_sequence: u64) -> ProducerOpened {
    ProducerOpened {
        last_sequence,
        window_batches: 4,
        window_bytes: 1 << 20,
        ..ProducerOpened::default()
    }
}

fn put(queue: &mut SendQueue, number: u32, now: Instant) -> Receipt {
    let payload = number.to_be_bytes();
    let message = Message { payload: &payload, ..Message::default() };
    queue.put(&message, || now).expect("the producer is open").expect("the window has capacity")
}

fn take(queue: &mut SendQueue, now: Instant) -> Vec<Batch> {
    let mut out = Vec::new();
    queue.take(1, now, &mut FrameBudget::full(), &mut out);
    out
}

fn numbers(batch: &Batch) -> Vec<u32> {
    let bytes = batch.messages.bytes();
    let number = |range| {
        let message = proto::Message::decode(bytes.slice(range)).expect("a valid message");
        u32::from_be_bytes(message.payload[..].try_into().expect("four bytes"))
    };
    batch.messages.ranges().map(number).collect()
}

fn deliver_outcomes(queue: &mut SendQueue) {
    queue.resolutions().into_iter().for_each(Resolution::deliver);
}

/// How the simulated broker responds to the next publish batch.
#[derive(Debug, Clone, Copy)]
enum BrokerBehavior {
    Store,
    Retry,
    /// The simulated broker rejects one message of the batch as invalid and stores the others.
    RejectOne(u32),
}

#[derive(Debug, Clone)]
enum Step {
    Put(u32),
    Send,
    Handle(BrokerBehavior),
    /// A test step that delivers this many queued broker responses to the producer.
    Respond(usize),
    /// A test step that advances the simulated clock by this many milliseconds.
    Wait(u64),
    /// A test step that drops the connection, which loses the batches and responses in transit, and
    /// reconnects the producer.
    Break,
}

#[derive(Debug)]
enum ModelResponse {
    Ack(PublishAck),
    Refusal(PublishRefusal),
}

/// A model broker that follows the protocol's sequencing and deduplication rules.
#[derive(Debug, Default)]
struct ModelBroker {
    log: Vec<u32>,
    last_sequence: u64,
    /// The responses to each accepted batch, keyed by its first sequence number. They are sent
    /// again if the batch arrives a second time.
    history: BTreeMap<u64, Vec<(u64, u32, Option<u64>)>>,
    wire: VecDeque<Batch>,
    responses: VecDeque<ModelResponse>,
}

impl ModelBroker {
    fn handle(&mut self, behavior: BrokerBehavior) {
        let Some(batch) = self.wire.pop_front() else { return };
        let first = batch.first_sequence;
        let count = batch.messages.count();
        let expected = self.last_sequence + 1;
        let refusal = match behavior {
            _ if first < expected => {
                let parts = self.history.get(&first).expect("a resent batch has the same range");
                return parts.clone().into_iter().for_each(|part| self.respond(part));
            }
            _ if first > expected => Refusal::OutOfOrder,
            BrokerBehavior::Retry => Refusal::Retry,
            BrokerBehavior::Store | BrokerBehavior::RejectOne(_) => {
                let rejected_index = match behavior {
                    BrokerBehavior::RejectOne(index) => index % count,
                    _ => count,
                };
                return self.store(&batch, rejected_index);
            }
        };
        self.refuse(first, count, refusal);
    }

    fn store(&mut self, batch: &Batch, rejected_index: u32) {
        let first = batch.first_sequence;
        let count = batch.messages.count();
        let mut parts = Vec::new();
        let all = numbers(batch);
        for (range, is_rejected) in [
            (0..rejected_index, false),
            (rejected_index..(rejected_index + 1).min(count), true),
            (rejected_index + 1..count, false),
        ] {
            if range.is_empty() {
                continue;
            }
            let offset = (!is_rejected).then_some(self.log.len() as u64);
            if !is_rejected {
                self.log.extend(&all[range.start as usize..range.end as usize]);
            }
            parts.push((first + u64::from(range.start), range.end - range.start, offset));
        }
        self.last_sequence = first + u64::from(count) - 1;
        parts.iter().for_each(|part| self.respond(*part));
        self.history.insert(first, parts);
    }

    fn respond(&mut self, (first_sequence, count, offset): (u64, u32, Option<u64>)) {
        match offset {
            Some(first_offset) => self.responses.push_back(ModelResponse::Ack(PublishAck {
                producer: 1,
                first_sequence,
                first_offset,
                count,
            })),
            None => self.refuse(first_sequence, count, Refusal::Invalid),
        }
    }

    fn refuse(&mut self, first_sequence: u64, count: u32, refusal: Refusal) {
        self.responses.push_back(ModelResponse::Refusal(PublishRefusal {
            reason_code: String::new(),
            producer: 1,
            first_sequence,
            count,
            refusal: refusal.into(),
            reason: "because".into(),
            retry_after_ms: 2,
        }));
    }
}

struct Simulation {
    queue: SendQueue,
    broker: ModelBroker,
    now: Instant,
    receipts: Vec<Receipt>,
}

impl Simulation {
    fn new() -> Simulation {
        let mut queue = queue(limits(3));
        queue.attached(&opened(0), "");
        Simulation {
            queue,
            broker: ModelBroker::default(),
            now: Instant::now(),
            receipts: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Put(count) => {
                for _ in 0..count {
                    let number = self.receipts.len() as u32;
                    self.receipts.push(put(&mut self.queue, number, self.now));
                }
            }
            Step::Send => self.broker.wire.extend(take(&mut self.queue, self.now)),
            Step::Handle(behavior) => self.broker.handle(behavior),
            Step::Respond(count) => (0..count).for_each(|_| self.deliver_response()),
            Step::Wait(ms) => {
                self.now += Duration::from_millis(ms);
                if let QueueAction::Reopen(_) = self.queue.expire(self.now) {
                    self.attach_again();
                }
            }
            Step::Break => self.attach_again(),
        }
        deliver_outcomes(&mut self.queue);
    }

    fn deliver_response(&mut self) {
        match self.broker.responses.pop_front() {
            None => {}
            Some(ModelResponse::Ack(ack)) => self.queue.acked(&ack),
            Some(ModelResponse::Refusal(refusal)) => match self.queue.refused(refusal, self.now) {
                QueueAction::Continue => {}
                QueueAction::Reopen(_) => self.attach_again(),
                QueueAction::Fail(error) => panic!("{error}"),
            },
        }
    }

    fn attach_again(&mut self) {
        self.queue.detached();
        self.broker.wire.clear();
        self.broker.responses.clear();
        self.queue.attached(&opened(self.broker.last_sequence), "");
    }

    /// Runs the simulation without injecting further faults until every message has its result.
    fn heal(&mut self) {
        for _ in 0..1_000 {
            if self.queue.is_empty() {
                return;
            }
            for step in
                [Step::Wait(5), Step::Send, Step::Handle(BrokerBehavior::Store), Step::Respond(4)]
            {
                self.step(step);
            }
        }
        panic!("a message never got a result: {:?}", self.queue);
    }
}

fn behaviors() -> impl Strategy<Value = BrokerBehavior> {
    prop_oneof![
        4 => Just(BrokerBehavior::Store),
        2 => Just(BrokerBehavior::Retry),
        1 => any::<u32>().prop_map(BrokerBehavior::RejectOne),
    ]
}

fn steps(wait_ms: std::ops::Range<u64>) -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (1_u32..8).prop_map(Step::Put),
        5 => Just(Step::Send),
        6 => behaviors().prop_map(Step::Handle),
        6 => (1_usize..4).prop_map(Step::Respond),
        3 => wait_ms.prop_map(Step::Wait),
        1 => Just(Step::Break),
    ];
    prop::collection::vec(step, 0..80)
}

proptest! {
    #[test]
    fn every_message_is_stored_once_and_in_order(steps in steps(0..4)) {
        let mut simulation = Simulation::new();
        steps.into_iter().for_each(|step| simulation.step(step));
        simulation.heal();
        let mut expected = Vec::new();
        for (number, receipt) in simulation.receipts.into_iter().enumerate() {
            match receipt.now_or_never().expect("every receipt is resolved") {
                Ok(id) => {
                    prop_assert_eq!(id.offset(), expected.len() as u64);
                    expected.push(number as u32);
                }
                Err(Error::Refused { .. }) => {}
                Err(other) => panic!("{other}"),
            }
        }
        prop_assert_eq!(simulation.broker.log, expected);
    }

    /// Even with timeouts, every acknowledged message is at its reported offset, and nothing is
    /// stored twice or out of order.
    #[test]
    fn timed_out_messages_are_stored_at_most_once(steps in steps(0..20_000)) {
        let mut simulation = Simulation::new();
        steps.into_iter().for_each(|step| simulation.step(step));
        simulation.heal();
        let log = &simulation.broker.log;
        prop_assert!(log.is_sorted_by(|one, next| one < next), "{:?}", log);
        for (number, receipt) in simulation.receipts.into_iter().enumerate() {
            if let Ok(id) = receipt.now_or_never().expect("every receipt is resolved") {
                prop_assert_eq!(log[id.offset() as usize], number as u32);
            }
        }
    }
}

#[test]
fn messages_form_one_batch_while_four_small_batches_are_in_flight() {
    let now = Instant::now();
    let mut queue = queue(limits(100));
    queue.attached(&opened(0), "");
    let mut receipts = Vec::new();
    for number in 0..4 {
        receipts.push(put(&mut queue, number, now));
        assert_eq!(take(&mut queue, now).len(), 1);
    }
    for number in 4..50 {
        receipts.push(put(&mut queue, number, now));
    }
    assert!(take(&mut queue, now).is_empty(), "four small batches are in flight");
    queue.acked(&PublishAck { producer: 1, first_sequence: 1, first_offset: 0, count: 1 });
    let [batch] = &take(&mut queue, now)[..] else { panic!("expected exactly one batch") };
    assert_eq!((batch.first_sequence, batch.messages.count()), (5, 46));
}

#[test]
fn a_batch_lingers_until_it_is_full_or_time_is_up() {
    let now = Instant::now();
    let mut queue = queue(BatchLimits { linger: 5 * MS, ..limits(2) });
    queue.attached(&opened(0), "");
    let _first = put(&mut queue, 0, now);
    assert!(!queue.may_send(now) && queue.next_deadline(now) == Some(now + 5 * MS));
    assert!(queue.may_send(now + 5 * MS));
    let _second = put(&mut queue, 1, now);
    assert!(queue.may_send(now), "a full batch does not linger");
}

#[test]
fn window_admits_one_message_then_applies_backpressure() {
    let now = Instant::now();
    let mut queue = queue(limits(100));
    queue.attached(&ProducerOpened { window_bytes: 10, ..opened(0) }, "");
    let _first = put(&mut queue, 0, now);
    let second = queue.put(&Message { payload: b"second", ..Message::default() }, || now);
    assert!(second.expect("the producer is open").is_none());
}

#[test]
fn a_partly_refused_batch_resends_only_the_refused_messages() {
    let now = Instant::now();
    let mut queue = queue(limits(4));
    queue.attached(&opened(0), "");
    let receipts: Vec<_> = (0..4).map(|number| put(&mut queue, number, now)).collect();
    assert_eq!(take(&mut queue, now).len(), 1);
    queue.acked(&PublishAck { producer: 1, first_sequence: 1, first_offset: 7, count: 2 });
    let refusal = PublishRefusal {
        first_sequence: 3,
        count: 2,
        refusal: Refusal::Overloaded.into(),
        retry_after_ms: 50,
        ..PublishRefusal::default()
    };
    assert!(matches!(queue.refused(refusal, now), QueueAction::Continue));
    assert_eq!(queue.next_deadline(now), Some(now + 50 * MS));
    assert!(take(&mut queue, now).is_empty());
    let [rest] = &take(&mut queue, now + 50 * MS)[..] else { panic!("expected one resent batch") };
    assert_eq!((rest.first_sequence, numbers(rest)), (3, vec![2, 3]));
    queue.acked(&PublishAck { producer: 1, first_sequence: 3, first_offset: 9, count: 2 });
    deliver_outcomes(&mut queue);
    assert!(queue.is_empty());
    for (receipt, offset) in receipts.into_iter().zip(7..) {
        assert_eq!(receipt.now_or_never().expect("resolved").expect("stored").offset(), offset);
    }
}

#[test]
fn timeout_error_includes_the_last_refusal() {
    let now = Instant::now();
    let mut queue = queue(limits(4));
    queue.attached(&opened(0), "");
    let receipt = put(&mut queue, 0, now);
    assert_eq!(take(&mut queue, now).len(), 1);
    let refusal = PublishRefusal {
        first_sequence: 1,
        count: 1,
        refusal: Refusal::Retry.into(),
        reason: "the disk is full".into(),
        ..PublishRefusal::default()
    };
    assert!(matches!(queue.refused(refusal, now), QueueAction::Continue));
    queue.expire(now + TIMEOUT);
    deliver_outcomes(&mut queue);
    let error = receipt.now_or_never().expect("resolved").expect_err("the publish times out");
    assert!(error.to_string().contains("last refused: the disk is full"), "{error}");
}
