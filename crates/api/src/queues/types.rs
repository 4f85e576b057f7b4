//! The requests and replies of the [`QueueService`](super::QueueService).

use danube_broker_access::guard::{AuthResource, AuthorizableRequest, resource_of_receipt};
pub use danube_broker_access::pull_source::PullSource;
use danube_catalog::Catalog;
use danube_catalog::change::RetryPolicy;
use danube_core::delivery::{AttemptTerms, LeaseReceipt};
use danube_core::name::ConsumerName;
use danube_core::{
    Delivery, Fault, Offset, Position, SubscriptionName, SubscriptionType, TopicId, TopicName,
};
use danube_wire::peer::ReplayOrigin;
pub use danube_wire::proto::queue::{Ack, Extend, Nack, Park};
pub use danube_wire::proto::stream::Message;
use danube_wire::proto::stream::{AppendRefusal, Output, Step};
use danube_wire::record::idempotency::KeySeed;
use std::num::NonZeroU32;

/// Stores messages in a topic or a partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Publish {
    pub topic: TopicName,
    /// A `publish_time` of 0 means now.
    pub messages: Vec<Message>,
    /// Tags the messages with the latest schema of this subject.
    pub schema_subject: Option<String>,
    pub if_missing: MissingTopic,
    /// Refuses a topic that stores no messages.
    pub must_store: bool,
    /// Refuses a topic that does not fsync before it acknowledges.
    pub must_sync: bool,
    pub sequence: Option<ProducerSequence>,
    /// Whether `sequence` alone identifies a repeat, whatever its messages are.
    pub compares_by_number: bool,
    /// Whether the messages retry dead letters, and keep the broker's attributes. Never set it at a
    /// client's request.
    pub is_retry: bool,
    /// With `is_retry`, the dead letter of each message. A repeat stores no copy twice.
    pub replays: Vec<ReplayOrigin>,
}

impl Publish {
    /// Returns a request that creates a missing topic as a task queue, and has no other options.
    pub fn new(topic: TopicName, messages: Vec<Message>) -> Publish {
        Publish {
            topic,
            messages,
            schema_subject: None,
            if_missing: MissingTopic::CreateQueue,
            must_store: false,
            must_sync: false,
            sequence: None,
            compares_by_number: false,
            is_retry: false,
            replays: Vec::new(),
        }
    }
}

/// What a publish does if its topic does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingTopic {
    Fail,
    CreateQueue,
    /// Create the topic as a producer with this delivery mode would.
    CreateAs(Delivery),
}

/// A producer name and sequence number, with which an unchanged retry of a publish stores nothing
/// twice and returns the same ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProducerSequence {
    pub(super) producer: String,
    /// The sequence number of the request's first message.
    pub(super) first: u64,
}

/// For each message of a publish, in order, its id or why it was refused.
pub type Published = Vec<Result<MessageId, Fault>>;

/// Identifies a stored message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageId {
    /// The topic or partition.
    pub topic: TopicName,
    /// The topic's id, which differs between topics that have had the same name.
    pub topic_id: TopicId,
    pub offset: Offset,
}

/// Leases messages of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pull {
    pub source: PullSource,
    pub subscription: SubscriptionName,
    /// The most messages to lease.
    pub max: u32,
    /// The pull takes no further message from a partition once it has taken this many bytes from
    /// it.
    pub bytes_max: Option<u32>,
    /// How long to wait for the first message.
    pub wait_ms: u64,
    /// The duration of the leases. `None` takes the subscription's ack timeout.
    pub lease_ms: Option<u64>,
    pub retry: Option<RetryPolicy>,
    /// The worker name that task listings show for these leases.
    pub worker: Option<ConsumerName>,
    pub creates: PullCreates,
    /// Leases nothing: `worker` has stopped, and no longer counts as a consumer.
    pub leave: bool,
    /// Leases nothing, and waits until a pull is likely to get a message.
    pub peek: bool,
    /// If set, this pull leases nothing and only ends the pending long polls of `worker` on
    /// `source`.
    pub interrupt: bool,
    /// This pull gets nothing while the subscription has this many leases. `None` takes the
    /// default.
    pub leases_max: Option<u32>,
    /// Whether a `KeyShared` subscription may return several messages with the same routing key.
    pub batches_keys: bool,
    /// Whether the oldest message of a routing key may be redelivered while later ones are leased.
    /// `PullRequest.allows_overlap` in `queue.proto` has the full rules.
    pub allows_overlap: bool,
    /// Whether the client runs a *suspect*, a task that may have crashed its workers, alone. It
    /// then gets suspects on *standby*: losing the worker before one starts costs it no attempt.
    pub isolates_suspects: bool,
    /// If this pull was split off from a pull on a pattern or a partitioned topic, that pattern or
    /// topic.
    pub part_of: Option<PullSource>,
    pub options: SubscriptionOptions,
}

