//! Reads an SQS queue's settings from a snapshot of the catalog (the cluster's metadata), and
//! derives the SQS ids of its messages.

use super::address::is_queue_name;
use super::params::TextMap;
use crate::digest::Md5Digest;
use danube_catalog::{Catalog, Topic};
use danube_core::delivery::LeaseReceipt;
use danube_core::{FailurePolicy, PoisonPolicy, SubscriptionName, TopicId, TopicName};
use serde::{Serialize, Serializer};
use std::sync::{Arc, LazyLock};

pub(super) static SUBSCRIPTION: LazyLock<SubscriptionName> =
    LazyLock::new(|| SubscriptionName::parse(SubscriptionName::SQS).expect("a valid name"));

pub(super) struct Queue {
    pub view: Arc<Catalog>,
    pub topic: TopicName,
    /// The topic from which the queue's settings are read: the queue's topic or, if that is
    /// partitioned, its first partition.
    first: TopicName,
    created_ms: u64,
}

impl Queue {
    pub(super) fn find(view: Arc<Catalog>, topic: &TopicName) -> Option<Queue> {
        let (first, record) = match view.topic(topic) {
            Some(record) => (topic.clone(), record),
            None => {
                let first = topic.with_partition(0).ok()?;
                let record = view.topic(&first)?;
                (first, record)
            }
        };
        if !is_queue_name(topic.topic()) {
            return None;
        }
        record.subscriptions.get(&*SUBSCRIPTION)?.failure_policy.as_ref()?;
        let created_ms = record.created_at.0;
        Some(Queue { view, topic: topic.clone(), first, created_ms })
    }

    /// Returns this queue as of the catalog `view`, or unchanged if it is missing there.
    pub(super) fn refreshed(self, view: Arc<Catalog>) -> Queue {
        if Arc::ptr_eq(&view, &self.view) {
            return self;
        }
        Queue::find(view, &self.topic).unwrap_or(self)
    }

    fn record(&self) -> &Topic {
        self.view.topic(&self.first).expect("it was found in this revision")
    }

    pub(super) fn created_ms(&self) -> u64 {
        self.created_ms
    }

    pub(super) fn labels(&self) -> &TextMap {
        &self.record().overrides.labels
    }

    pub(super) fn policy(&self) -> &FailurePolicy {
        self.record().failure_policy(&SUBSCRIPTION).expect("it was found in this revision")
    }

    /// Returns the queue's dead-letter topic, if it has one in the same namespace. An SQS ARN
    /// cannot name a topic in another namespace.
    pub(super) fn redrive_target(&self) -> Option<&TopicName> {
        let policy = self.policy();
        policy.dead_letter_topic.as_ref().filter(|target| {
            policy.poison_policy == PoisonPolicy::DeadLetter
                && target.namespace() == self.topic.namespace()
        })
    }

    pub(super) fn has_issued(&self, receipt: LeaseReceipt) -> bool {
        self.view.topic_by_id(receipt.topic).is_some_and(|(name, topic)| {
            (*name == self.topic || name.base() == self.topic)
                && topic
                    .subscriptions
                    .get(&*SUBSCRIPTION)
                    .is_some_and(|own| own.id == receipt.subscription)
        })
    }

    /// Derives a message's SQS id. It includes the queue's creation time, so that ids differ
    /// between clusters.
    pub(super) fn message_id(&self, topic_id: u32, offset: u64) -> SqsMessageId {
        let original = self.view.original_id(TopicId(topic_id));
        let parts = [self.created_ms, original.0.into(), offset].map(u64::to_be_bytes);
        SqsMessageId::of(Md5Digest::of(parts.as_flattened()))
    }
}

/// The SQS id of a message, which has the form of a UUID.
pub(super) struct SqsMessageId([u8; 36]);

impl SqsMessageId {
    pub(super) fn of(digest: Md5Digest) -> SqsMessageId {
        let hex = digest.hex();
        let mut id = *b"00000000-0000-4000-8000-000000000000";
        id[..8].copy_from_slice(&hex[..8]);
        id[9..13].copy_from_slice(&hex[8..12]);
        id[15..18].copy_from_slice(&hex[13..16]);
        id[20..23].copy_from_slice(&hex[17..20]);
        id[24..].copy_from_slice(&hex[20..]);
        SqsMessageId(id)
    }

    pub(super) fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("the id is ASCII")
    }
}

impl Serialize for SqsMessageId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// Returns the SQS `SequenceNumber` for an offset. It always has 20 digits, so that it also sorts
/// correctly as text.
pub(super) fn sequence_number(offset: u64) -> String {
    (10_u128.pow(19) + u128::from(offset)).to_string()
}
