//! What an applied change reports to its proposer.

use super::{StepResult, TopicRef};
use crate::CompatibilitySettings;
use danube_core::ids::{Epoch, Incarnation, NodeId, Offset, SchemaId, SubscriptionId};
use serde::{Deserialize, Serialize};

/// The result of a successfully applied catalog change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    NamespaceCreated,
    NamespaceDeleted,
    TopicCreated {
        /// The created topic, or its partitions in order.
        created: Vec<TopicRef>,
        /// The dead-letter topic, if it was created too.
        dead_letter: Option<TopicRef>,
    },
    TopicDeleted {
        /// The deleted topics and topic partitions.
        deleted: Vec<TopicRef>,
    },
    /// The consumer is now recorded on the subscription.
    ConsumerAttached {
        /// The subscription's ID within its topic.
        subscription: SubscriptionId,
        /// Whether the subscription was created, updated or left unchanged.
        attachment: Attachment,
    },
    SubscriptionDeleted {
        /// Each partition that had the subscription, with the subscription's ID there.
        deleted: Vec<(TopicRef, SubscriptionId)>,
    },
    /// A subscription's failure policy was set on a topic, or on all its partitions.
    FailurePolicySet {
        /// The affected topic, or its partitions in order.
        topics: Vec<TopicRef>,
    },
    /// A subscription's in-flight limit, order, filter or webhook was set on a topic, or on each
    /// partition that has the subscription.
    DispatchConfigSet {
        /// The affected topic, or the affected partitions in order.
        topics: Vec<TopicRef>,
    },
    /// A namespace's limits were set or cleared as requested.
    NamespacePoliciesSet,
    TemplateSet,
    TemplateDeleted,
    /// A role, binding or token revocation was updated.
    Secured,
    /// Remote storage, write buffer or WAL settings were updated.
    StorageConfigured,
    /// A topic's overrides, intent, partition count or cancelled task trees were updated.
    TopicConfigured {
        /// The affected topic, or its partitions in order.
        topics: Vec<TopicRef>,
        /// Partitions and dead-letter topics that the change created.
        created: Vec<TopicRef>,
    },
    SubscriptionCreated {
        /// The partitions on which the subscription was created.
        topics: Vec<TopicRef>,
    },
    StepsApplied {
        results: Vec<StepResult>,
    },
    LogOpened,
    LogAccepted {
        /// Lowest offset that new messages on existing topics can get.
        first_offset: Offset,
    },
    LogEndRecorded {
        /// The end that the catalog now has for the proposer's log.
        end: u64,
    },
    /// The topic has a new owner or a pending move.
    TopicAssigned {
        topic: TopicRef,
        owner: NodeId,
        epoch: Epoch,
        /// The broker that will own the topic once it is released.
        moving_to: Option<NodeId>,
    },
    /// Broker or cluster state was updated.
    BrokerChanged {
        /// Number of topics whose assignment changed.
        moved: u32,
    },
    IncarnationStarted {
        incarnation: Incarnation,
    },
    /// The schema was added as a new version of its subject, or matched an existing version.
    SchemaRegistered {
        id: SchemaId,
        version: u32,
        /// Whether this change added the schema version, rather than finding an equivalent one.
        is_new: bool,
    },
    SchemaDeleted {
        versions: Vec<u32>,
    },
    CompatibilitySet {
        promise: CompatibilitySettings,
    },
    /// The schema subject or validation policy of a topic, or of its partitions, was set.
    TopicSchemaSet {
        topics: Vec<TopicRef>,
    },
}

impl Outcome {
    /// Returns whether brokers must be notified of this outcome. Other outcomes are read from the
    /// catalog on demand, or matter only to the proposer.
    pub fn needs_notification(&self) -> bool {
        !matches!(
            self,
            Outcome::NamespaceCreated
                | Outcome::NamespaceDeleted
                | Outcome::TemplateSet
                | Outcome::TemplateDeleted
                | Outcome::TopicCreated { .. }
                | Outcome::ConsumerAttached { .. }
                | Outcome::IncarnationStarted { .. }
                | Outcome::LogEndRecorded { .. }
        )
    }
}

/// The effect of [`AttachConsumer`](super::AttachConsumer) on the subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Attachment {
    /// The subscription did not exist.
    SubscriptionCreated,
    /// The subscription existed, and the consumer, its key filters or the subscription type
    /// changed.
    Updated,
    /// The consumer was already recorded with the same settings.
    Unchanged,
}