/// What a pull requires of its subscription.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SubscriptionOptions {
    /// `None` keeps any type, and creates a shared subscription.
    pub kind: Option<SubscriptionType>,
    /// Where a new subscription starts. `None` takes the default.
    pub start: Option<Position>,
    /// Whether the client's handler is a workflow, which an ordered subscription refuses.
    pub runs_workflows: bool,
    /// Whether the application has not named the subscription, which only a task queue accepts.
    pub is_default_subscription: bool,
    /// Whether a pattern leaves out the topics whose subscription has one active consumer.
    pub splits_pattern: bool,
}

impl Pull {
    /// Returns a pull of one message that does not wait, and creates what is missing.
    pub fn new(source: PullSource, subscription: SubscriptionName) -> Pull {
        Pull {
            source,
            subscription,
            max: 1,
            bytes_max: None,
            wait_ms: 0,
            lease_ms: None,
            retry: None,
            worker: None,
            creates: PullCreates::TopicAndSubscription,
            leave: false,
            peek: false,
            interrupt: false,
            leases_max: None,
            batches_keys: false,
            allows_overlap: false,
            isolates_suspects: false,
            part_of: None,
            options: SubscriptionOptions::default(),
        }
    }
}

/// What a pull creates if it is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullCreates {
    Nothing,
    Subscription,
    /// Create the subscription. Also create the topic if a template matches it or the caller may
    /// publish to it.
    TopicAndSubscription,
}

/// The reply to a [`Pull`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pulled {
    pub leases: Vec<Lease>,
    /// A warning for the client, such as that an operator's failure policy overrides the pull's
    /// retry policy.
    pub warning: Option<String>,
    /// For a peek, whether a pull is likely to get a message.
    pub is_ready: bool,
    /// Names some of the topics or partitions that have refused the pull, each with the cause.
    pub left_out: Vec<String>,
    /// The subscription's type. `None` for a pattern.
    pub kind: Option<SubscriptionType>,
}

impl Pulled {
    /// Returns whether messages were leased or, for a peek, are ready.
    pub(super) fn has_found(&self) -> bool {
        self.is_ready || !self.leases.is_empty()
    }
}

/// A leased message.
#[derive(Debug, Clone, PartialEq)]
pub struct Lease {
    /// The topic or partition.
    pub topic: TopicName,
    /// Identifies the lease. It includes the message's offset and the number of this attempt.
    pub receipt: LeaseReceipt,
    /// The duration of the lease that the broker granted, in milliseconds.
    pub lease_ms: u64,
    pub terms: AttemptTerms,
    pub message: Message,
    /// The partition's seed for the idempotency keys of tasks.
    pub key_seed: Option<KeySeed>,
}

impl Lease {
    pub fn idempotency_key(&self) -> Option<String> {
        self.key_seed.map(|seed| seed.key_of_message(self.receipt.offset, &self.message))
    }
}

/// Ends or extends leases of any topics. Those of one message are applied in order.
#[derive(Debug, Clone, PartialEq)]
pub struct Settle(pub Vec<Settlement>);

/// What to do with one lease.
#[derive(Debug, Clone, PartialEq)]
pub struct Settlement {
    pub receipt: LeaseReceipt,
    pub action: Action,
}

/// What a [`Settlement`] does.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    Ack(Ack),
    Nack(Nack),
    Extend(Extend),
    Park(Park),
    Record(Box<Step>),
    Emit(Box<Output>),
}

/// The outcome of a [`Settlement`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settled {
    /// Whether the request had no effect because the delivery had already ended.
    pub is_stale: bool,
    /// The duration that an extension was granted.
    pub lease_ms: u64,
    /// Why the task's steps or output were refused. It is set in the outcome of every settlement of
    /// that task.
    pub refusal: Option<Box<AppendRefusal>>,
}

/// Reads one partition without a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    pub topic: TopicName,
    pub from: Position,
    /// The most messages to return. `None` takes the default.
    pub max: Option<u32>,
    /// How long to wait for the first message.
    pub wait_ms: u64,
}

/// The reply to a [`Read`].
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    pub messages: Vec<Stored>,
    /// The offset from which to continue.
    pub next: Offset,
    /// The topic's id, which differs between topics that have had the same name.
    pub topic_id: TopicId,
}

/// A message of a [`Page`].
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    pub offset: Offset,
    pub message: Message,
}

