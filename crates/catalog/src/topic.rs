//! What the catalog knows of a topic, its subscriptions and their consumers.
//!
//! These are records. How far a subscription has come is in the log, who is connected is with the
//! broker.
//!
//! Law: a subscription's number is never given twice within its topic, and everything that a
//! client can make grow has a bound here.

use super::subject::keep_latest;
use super::{Catalog, Map, Tombstones, TopicOverrides};
use danube_core::fault::{Fault, FaultKind};
use danube_core::ids::{Epoch, NodeId, Offset, SubscriptionId, TopicId, WallMs};
use danube_core::intent::{Delivery, Persistence, StreamSettings, WalSyncMode};
use danube_core::name::{ConsumerName, SubscriptionName, TopicName};
use danube_core::pattern::TopicPattern;
use danube_core::policy::{FailurePolicy, SubscriptionType};
use danube_core::schema::ValidationPolicy;
use serde::{Deserialize, Serialize};

/// Consumers remembered per subscription; the one that attached longest ago gives way.
pub const CONSUMERS_MAX: usize = 256;
/// Failure policies of one topic that were set for subscriptions that do not exist yet.
pub const POLICIES_AHEAD_MAX: usize = 256;

/// A topic or topic partition by name and number.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TopicRef {
    /// Its name.
    pub name: TopicName,
    /// Its number.
    pub id: TopicId,
}

/// A topic or topic partition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topic {
    /// Its number, never given to another.
    pub id: TopicId,
    /// The broker that serves it, until it has released it to another.
    #[serde(default = "NodeId::alone", skip_serializing_if = "NodeId::is_alone")]
    pub owner: NodeId,
    /// Grows with each new owner.
    pub epoch: Epoch,
    /// The broker that owns it once it is released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<NodeId>,
    /// When it was last told to move. Level 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assigned_at: Option<WallMs>,
    /// Who takes it from the shared store, while its owner is away. Level 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<Failover>,
    /// When it was made.
    pub created_at: WallMs,
    /// How messages travel.
    pub delivery: Delivery,
    /// The expanded intent, if it was made with one.
    pub settings: Option<StreamSettings>,
    /// The schema subject that its messages belong to.
    pub schema_subject: Option<String>,
    /// What it does with messages that do not fit their schema.
    #[serde(default, skip_serializing_if = "TopicSchema::is_default")]
    pub schema: TopicSchema,
    /// The template that made it, where it was made by its first use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub template: Option<TopicPattern>,
    /// What was set for it beside its intent.
    #[serde(default, skip_serializing_if = "TopicOverrides::is_empty")]
    pub overrides: TopicOverrides,
    /// Its subscriptions.
    pub subscriptions: Map<SubscriptionName, Subscription>,
    /// Failure policies that wait for their subscription.
    pub policies_ahead: Map<SubscriptionName, FailurePolicy>,
    /// No new message has an offset below this: the log that had those before was lost.
    #[serde(default = "no_offset", skip_serializing_if = "is_no_offset")]
    pub first_offset: Offset,
    /// Where it ended when its last subscription was removed: what came before that was somebody's.
    #[serde(default = "no_offset", skip_serializing_if = "is_no_offset")]
    pub unheard_from: Offset,
    /// What it was made of, where it is a branch. Level 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch_of: Option<Branch>,
    /// The trees of which no task starts here. Level 13.
    #[serde(default, skip_serializing_if = "Tombstones::is_empty")]
    pub cancelled: Tombstones,
    /// The number of the next subscription.
    pub(crate) next_subscription: SubscriptionId,
}

fn no_offset() -> Offset {
    Offset(0)
}

fn is_no_offset(offset: &Offset) -> bool {
    *offset == no_offset()
}

/// A failover that is under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Failover {
    /// The broker that takes the topic.
    pub heir: NodeId,
    /// Tells it from every other failover of this topic from this owner.
    pub attempt: u64,
    /// Whether a person has accepted that the topic goes on without what only its owner's disk has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accepts_loss: bool,
}

impl Topic {
    pub(crate) fn new(
        id: TopicId,
        created_at: WallMs,
        delivery: Delivery,
        settings: Option<StreamSettings>,
        schema_subject: Option<String>,
    ) -> Topic {
        Topic {
            id,
            owner: NodeId::ALONE,
            epoch: Epoch(1),
            moving_to: None,
            assigned_at: None,
            failover: None,
            created_at,
            delivery: settings.as_ref().map_or(delivery, |settings| settings.delivery),
            settings,
            schema_subject,
            schema: TopicSchema::default(),
            template: None,
            overrides: TopicOverrides::default(),
            subscriptions: Map::new_sync(),
            policies_ahead: Map::new_sync(),
            first_offset: no_offset(),
            unheard_from: no_offset(),
            branch_of: None,
            cancelled: Tombstones::default(),
            next_subscription: SubscriptionId(1),
        }
    }

