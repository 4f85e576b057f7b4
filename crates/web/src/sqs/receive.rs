//! Implements SQS `ReceiveMessage` by leasing messages with the broker's pull RPC.

use super::address::{ACCOUNT, arn, is_fifo};
use super::batch::SQS_BATCH_LEN_MAX;
use super::call::{Call, queue_error};
use super::codec::Codec;
use super::error::SqsError;
use super::message_attributes::{MessageAttributes, TRACE_HEADER, forbidden_char, is_selected};
use super::params::{Params, TextMap};
use super::queue::{Queue, SUBSCRIPTION, SqsMessageId, sequence_number};
use super::queue_attributes::{
    SHORTEST_LEASE_MS, VISIBILITY_SECONDS_MAX, WAIT, WAIT_SECONDS_MAX, lease_ms,
};
use super::received::{ReceiveResponse, ReceivedMessage};
use super::settle::visibility;
use crate::digest::RecentDigests;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use danube_broker_api::queues::{
    Lease, Message, Pull, PullCreates, PullSource, Settle, Settlement,
};
use danube_broker_telemetry::Clock;
use danube_catalog::access::{Access, of_method};
use danube_core::TopicName;
use danube_core::delivery::{LeaseReceipt, REQUESTED_LEASES_MAX};
use danube_core::task::attribute::{DEDUP_KEY, FAIRNESS_KEY};
use danube_wire::record::header::{ORIGINAL_TOPIC, ORIGINAL_TOPIC_OFFSET, POISON_POLICY};
use std::sync::Arc;

/// The queue tag that lets two consumers act on one message or FIFO group, as SQS does.
const OVERLAP_TAG: &str = "danube.allow_overlap";

const PULL: &Access = &of_method("Queues", "pull");
/// The attribute that marks a body as base64. It is set on payloads that were published through
/// another API and are not UTF-8, or that the Query protocol's XML cannot carry.
const BODY_ENCODING: &str = "x-danube-body-encoding";

pub(super) async fn messages(
    call: &Call<'_>,
    mut params: Params,
) -> Result<ReceiveResponse, SqsError> {
    let queue = call.queue(PULL, &mut params).await?;
    let wait_seconds = params.number("WaitTimeSeconds", 0..=WAIT_SECONDS_MAX)?;
    let max = params.number("MaxNumberOfMessages", 1..=SQS_BATCH_LEN_MAX as u64)?.unwrap_or(1);
    let request = Pull {
        max: max as u32,
        wait_ms: wait_seconds.unwrap_or_else(|| WAIT.number(queue.labels())) * 1_000,
        lease_ms: params.number("VisibilityTimeout", 0..=VISIBILITY_SECONDS_MAX)?.map(lease_ms),
        creates: PullCreates::Nothing,
        leases_max: Some(REQUESTED_LEASES_MAX),
        batches_keys: true,
        allows_overlap: queue
            .labels()
            .get(OVERLAP_TAG)
            .is_some_and(|value| value.eq_ignore_ascii_case("true")),
        ..Pull::new(PullSource::Topic(queue.topic.clone()), SUBSCRIPTION.clone())
    };
    let system_names =
        [params.names("AttributeNames")?, params.names("MessageSystemAttributeNames")?].concat();
    let attribute_names = params.names("MessageAttributeNames")?;
    drop(params);
    let pulled = call.backend.queues.pull(&call.credentials, request).await;
    let pulled = pulled.map_err(|error| queue_error(&queue.topic, error.fault))?.leases;
    let mut response = ReceiveResponse::default();
    if !pulled.is_empty() {
        end_shortest_leases(call, &pulled).await;
        // Use the current catalog, because a dead letter's source queue may have been created
        // during the wait.
        let queue = queue.refreshed(call.backend.catalog.view());
        let renderer = MessageRenderer {
            queue,
            digests: &call.backend.recent_digests,
            codec: call.codec,
            region: call.region,
            system_names,
            attribute_names,
        };
        response.messages = pulled.into_iter().map(|leased| renderer.render(leased)).collect();
    }
    Ok(response)
}

/// Nacks the messages that were received with a visibility timeout of 0, so that they are visible
/// again before the client's next request.
async fn end_shortest_leases(call: &Call<'_>, pulled: &[Lease]) {
    let settlements: Vec<_> = pulled
        .iter()
        .filter(|leased| leased.lease_ms <= SHORTEST_LEASE_MS)
        .map(|leased| Settlement { receipt: leased.receipt, action: visibility(0) })
        .collect();
    if !settlements.is_empty() {
        // Ignore a failure to nack the messages, because their leases expire anyway.
        let _ = call.backend.queues.settle(&call.credentials, Settle(settlements)).await;
    }
}

