//! Implements SQS `SendMessage` and `SendMessageBatch` with the broker's publish RPC.

use super::address::is_fifo;
use super::batch::{self, BatchResponse, Outcome};
use super::call::{Call, queue_error};
use super::error::{ErrorCode, SqsError, invalid, missing};
use super::message_attributes::{MessageAttributes, TRACE_HEADER, forbidden_char};
use super::params::{Params, TextMap};
use super::queue::{Queue, SqsMessageId, sequence_number};
use super::queue_attributes::{
    CONTENT_DEDUP, DEDUP_SCOPE, DELAY, DELAY_SECONDS_MAX, MESSAGE_SIZE, SQS_MESSAGE_LEN_MAX,
};
use crate::digest::{BodyDigest, Md5Digest};
use danube_broker_api::queues::{Message, MissingTopic, Publish};
use danube_broker_telemetry::Clock;
use danube_catalog::access::{Access, of_method};
use danube_core::task::attribute::{self, DEDUP_KEY, DELIVER_AT, FAIRNESS_KEY};
use danube_core::{Fault, WallMs};
use danube_wire::record::header::SQS_FIFO;
use ring::digest::{SHA256, digest};
use serde::Serialize;

const PUBLISH: &Access = &of_method("Queues", "publish");
/// Maximum length, in bytes, of an SQS `MessageGroupId` or `MessageDeduplicationId`.
const SQS_ID_LEN_MAX: usize = 128;
/// Maximum length, in bytes, of an `X-Amzn-Trace-Id` header that is copied to messages.
const TRACE_ID_LEN_MAX: usize = 1_024;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SentMessage {
    message_id: SqsMessageId,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
    #[serde(rename = "MD5OfMessageBody")]
    body_md5: Md5Digest,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    attributes_md5: Option<Md5Digest>,
    #[serde(rename = "MD5OfMessageSystemAttributes", skip_serializing_if = "Option::is_none")]
    system_attributes_md5: Option<Md5Digest>,
}

pub(super) async fn one(call: &Call<'_>, mut params: Params) -> Result<SentMessage, SqsError> {
    let queue = call.queue(PUBLISH, &mut params).await?;
    let rules = SendRules::new(is_fifo(&queue.topic), queue.labels(), Clock::wall());
    publish(call, &queue, &rules, vec![params]).await?.remove(0)
}

pub(super) async fn batch(
    call: &Call<'_>,
    mut params: Params,
) -> Result<BatchResponse<SentMessage>, SqsError> {
    let queue = call.queue(PUBLISH, &mut params).await?;
    let (ids, entries) = batch::entries(&mut params)?;
    let rules = SendRules::new(is_fifo(&queue.topic), queue.labels(), Clock::wall());
    for (id, entry) in ids.iter().zip(&entries) {
        rules.check_fifo_ids(id, entry)?;
    }
    Ok(batch::response(ids, publish(call, &queue, &rules, entries).await?))
}

/// Validates the entries and publishes the valid ones. Returns one outcome for each entry.
async fn publish(
    call: &Call<'_>,
    queue: &Queue,
    rules: &SendRules,
    entries: Vec<Params>,
) -> Result<Vec<Outcome<SentMessage>>, SqsError> {
    let mut messages = Vec::with_capacity(entries.len());
    let mut outcomes = Vec::with_capacity(entries.len());
    let mut size = 0;
    for entry in entries {
        outcomes.push(rules.parse(entry).map(|parsed| {
            size += parsed.size;
            messages.push(parsed.message);
            parsed.checksums
        }));
    }
    if size > SQS_MESSAGE_LEN_MAX {
        return Err(ErrorCode::BatchRequestTooLong.because(format!(
            "the messages have {size} bytes together; at most {SQS_MESSAGE_LEN_MAX} are allowed"
        )));
    }
    let mut published = Vec::new();
    if !messages.is_empty() {
        inherit_trace_id(call, &mut messages);
        let request = Publish {
            if_missing: MissingTopic::Fail,
            must_store: true,
            ..Publish::new(queue.topic.clone(), messages)
        };
        let result = call.backend.queues.publish(&call.credentials, request).await;
        published = result.map_err(|error| queue_error(&queue.topic, error.fault))?;
    }
    let mut results = published.into_iter();
    let complete = |outcome: Outcome<Checksums>| -> Outcome<SentMessage> {
        let checksums = outcome?;
        let id = results.next().ok_or_else(|| Fault::internal("a publish has no result"))??;
        call.backend.recent_digests.insert(id.topic_id, id.offset, checksums.body);
        Ok(SentMessage {
            message_id: queue.message_id(id.topic_id.0, id.offset.0),
            sequence_number: rules.is_fifo.then(|| sequence_number(id.offset.0)),
            body_md5: checksums.body.md5,
            attributes_md5: checksums.attributes,
            system_attributes_md5: checksums.system_attributes,
        })
    };
    Ok(outcomes.into_iter().map(complete).collect())
}

/// Gives the request's X-Ray trace id to the messages that have no `AWSTraceHeader` of their own.
fn inherit_trace_id(call: &Call<'_>, messages: &mut [Message]) {
    let Some(id) = call.header("x-amzn-trace-id").filter(|id| id.len() <= TRACE_ID_LEN_MAX) else {
        return;
    };
    for message in messages {
        message.attributes.entry(TRACE_HEADER.to_owned()).or_insert_with(|| id.to_owned());
    }
}

/// The queue's attributes that apply to new messages.
pub(super) struct SendRules {
    is_fifo: bool,
    dedups_by_content: bool,
    dedups_per_group: bool,
    delay_seconds: u64,
    size_max: u64,
    now: WallMs,
}