    /// What an acknowledged publish survives: what was set for the topic, else the intent's choice,
    /// else `os_cache_flush`.
    pub fn wal_sync_mode(&self) -> WalSyncMode {
        let intent = || self.settings.as_ref().map(|settings| settings.wal_sync_mode);
        self.overrides.wal_sync_mode.or_else(intent).unwrap_or(WalSyncMode::OsCacheFlush)
    }

    /// The level that an acknowledgement waits for: what was set for the topic, else the intent's choice.
    pub fn persistence(&self) -> Persistence {
        let kept = match self.delivery {
            Delivery::NonReliable => return Persistence::None,
            Delivery::Reliable => Persistence::Wal,
        };
        let intent = self.settings.as_ref().map(|settings| settings.persistence);
        self.overrides.persistence.or(intent).unwrap_or(kept)
    }

    /// From now on it has this level, whoever chose another one.
    pub(crate) fn set_persistence(&mut self, level: Persistence) {
        self.overrides.persistence = None;
        if let Some(settings) = &mut self.settings {
            settings.persistence = level;
        }
    }

    /// The policy that a new subscription gets: one that was set ahead, else the intent's, else
    /// the fallback; `None` where delivery is `NonReliable`.
    pub fn inherited_policy(
        &self,
        topic: &TopicName,
        subscription: &SubscriptionName,
    ) -> Option<FailurePolicy> {
        let own = self.own_policy(topic)?;
        Some(self.policies_ahead.get(subscription).cloned().unwrap_or(own))
    }

    /// The policy of its subscriptions where nobody sets another: the intent's, else the fallback;
    /// `None` where delivery is `NonReliable`.
    pub fn own_policy(&self, topic: &TopicName) -> Option<FailurePolicy> {
        let policy = match &self.settings {
            _ if self.delivery == Delivery::NonReliable => None,
            Some(settings) => settings.failure_policy(topic),
            None => Some(FailurePolicy::default()),
        };
        policy.map(|policy| FailurePolicy {
            dead_letter_topic: self.dead_letter_topic(topic),
            ..policy
        })
    }

    /// Where the dead letters of `topic` go unless a subscription sends them elsewhere: what was set
    /// for the topic, else the intent's choice.
    pub fn dead_letter_topic(&self, topic: &TopicName) -> Option<TopicName> {
        let intent = || self.settings.as_ref()?.dead_letter_topic(topic);
        self.overrides.dead_letter_topic.clone().or_else(intent)
    }

    /// The policy of `subscription` as it is, or as it was set ahead.
    pub fn failure_policy(&self, subscription: &SubscriptionName) -> Option<&FailurePolicy> {
        match self.subscriptions.get(subscription) {
            Some(existing) => existing.failure_policy.as_ref(),
            None => self.policies_ahead.get(subscription),
        }
    }

    /// Whether attaching this consumer would change nothing, so that nobody need be asked.
    pub fn knows_consumer(
        &self,
        subscription: &SubscriptionName,
        kind: SubscriptionType,
        consumer: &ConsumerName,
        key_filters: &[String],
    ) -> bool {
        self.subscriptions.get(subscription).is_some_and(|subscription| {
            subscription.kind == kind
                && subscription
                    .consumers
                    .get(consumer)
                    .is_some_and(|known| known.key_filters == key_filters)
        })
    }

    /// Subject and validation, as one value.
    pub fn schema_config(&self) -> SchemaConfig {
        SchemaConfig {
            subject: self.schema_subject.clone(),
            validation_policy: self.schema.validation_policy,
            enable_payload_validation: self.schema.enable_payload_validation,
        }
    }

    /// Sets subject and validation, and remembers who did; whether that changed anything.
    pub(crate) fn set_schema_config(&mut self, to: SchemaConfig, at: WallMs, by: &str) -> bool {
        let from = self.schema_config();
        if from == to {
            return false;
        }
        self.schema_subject.clone_from(&to.subject);
        self.schema.validation_policy = to.validation_policy;
        self.schema.enable_payload_validation = to.enable_payload_validation;
        let line = TopicSchemaRecord { at, by: by.into(), from, to };
        keep_latest(&mut self.schema.history, line);
        true
    }

    /// Makes a subscription that begins at `start`; it inherits its failure policy. Below level 5
    /// nobody knew who had set a policy.
    pub(crate) fn subscribe(
        &mut self,
        topic: &TopicName,
        name: &SubscriptionName,
        kind: SubscriptionType,
        start: Offset,
        (at, level): (WallMs, u32),
    ) -> Result<(), Fault> {
        let subscription = Subscription {
            id: self.take_subscription_id()?,
            kind,
            start,
            created_at: at,
            failure_policy: self.inherited_policy(topic, name),
            policy_by_hand: level >= 5 && self.policies_ahead.contains_key(name),
            max_unacked_messages: None,
            consumers: Map::new_sync(),
        };
        self.policies_ahead.remove_mut(name);
        self.subscriptions.insert_mut(name.clone(), subscription);
        Ok(())
    }

