//! `topics publish`: publishes one message.
//!
//! It looks up the owner's client address through the admin endpoint, creates a producer there and
//! sends the message.

use super::codec::{ClientPort, avro_json};
use crate::args::{KeyValueArg, TopicArg, pairs};
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_core::intent::Persistence;
use danube_core::quantity::duration_ms;
use danube_core::task::attribute::DELIVER_AT;
use danube_core::{SubjectName, TopicName};
use danube_wire::proto::danube::producer_service_client::ProducerServiceClient;
use danube_wire::proto::danube::{MsgId, ProducerRequest, StreamMessage};
use danube_wire::proto::stream::get_schema_request::Which;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::{SystemTime, UNIX_EPOCH};

/// Producer name that `topics publish` uses.
const PRODUCER: &str = "danube-ctl";

/// Publish one message to an existing topic
#[derive(Debug, clap::Args)]
pub struct Publish {
    #[command(flatten)]
    topic: TopicArg,
    /// Message payload, as text; give JSON if an Avro or Protobuf schema encodes it
    #[arg(short, long, value_name = "TEXT")]
    message: String,
    /// Routing key, which also selects the partition
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// Message attribute; repeatable
    #[arg(short, long, value_name = "KEY=VALUE")]
    attribute: Vec<KeyValueArg>,
    /// Delay delivery by at least this long, such as 500ms, 30s or 12h
    #[arg(long, value_name = "DURATION")]
    delay: Option<String>,
    /// Schema subject used to encode or validate the message [default: the topic's subject, if its
    /// validation policy is `enforce`]
    #[arg(long, value_name = "SUBJECT")]
    schema_subject: Option<String>,
    /// Version of --schema-subject to use [default: the latest]
    #[arg(long, value_name = "N", requires = "schema_subject")]
    schema_version: Option<u32>,
    /// JSON form in which --message gives an Avro value [default: natural]
    #[arg(long, value_name = "FORM", value_parser = choices::avro_json())]
    avro_json: Option<String>,
}

/// The result of publishing a message.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Published {
    /// The topic or partition that received the message.
    topic: String,
    /// Size of the payload in bytes.
    bytes: u64,
    /// The failures that the published message survives.
    survives: String,
}

impl Operation for Publish {
    type Output = Published;
    const SPEC: Spec = Spec {
        path: ("topics", "publish"),
        access: access::of("/danube.ProducerService/SendMessage"),
        effect: Effect::Write,
        example: "/default/agent-jobs -m hello --attribute source=docs",
    };

    async fn run(self, session: &Session) -> Result<Published, OpError> {
        let topic = self.topic.name()?;
        let mut attributes = pairs(&self.attribute)?;
        let delay_ms = self.delay.as_deref().map(duration_ms).transpose()?;
        let context = format!("message to `{topic}` cannot be published");
        let described = super::describe_topic(&topic, session).await?;
        let names: Vec<String> =
            described.partitions.iter().map(|partition| partition.name.clone()).collect();
        let partition = choose_partition(&topic, &names, self.key.as_deref())?;
        let port = ClientPort::connect(&described, session, &context).await?;
        // A topic that enforces its schema rejects messages without a schema ID.
        let enforces = described.validation_policy.as_deref() == Some("enforce");
        let codec = match self.schema_subject.or(described.schema_subject.filter(|_| enforces)) {
            Some(subject) => {
                let subject = Which::Subject(SubjectName::parse(&subject)?.to_string());
                Some(port.codec(subject, self.schema_version).await?)
            }
            None => None,
        };
        let payload = match &codec {
            Some(codec) => codec.encode(&self.message, avro_json(self.avro_json.as_deref())?)?,
            None => self.message.into_bytes(),
        };
        let ClientPort { channel, address } = port;
        let mut producers = ProducerServiceClient::new(channel);
        let create = ProducerRequest {
            request_id: 1,
            producer_name: PRODUCER.to_owned(),
            topic_name: partition.to_string(),
            ..ProducerRequest::default()
        };
        let producer = call(producers.create_producer(create)).await;
        let producer = producer.map_err(|status| channel::error(&context, &status))?;
        let bytes = payload.len() as u64;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let due = delay_ms.map(|ms| now.as_millis() + u128::from(ms));
        attributes.extend(due.map(|due| (DELIVER_AT.to_owned(), due.to_string())));
        let message = StreamMessage {
            request_id: 2,
            msg_id: Some(MsgId {
                producer_id: producer.producer_id,
                topic_name: partition.to_string(),
                broker_addr: address,
                topic_offset: 0,
            }),
            payload: payload.into(),
            schema_id: codec.as_ref().map(|codec| codec.id),
            schema_version: codec.as_ref().map(|codec| codec.version),
            publish_time: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
            producer_name: PRODUCER.to_owned(),
            attributes: attributes.into_iter().collect(),
            routing_key: self.key,
            ..StreamMessage::default()
        };
        let sent = call(producers.send_message(session.request(message))).await;
        sent.map_err(|status| channel::error(&context, &status))?;
        let level = Persistence::parse(&described.persistence).unwrap_or(Persistence::Wal);
        let survives = match described.delivery.as_str() {
            "Reliable" => danube_core::WalSyncMode::parse(&described.wal_sync_mode)
                .map_or_else(|_| String::new(), |mode| level.survives(mode)),
            _ => "nothing: the topic is NonReliable".to_owned(),
        };
        Ok(Published { topic: partition.to_string(), bytes, survives })
    }
}

/// Picks the partition by hashing `key`, or the first partition if there is no key.
fn choose_partition(
    topic: &TopicName,
    names: &[String],
    key: Option<&str>,
) -> Result<TopicName, OpError> {
    let hash = key.map_or(0, |key| {
        danube_core::ids::fnv1a_64(danube_core::ids::FNV_OFFSET_BASIS, key.as_bytes())
    });
    let index = usize::try_from(hash % names.len().max(1) as u64).unwrap_or(0);
    let name = names.get(index).ok_or_else(|| {
        OpError::refused(format!("topic `{topic}` has no partition to publish to"))
    })?;
    Ok(TopicName::parse(name)?)
}

impl Output for Published {
    fn text(&self) -> String {
        format!("published {} bytes to {}", self.bytes, self.topic)
    }
}
