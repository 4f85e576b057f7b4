//! What a topic's actor can be asked: a closed list.
//!
//! Law: a message is small, for a mailbox has room for some before any is sent, and there are
//! thousands of mailboxes; what is large is boxed.

use super::claim::{Claim, Settling};
use super::describe::TopicDescription;
use super::stream::{QueueReader, Wire};
use super::tasks::TaskCall;
use danube_catalog as catalog;
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::prefetch::Footprint;
use danube_core::sequence::{Opened, SequenceRefusal};
use danube_core::{
    ConsumerId, Fault, FaultKind, Offset, ProducerId, SubscriptionName, SubscriptionType,
    TopicPattern,
};
use danube_store::{Appended, RecordBatch};
use danube_wire::delivery::Envelope;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Where an answer goes.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Fault>>;

/// How many producers a topic admits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessMode {
    /// Any number.
    Shared,
    /// This one alone.
    Exclusive,
}

/// Messages of one producer on their way to the log.
pub struct PublishBatch<D = Published> {
    pub producer: ProducerId,
    /// Its records, which say who numbered them, if anybody did.
    pub batch: RecordBatch,
    /// When it arrived, on the broker's clock.
    pub arrived: Duration,
    /// The memory it holds until it is answered.
    pub permit: OwnedSemaphorePermit,
    pub done: D,
    /// What the answer touches.
    pub footprint: Footprint,
}

impl<D: FnOnce(Result<Appended, BatchFault>) + Send + 'static> PublishBatch<D> {
    /// As it waits in a mailbox, or comes back.
    pub(super) fn boxed(self) -> Box<PublishBatch> {
        let PublishBatch { producer, batch, arrived, permit, done, footprint } = self;
        Box::new(PublishBatch { producer, batch, arrived, permit, done: Box::new(done), footprint })
    }
}

/// Called once with what became of a batch, from whatever thread knows.
pub(crate) type Published = Box<dyn FnOnce(Result<Appended, BatchFault>) + Send>;

/// Why a batch was not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchFault {
    /// It is not the one that comes next.
    Sequence(SequenceRefusal),
    /// The topic is not served by this actor any more.
    Moved(String),
    /// Anything else.
    Fault(Fault),
}

impl BatchFault {
    /// What its producer should do.
    pub fn kind(&self) -> FaultKind {
        match self {
            BatchFault::Sequence(_) => FaultKind::Precondition,
            BatchFault::Moved(_) => FaultKind::Retry,
            BatchFault::Fault(fault) => fault.kind,
        }
    }
}

impl From<BatchFault> for Fault {
    fn from(fault: BatchFault) -> Fault {
        match fault {
            BatchFault::Sequence(why) => Fault::precondition(why.to_string()),
            BatchFault::Moved(why) => Fault::retry(why),
            BatchFault::Fault(fault) => fault,
        }
    }
}

/// A producer that numbers its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenedProducer {
    pub id: ProducerId,
    pub opened: Opened,
}

/// A consumer's queue, just opened.
pub struct OpenedStream {
    pub reader: QueueReader,
    pub subscription: SubscriptionName,
    /// For deliveries on the compatible wire.
    pub envelope: Arc<Envelope>,
    /// Where the subscription stands.
    pub cursor: Offset,
}

/// A wish to consume.
#[derive(Debug, Clone)]
pub struct Subscribe {
    pub subscription: SubscriptionName,
    pub kind: SubscriptionType,
    pub consumer: ConsumerName,
    pub key_filters: Vec<String>,
    /// Whether its client comes back with nothing but its number, also after a restart.
    pub by_number: bool,
    /// By which it came to the topic; `None` where it named it.
    pub pattern: Option<TopicPattern>,
}

/// What a topic's actor can be asked.
pub enum Message {
    CreateProducer {
        name: ProducerName,
        mode: AccessMode,
        reply: Reply<ProducerId>,
    },
    /// Publish to a topic that has no log.
    Publish(ProducerName, Box<PublishBatch>),
    /// Attach a producer that numbers its messages, and fence its earlier streams.
    OpenProducer {
        name: ProducerName,
        mode: AccessMode,
        reply: Reply<OpenedProducer>,
    },
    /// May this consumer attach, and where would a new subscription start?
    Admit {
        wish: Box<Subscribe>,
        reply: Reply<Offset>,
    },
    /// Attach it, now that the catalog knows `record`.
    Attach {
        wish: Box<Subscribe>,
        record: Box<catalog::Subscription>,
        reply: Reply<ConsumerId>,
    },
    /// Open the stream of an attached consumer.
    Open {
        consumer: ConsumerId,
        wire: Wire,
        reply: Reply<OpenedStream>,
    },
    /// A client says what has become of messages; it is answered when that is journaled.
    Settle {
        subscription: SubscriptionName,
        claims: Vec<Claim>,
        done: Settling,
    },
    /// Does the topic know this consumer? Refused with `NotFound` if not.
    ConsumerHealth {
        consumer: ConsumerId,
        reply: Reply<()>,
    },
    /// Does the topic know this producer? Refused with `NotFound` if not.
    ProducerHealth {
        producer: ProducerId,
        reply: Reply<()>,
    },
    /// The catalog has something new for the topic.
    CatalogChanged,
    /// Put the cursor. `before` hears where it was; the reply comes when that is journaled.
    Seek {
        subscription: SubscriptionName,
        to: Offset,
        before: oneshot::Sender<Offset>,
        reply: Reply<()>,
    },
    /// Remove everything below `to`; the reply comes when that is journaled.
    Purge {
        to: Offset,
        reply: Reply<()>,
    },
    /// Something about tasks.
    Tasks(Box<TaskCall>),
    Describe {
        reply: Reply<TopicDescription>,
    },
}

// Room for 32 messages is made with each mailbox.
const _: () = assert!(size_of::<Message>() <= 64);
