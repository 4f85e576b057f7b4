//! The requests that a topic's actor accepts.
//!
//! A broker has thousands of mailboxes, each with preallocated slots, so requests must stay small;
//! large fields are boxed.

use super::describe::TopicDescription;
use super::settlement::{ClientSettlement, SettleCallback};
use super::stream::{ConsumerProtocol, QueueReader};
use super::tasks::TaskCall;
use danube_broker_access::shares::{Holder, Permit};
use danube_broker_access::token_ref::TokenRef;
use danube_catalog as catalog;
use danube_core::name::{ConsumerName, ProducerName};
use danube_core::sequence::{self, SequenceRefusal};
use danube_core::{
    ConsumerId, Fault, FaultKind, Offset, ProducerId, SubscriptionName, SubscriptionType,
    TopicPattern,
};
use danube_store::{Appended, RecordBatch};
use danube_wire::delivery::Envelope;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The channel on which the actor sends the response to a request.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Fault>>;

/// Whether a producer shares its topic with other producers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessMode {
    /// Other producers may publish to the topic too.
    Shared,
    /// No other producer may attach while this one is active.
    Exclusive,
}

/// A batch of messages from one producer, to be appended to a topic.
pub struct PublishBatch<D = PublishCallback> {
    pub producer: ProducerId,
    /// The records, including the producer's sequence numbers if it is idempotent.
    pub batch: RecordBatch,
    /// Arrival time of the batch, on the broker's clock.
    pub arrived: Duration,
    /// The batch's share of the publish memory budget, held until the publish completes.
    pub permit: Permit,
    pub done: D,
}

impl<D: FnOnce(Result<Appended, BatchFault>) + Send + 'static> PublishBatch<D> {
    /// Boxes the batch and its callback, for queueing in a mailbox or returning to the caller.
    pub(super) fn boxed(self) -> Box<PublishBatch> {
        let PublishBatch { producer, batch, arrived, permit, done } = self;
        Box::new(PublishBatch { producer, batch, arrived, permit, done: Box::new(done) })
    }
}

/// Callback invoked once, on any thread, with the result of publishing a batch.
pub(crate) type PublishCallback = Box<dyn FnOnce(Result<Appended, BatchFault>) + Send>;

/// Why a batch was not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchFault {
    /// The batch does not have the producer's next expected sequence number.
    Sequence(SequenceRefusal),
    /// This actor no longer serves the topic.
    Moved(String),
    /// Any other publish failure.
    Fault(Fault),
}

impl BatchFault {
    /// Returns the error class, which tells the producer whether to retry.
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

/// The result of opening an idempotent producer (one that sends sequence numbers).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenedProducer {
    /// The id under which the log deduplicates its batches.
    pub id: ProducerId,
    pub opened: sequence::OpenedProducer,
}

/// A newly opened consumer stream.
pub struct OpenedStream {
    pub reader: QueueReader,
    pub subscription: SubscriptionName,
    /// Metadata for encoding deliveries on the compatible API.
    pub envelope: Arc<Envelope>,
    /// The subscription's cursor when the stream was opened.
    pub cursor: Offset,
}

/// A request to attach a consumer to a subscription.
#[derive(Debug, Clone)]
pub struct Subscribe {
    pub subscription: SubscriptionName,
    pub kind: SubscriptionType,
    pub consumer: ConsumerName,
    pub key_filters: Vec<String>,
    /// Whether the client reconnects with only its consumer id, even after a broker restart.
    pub reconnects_by_id: bool,
    /// The pattern that matched this topic; `None` if the consumer subscribed by topic name.
    pub pattern: Option<TopicPattern>,
    /// The caller whose memory share is charged for the messages that wait for the consumer.
    pub holder: Holder,
    /// The consumer's access token. Revoking it releases the consumer's leases and other resources.
    pub token: Option<TokenRef>,
}

/// A request to a topic's actor.
pub enum TopicMessage {
    CreateProducer {
        name: ProducerName,
        mode: AccessMode,
        token: Option<TokenRef>,
        reply: Reply<ProducerId>,
    },
    /// Publishes to a non-reliable topic, which has no log.
    Publish(ProducerName, Box<PublishBatch>),
    /// Attaches an idempotent producer and fences its earlier streams.
    OpenProducer {
        name: ProducerName,
        mode: AccessMode,
        token: Option<TokenRef>,
        reply: Reply<OpenedProducer>,
    },
    /// Checks whether a consumer may attach, and returns the offset at which a new subscription
    /// would start.
    Admit {
        request: Box<Subscribe>,
        reply: Reply<Offset>,
    },
    /// Attaches a consumer after its subscription, `record`, has been committed to the catalog.
    Attach {
        request: Box<Subscribe>,
        record: Box<catalog::Subscription>,
        reply: Reply<ConsumerId>,
    },
    /// Opens the stream of an attached consumer.
    Open {
        consumer: ConsumerId,
        wire: Box<ConsumerProtocol>,
        token: Option<TokenRef>,
        reply: Reply<OpenedStream>,
    },
    /// Applies a client's acks, nacks and lease extensions. `done` is called once they are
    /// journaled.
    Settle {
        subscription: SubscriptionName,
        settlements: Vec<ClientSettlement>,
        done: SettleCallback,
    },
    /// Checks that a consumer is attached; fails with `NotFound` otherwise.
    ConsumerHealth {
        consumer: ConsumerId,
        reply: Reply<()>,
    },
    /// Checks that a producer is attached; fails with `NotFound` otherwise.
    ProducerHealth {
        producer: ProducerId,
        reply: Reply<()>,
    },
    /// Notifies the actor that the topic's catalog entry has changed.
    CatalogChanged,
    /// The catalog has a new revocation of tokens.
    TokensRevoked,
    /// Moves a subscription's cursor. `before` receives the previous cursor; `reply` is sent once
    /// the move is journaled.
    Seek {
        subscription: SubscriptionName,
        to: Offset,
        before: oneshot::Sender<Offset>,
        reply: Reply<()>,
    },
    /// Removes the messages below `to`, or as many of the oldest as can be purged in one journal
    /// frame. `reply` gets the offset that was reached, once that is journaled.
    Purge {
        to: Offset,
        reply: Reply<Offset>,
    },
    /// A task queue request.
    Tasks(Box<TaskCall>),
    Describe {
        reply: Reply<TopicDescription>,
    },
}

// Keep requests small: every topic's mailbox reserves space for them.
const _: () = assert!(size_of::<TopicMessage>() <= 64);