pub(super) struct ParsedMessage {
    pub message: Message,
    size: u64,
    checksums: Checksums,
}

/// The fields of the send response that are known before the publish.
struct Checksums {
    body: BodyDigest,
    attributes: Option<Md5Digest>,
    system_attributes: Option<Md5Digest>,
}

impl SendRules {
    pub(super) fn new(is_fifo: bool, labels: &TextMap, now: WallMs) -> SendRules {
        SendRules {
            is_fifo,
            dedups_by_content: is_fifo && CONTENT_DEDUP.text(labels) == "true",
            dedups_per_group: is_fifo && DEDUP_SCOPE.text(labels) == "messageGroup",
            delay_seconds: DELAY.number(labels),
            size_max: MESSAGE_SIZE.number(labels),
            now,
        }
    }

    /// Checks that the batch entry `id` has the ids that a FIFO queue needs. As in SQS, an error
    /// fails the whole batch, so that the other entries are not stored around a gap.
    fn check_fifo_ids(&self, id: &str, entry: &Params) -> Result<(), SqsError> {
        if !self.is_fifo {
            return Ok(());
        }
        if !entry.has("MessageGroupId") {
            return Err(invalid(format!("entry `{id}` needs a `MessageGroupId`")));
        }
        if !self.dedups_by_content && !entry.has("MessageDeduplicationId") {
            return Err(invalid(format!(
                "entry `{id}` needs a `MessageDeduplicationId`, or the queue \
                 `ContentBasedDeduplication`"
            )));
        }
        Ok(())
    }

    pub(super) fn parse(&self, mut entry: Params) -> Result<ParsedMessage, SqsError> {
        let body = entry.required("MessageBody")?;
        let attributes = MessageAttributes::parse(entry.object("MessageAttributes")?)?;
        let system = MessageAttributes::parse(entry.object("MessageSystemAttributes")?)?;
        let size = (body.len() + attributes.size()) as u64;
        if size > self.size_max {
            return Err(invalid(format!(
                "the message has {size} bytes; the queue allows at most {}",
                self.size_max
            )));
        }
        if let Some(found) = forbidden_char(&body) {
            return Err(ErrorCode::InvalidMessageContents.because(format!(
                "the body has the character U+{:04X}, which SQS does not allow; encode binary data \
                 as base64",
                u32::from(found)
            )));
        }
        let checksums = Checksums {
            body: BodyDigest::of(body.as_bytes()),
            attributes: attributes.md5(),
            system_attributes: system.md5(),
        };
        let mut message = Message {
            payload: body.into(),
            publish_time: self.now.0,
            attributes: attributes.into_stored(),
            ..Default::default()
        };
        for (name, value) in system.into_stored() {
            if name != "AWSTraceHeader" {
                return Err(invalid(
                    "the only system attribute that can be sent is the String `AWSTraceHeader`",
                ));
            }
            message.attributes.insert(TRACE_HEADER.to_owned(), value);
        }
        self.add_delay(&mut entry, &mut message)?;
        self.add_keys(&mut entry, &mut message)?;
        Ok(ParsedMessage { message, size, checksums })
    }

    fn add_delay(&self, entry: &mut Params, message: &mut Message) -> Result<(), SqsError> {
        let seconds = match entry.number("DelaySeconds", 0..=DELAY_SECONDS_MAX)? {
            Some(seconds) if !self.is_fifo => seconds,
            None | Some(0) => self.delay_seconds,
            Some(_) => {
                return Err(invalid(
                    "a message of a FIFO queue cannot have `DelaySeconds`; set it on the queue",
                ));
            }
        };
        if seconds > 0 {
            message
                .attributes
                .insert(DELIVER_AT.to_owned(), (self.now.0 + seconds * 1_000).to_string());
            message.attributes.insert(attribute::DELAY.to_owned(), (seconds * 1_000).to_string());
        }
        Ok(())
    }

    fn add_keys(&self, entry: &mut Params, message: &mut Message) -> Result<(), SqsError> {
        let group = take_id(entry, "MessageGroupId")?;
        let dedup_id = take_id(entry, "MessageDeduplicationId")?;
        if !self.is_fifo {
            message.attributes.extend(group.map(|group| (FAIRNESS_KEY.to_owned(), group)));
            return dedup_id.map_or(Ok(()), |_| {
                Err(invalid("only FIFO queues take a `MessageDeduplicationId`"))
            });
        }
        let group = group.ok_or_else(|| missing("MessageGroupId"))?;
        let dedup_id = match dedup_id {
            Some(id) => id,
            None if self.dedups_by_content => digest(&SHA256, &message.payload)
                .as_ref()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect(),
            None => {
                return Err(invalid(
                    "the message needs a `MessageDeduplicationId`, or the queue \
                     `ContentBasedDeduplication`",
                ));
            }
        };
        // A space is a safe separator in the deduplication key, because neither the group id nor
        // the deduplication id can contain one.
        let key = if self.dedups_per_group { format!("{group} {dedup_id}") } else { dedup_id };
        message.attributes.insert(DEDUP_KEY.to_owned(), key);
        message.attributes.insert(SQS_FIFO.to_owned(), "1".to_owned());
        message.routing_key = Some(group);
        Ok(())
    }
}

fn take_id(entry: &mut Params, name: &str) -> Result<Option<String>, SqsError> {
    let Some(id) = entry.text(name)? else { return Ok(None) };
    if !(1..=SQS_ID_LEN_MAX).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Err(invalid(format!(
            "`{name}` must have 1 to {SQS_ID_LEN_MAX} ASCII letters, digits and punctuation marks"
        )));
    }
    Ok(Some(id))
}