/// Attaches a named consumer to a subscription, which is created if it is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attach {
    pub source: PullSource,
    pub subscription: SubscriptionName,
    pub consumer: ConsumerName,
    /// The type that the subscription must have. `None` accepts any, and creates a shared one.
    pub kind: Option<SubscriptionType>,
    /// Whether the client lets a suspect, a message that may have crashed it, run alone.
    pub isolates_suspects: bool,
    /// Patterns of the routing keys that the consumer accepts. Empty accepts all.
    pub key_filters: Vec<String>,
    /// Whether the client reports which messages reach its application, and obeys recalls.
    pub reports_starts: bool,
    pub worker: Option<AttachedWorker>,
    pub retry: Option<RetryPolicy>,
    /// Whether the client has listed this pattern before, so that each topic that lacks the
    /// subscription is new.
    pub is_refresh: bool,
    /// Whether to list only the topics that a pull with the same [flag](SubscriptionOptions) leaves
    /// out of this pattern.
    pub splits_pattern: bool,
    /// Whether the client's application also gets the messages of other topics.
    pub has_other_topics: bool,
    /// Where a new subscription starts. `None` takes the topic's default.
    pub start: Option<Position>,
    /// Creates a missing topic with this delivery mode, if the caller may publish to it.
    pub create_as: Option<Delivery>,
}

/// The options of an attached consumer that is a worker, whose leases are journaled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttachedWorker {
    /// The most messages that it holds at once.
    pub concurrency: NonZeroU32,
    /// As in [`SubscriptionOptions`].
    pub is_default_subscription: bool,
    /// Whether `concurrency` is only what the worker can run, and not its user's choice.
    pub has_default_concurrency: bool,
    /// As in [`SubscriptionOptions`].
    pub runs_workflows: bool,
}

/// The reply to an [`Attach`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attached {
    Consumer {
        /// Identifies the new consumer in each [`Receive`].
        handle: String,
        /// The subscription's type. `None` if the topic's owner is of 0.4.0.
        kind: Option<SubscriptionType>,
        warning: Option<String>,
        /// False if the topic's owner is of a release that ignores `reports_starts`.
        knows_starts: bool,
    },
    /// The topics or partitions behind a pattern or a partitioned topic. The client must attach to
    /// each.
    Topics {
        topics: Vec<TopicName>,
        /// Says which topics the pattern leaves out, and why.
        warning: Option<String>,
    },
}

/// Takes the next messages of an attached consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receive {
    pub topic: TopicName,
    pub handle: String,
    /// The number of messages that the client has received so far, which reveals a lost response.
    pub received: u64,
    /// The most messages to return. With 0, the call only keeps the consumer attached.
    pub max: u32,
    /// How long to wait for the first message.
    pub wait_ms: u64,
    /// Takes nothing, and detaches the consumer.
    pub close: bool,
}

/// The reply to a [`Receive`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ReceiveReply {
    pub messages: Vec<Received>,
    /// The number of the consumer's messages, counted from its first, that the client must give
    /// back unless its application has them.
    pub recalled: u64,
}

/// A message for an attached consumer.
#[derive(Debug, Clone, PartialEq)]
pub struct Received {
    pub id: MessageId,
    /// `None` if the message needs no ack.
    pub receipt: Option<LeaseReceipt>,
    pub attempt: u32,
    /// The duration of the lease in milliseconds, or 0 without one.
    pub lease_ms: u64,
    pub terms: AttemptTerms,
    pub message: Message,
    /// As in [`Lease`]. Only a worker gets it.
    pub key_seed: Option<KeySeed>,
}

impl Received {
    pub fn idempotency_key(&self) -> Option<String> {
        self.key_seed.map(|seed| seed.key_of_message(self.id.offset, &self.message))
    }
}

/// Counts the unfinished messages of a subscription on one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Count {
    pub topic: TopicName,
    pub subscription: SubscriptionName,
}

impl AuthorizableRequest for Publish {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        self.topic.resource(view)
    }
}

impl AuthorizableRequest for Pull {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        self.source.resource(view)
    }
}

impl AuthorizableRequest for Settle {
    /// Returns the topic of the first receipt. The handler refuses receipts of any other topic.
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        let first = self.0.first();
        Ok(first.map_or(AuthResource::Unknown, |first| resource_of_receipt(view, first.receipt)))
    }
}

impl AuthorizableRequest for Read {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        self.topic.resource(view)
    }
}

impl AuthorizableRequest for Attach {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        self.source.resource(view)
    }
}

impl AuthorizableRequest for Receive {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        self.topic.resource(view)
    }
}

impl AuthorizableRequest for Count {
    fn resource(&self, view: &Catalog) -> Result<AuthResource, Fault> {
        self.topic.resource(view)
    }
}