    /// The number for a new subscription.
    fn take_subscription_id(&mut self) -> Result<SubscriptionId, Fault> {
        let id = self.next_subscription;
        self.next_subscription = SubscriptionId(id.0.checked_add(1).ok_or_else(|| {
            Fault::new(FaultKind::Exhausted, "all subscription numbers of the topic have been used")
        })?);
        Ok(id)
    }
}

impl Catalog {
    /// The topic that keeps the dead letters that are meant by `name`: itself if it keeps some of another, else
    /// the one to which its own go, of `subscription` where that sends them elsewhere.
    pub fn letters_of(
        &self,
        name: &TopicName,
        subscription: Option<&SubscriptionName>,
    ) -> TopicName {
        let sent_by = |topic: &Topic, subscription: &SubscriptionName| {
            topic.failure_policy(subscription)?.dead_letter_topic.clone()
        };
        let takes_letters = || {
            self.topics().any(|(of, topic)| {
                topic.dead_letter_topic(&of.base()).as_ref() == Some(name)
                    || topic
                        .subscriptions
                        .keys()
                        .any(|known| sent_by(topic, known).as_ref() == Some(name))
            })
        };
        if name.is_dead_letter() || takes_letters() {
            return name.clone();
        }
        let partitions = self.partitions(name);
        let mut topics = partitions.iter().filter_map(|partition| self.topic(partition));
        let own = topics.find_map(|topic| {
            let sent = subscription.and_then(|subscription| sent_by(topic, subscription));
            sent.or_else(|| topic.dead_letter_topic(&name.base()))
        });
        own.unwrap_or_else(|| name.clone())
    }
}

/// What a branch shares with the topic that it was made of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Branch {
    /// The name that the topic had then.
    pub source: TopicName,
    /// Its number.
    pub id: TopicId,
    /// One past the last offset that they share.
    pub end: Offset,
}

/// How a topic validates, and who said so.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSchema {
    /// What becomes of a message that does not fit.
    pub validation_policy: ValidationPolicy,
    /// Whether payloads are decoded and checked, not only their schema ids.
    pub enable_payload_validation: bool,
    /// Who changed the subject or this, the latest [`HISTORY_LEN_MAX`](super::HISTORY_LEN_MAX) of it.
    pub history: Vec<TopicSchemaRecord>,
}

impl TopicSchema {
    fn is_default(&self) -> bool {
        *self == TopicSchema::default()
    }
}

/// The document at `/topics/{ns}/{topic}/schema_config`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaConfig {
    /// The subject that messages belong to.
    pub subject: Option<String>,
    /// What becomes of a message that does not fit.
    pub validation_policy: ValidationPolicy,
    /// Whether payloads are decoded and checked, not only their schema ids.
    pub enable_payload_validation: bool,
}

/// One line of a topic's schema history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSchemaRecord {
    /// When.
    pub at: WallMs,
    /// Who, as far as the broker knows.
    pub by: String,
    /// What it was.
    pub from: SchemaConfig,
    /// What it is.
    pub to: SchemaConfig,
}

/// A subscription of a topic.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subscription {
    /// Its number within the topic, never given to another.
    pub id: SubscriptionId,
    /// Who receives a message.
    pub kind: SubscriptionType,
    /// Where it began: the first offset it is to see.
    pub start: Offset,
    /// When it was made.
    pub created_at: WallMs,
    /// What it does with failures; `None` where nothing can fail.
    pub failure_policy: Option<FailurePolicy>,
    /// Whether a person has set that, so that no manifest's other intent changes it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub policy_by_hand: bool,
    /// How many unsettled deliveries it may have; `None` for the broker's default.
    pub max_unacked_messages: Option<u32>,
    /// The consumers that attached, the latest [`CONSUMERS_MAX`] of them.
    pub consumers: Map<ConsumerName, Consumer>,
}

impl Subscription {
    /// Remembers a consumer. Where that is one too many, the one that attached longest ago goes.
    pub(crate) fn remember(&mut self, name: ConsumerName, consumer: Consumer) {
        if !self.consumers.contains_key(&name) && self.consumers.size() >= CONSUMERS_MAX {
            let oldest = self.consumers.iter().min_by_key(|(_, known)| known.attached_at);
            let oldest = oldest.map(|(name, _)| name.clone()).expect("the map is full");
            self.consumers.remove_mut(&oldest);
        }
        self.consumers.insert_mut(name, consumer);
    }
}

/// A consumer that attached to a subscription at some time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Consumer {
    /// Which keys it wants; none means all.
    pub key_filters: Vec<String>,
    /// When it attached first, or with other filters.
    pub attached_at: WallMs,
}