struct MessageRenderer<'a> {
    queue: Queue,
    digests: &'a RecentDigests,
    codec: Codec,
    region: &'a str,
    system_names: Vec<String>,
    attribute_names: Vec<String>,
}

impl MessageRenderer<'_> {
    fn render(&self, Lease { receipt, mut message, .. }: Lease) -> ReceivedMessage {
        let body = match std::str::from_utf8(&message.payload) {
            Ok(text) if self.codec == Codec::Json || forbidden_char(text).is_none() => {
                std::mem::take(&mut message.payload)
            }
            _ => {
                message.attributes.insert(BODY_ENCODING.to_owned(), "base64".to_owned());
                BASE64.encode(&message.payload).into()
            }
        };
        let message_id = self
            .original_id(&message)
            .unwrap_or_else(|| self.queue.message_id(receipt.topic.0, receipt.offset.0));
        let attributes = MessageAttributes::load(&message.attributes, &self.attribute_names);
        let attributes_md5 = attributes.md5();
        let system_attributes = (!self.system_names.is_empty())
            .then(|| self.system_attributes(&message, message_id.as_str(), receipt));
        ReceivedMessage {
            message_id,
            receipt_handle: receipt,
            body_md5: self.digests.md5_of(receipt.topic, receipt.offset, &body),
            body,
            attributes: system_attributes,
            message_attributes: attributes_md5.is_some().then(|| attributes.into_json()),
            attributes_md5,
        }
    }

    /// Returns the SQS message id that a dead letter had in its source queue, unless that queue has
    /// since been deleted.
    fn original_id(&self, message: &Message) -> Option<SqsMessageId> {
        let partition = source_partition(message)?;
        let view = &self.queue.view;
        let source = Queue::find(Arc::clone(view), &partition.base())
            .filter(|source| source.created_ms() <= message.publish_time)?;
        let offset = message.attributes.get(ORIGINAL_TOPIC_OFFSET)?.parse().ok()?;
        Some(source.message_id(view.topic(&partition)?.id.0, offset))
    }

    fn system_attributes(&self, message: &Message, id: &str, receipt: LeaseReceipt) -> TextMap {
        let attempt = receipt.attempt;
        let mut selected = TextMap::new();
        let mut add = |name: &str, value: Option<String>| {
            if let Some(value) = value.filter(|_| is_selected(&self.system_names, name)) {
                selected.insert(name.to_owned(), value);
            }
        };
        let stored = |name: &str| message.attributes.get(name).cloned();
        // The time of the first delivery is not stored, so a redelivery reports the publish time
        // instead.
        let first_received = if attempt == 1 { Clock::wall().0 } else { message.publish_time };
        add("SenderId", Some(ACCOUNT.to_owned()));
        add("SentTimestamp", Some(message.publish_time.to_string()));
        add("ApproximateReceiveCount", Some(attempt.to_string()));
        add("ApproximateFirstReceiveTimestamp", Some(first_received.to_string()));
        add("AWSTraceHeader", stored(TRACE_HEADER));
        add("MessageGroupId", message.routing_key.clone().or_else(|| stored(FAIRNESS_KEY)));
        add(
            "DeadLetterQueueSourceArn",
            source_partition(message).map(|source| arn(self.region, &source.base())),
        );
        if is_fifo(&self.queue.topic) {
            add("SequenceNumber", Some(sequence_number(receipt.offset.0)));
            add("MessageDeduplicationId", dedup_id(message, id).map(str::to_owned));
        }
        selected
    }
}

/// Returns the deduplication id of a FIFO message. As in SQS, that of a dead letter is its message
/// `id`, so that a client can send it back to its queue without it being dropped as a duplicate.
fn dedup_id<'a>(message: &'a Message, id: &'a str) -> Option<&'a str> {
    if message.attributes.contains_key(POISON_POLICY) {
        return Some(id);
    }
    message.attributes.get(DEDUP_KEY)?.rsplit(' ').next()
}

fn source_partition(message: &Message) -> Option<TopicName> {
    TopicName::parse(message.attributes.get(ORIGINAL_TOPIC)?).ok()
}
