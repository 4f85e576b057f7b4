//! `topics publish`: publishes one message.
//!
//! It needs only `Lookup` and `Produce`. A caller that may also describe the topic learns
//! what the message survives.

use super::codec::{ClientPort, Codec, avro_json};
use crate::admin_client::AdminClient;
use crate::args::{KeyValueArg, TopicArg, pairs};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::{attributes, choices, flags, topic_subject};
use danube_catalog::access::{self, Effect, Permission};
use danube_core::ids::partition_of;
use danube_core::quantity::finite_duration_ms;
use danube_core::task::attribute::{DELAY, DELIVER_AT};
use danube_core::task::{TaskId, partition_key};
use danube_core::{Offset, SubjectName, TopicName};
use danube_wire::proto::control::DescribeTopicRequest;
use danube_wire::proto::danube::discovery_client::DiscoveryClient;
use danube_wire::proto::danube::producer_service_client::ProducerServiceClient;
use danube_wire::proto::danube::{MsgId, ProducerRequest, StreamMessage, TopicLookupRequest};
use danube_wire::proto::stream;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::receipt;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Response, Status};

/// Producer name that `topics publish` uses.
const PRODUCER: &str = "danube-ctl";

/// Publish one message to an existing topic
#[derive(Debug, clap::Args)]
pub struct Publish {
    #[command(flatten)]
    topic: TopicArg,
    /// Message payload, as text; give JSON if an Avro or Protobuf schema encodes it
    #[arg(short, long, value_name = "TEXT", allow_negative_numbers = true)]
    pub(crate) message: String,
    /// Routing key, which also selects the partition
    #[arg(short, long, value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Message attribute; repeatable
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub(crate) attribute: Vec<KeyValueArg>,
    /// Delay delivery by at least this long, such as 500ms, 30s or 12h
    #[arg(long, value_name = "DURATION")]
    delay: Option<String>,
    /// Schema subject used to encode or validate the message [default: the topic's subject, if its
    /// validation policy is `enforce`]
    #[arg(long, value_name = "SUBJECT")]
    pub(crate) schema_subject: Option<String>,
    /// Version of the named or topic's subject [default: the latest]
    #[arg(long, value_name = "N")]
    pub(crate) schema_version: Option<u32>,
    /// JSON form in which --message gives an Avro value [default: natural]
    #[arg(long, value_name = "FORM", value_parser = choices::avro_json())]
    avro_json: Option<String>,
    /// Whether the message comes from an operation that has none of these options.
    #[arg(skip)]
    is_plain: bool,
}

/// A message that is ready to be sent.
pub(crate) struct Encoded {
    pub(crate) message: stream::Message,
    /// Attributes and values that look mistaken.
    pub(crate) warnings: Vec<String>,
}

/// The result of publishing a message.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Published {
    /// The topic or partition that received the message.
    topic: String,
    /// The message's task id, such as `/default/jobs@17`. Absent if the topic stores no messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) task: Option<String>,
    /// Size of the payload in bytes.
    bytes: u64,
    /// The failures that the published message survives.
    pub(crate) survives: String,
    /// Attributes and values that were published as given, but look mistaken.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

impl Operation for Publish {
    type Output = Published;
    const SPEC: Spec = Spec {
        path: ("topics", "publish"),
        access: access::of("/danube.ProducerService/SendMessage"),
        effect: Effect::Write,
        example: "/default/agent-jobs -m hello --attribute source=docs",
    };

    async fn run(self, admin: &AdminClient) -> Result<Published, OpError> {
        let topic = self.check()?;
        self.send(Destination::find(&topic, admin).await?, admin).await
    }
}

impl Publish {
    /// Returns the arguments for a message without options.
    pub(crate) fn plain(topic: &TopicName, message: String) -> Publish {
        Publish {
            topic: TopicArg::of(topic),
            message,
            key: None,
            attribute: Vec::new(),
            delay: None,
            schema_subject: None,
            schema_version: None,
            avro_json: None,
            is_plain: true,
        }
    }

    /// Checks the arguments without the broker, and returns the topic.
    pub(crate) fn check(&self) -> Result<TopicName, OpError> {
        attributes::converted(pairs(&self.attribute)?)?;
        self.delay_ms()?;
        self.topic.name()
    }

    fn delay_ms(&self) -> Result<Option<u64>, OpError> {
        Ok(self.delay.as_deref().map(finite_duration_ms).transpose()?)
    }

    pub(crate) async fn encode(self, to: &Destination) -> Result<Encoded, OpError> {
        let delay_ms = self.delay_ms()?;
        let mut attributes = attributes::converted(pairs(&self.attribute)?)?;
        let mut warnings = attributes::warnings(&attributes);
        let mut subject = self.schema_subject.clone().or_else(|| to.enforced_subject.clone());
        if subject.is_none() && self.schema_version.is_some() {
            subject = Some(topic_subject(to.port.channel.clone(), &self.topic.name()?).await?);
        }
        let codec = match &subject {
            Some(subject) => {
                let subject = Which::Subject(SubjectName::parse(subject)?.to_string());
                Some(to.port.codec(subject, self.schema_version).await?)
            }
            None => None,
        };
        let payload = match &codec {
            Some(codec) => self.payload(codec, &to.port).await?,
            None => self.message.into_bytes(),
        };
        warnings.extend(codec.as_ref().and_then(|codec| codec.range_warning(&payload)));
        let now = flags::now().0;
        let due = delay_ms.map(|ms| u128::from(now) + u128::from(ms));
        attributes.extend(due.map(|due| (DELIVER_AT.to_owned(), due.to_string())));
        attributes.extend(delay_ms.map(|ms| (DELAY.to_owned(), ms.to_string())));
        let message = stream::Message {
            payload: payload.into(),
            schema_id: codec.as_ref().map(|codec| codec.id),
            schema_version: codec.as_ref().map(|codec| codec.version),
            publish_time: now,
            attributes,
            routing_key: self.key,
            producer_name: PRODUCER.to_owned(),
        };
        Ok(Encoded { message, warnings })
    }

    /// Encodes the message. A refusal by the latest version names an older version that fits.
    async fn payload(&self, codec: &Codec, port: &ClientPort) -> Result<Vec<u8>, OpError> {
        let form = avro_json(self.avro_json.as_deref())?;
        let mut encoded = codec.encode(&self.message, form);
        if let Err(error) = &mut encoded
            && self.schema_version.is_none()
            && let Some(version) = port.older_version_for(codec, &self.message, form).await
        {
            error.message = format!("{}; it fits version {version}", error.message);
            let help = format!("to use that version, add --schema-version {version}");
            error.help = (!self.is_plain).then_some(help);
        }
        encoded
    }

    pub(crate) async fn send(
        self,
        destination: Destination,
        admin: &AdminClient,
    ) -> Result<Published, OpError> {
        let topic = self.topic.name()?;
        let context = error_context(&topic);
        let Encoded { message: encoded, warnings } = self.encode(&destination).await?;
        let key = partition_key(encoded.routing_key.as_deref(), |name| {
            encoded.attributes.get(name).map(String::as_str)
        });
        let partition = choose_partition(&topic, &destination.partitions, key)?;
        let Destination { port, survives, .. } = destination;
        let ClientPort { channel, address } = port;
        let mut producers = ProducerServiceClient::new(channel);
        let create = ProducerRequest {
            request_id: 1,
            producer_name: PRODUCER.to_owned(),
            topic_name: partition.to_string(),
            ..ProducerRequest::default()
        };
        let producer = call(producers.create_producer(create)).await;
        let producer = producer.map_err(|status| client_error(&context, &status))?;
        let bytes = encoded.payload.len() as u64;
        let message = StreamMessage {
            request_id: 2,
            msg_id: Some(MsgId {
                producer_id: producer.producer_id,
                topic_name: partition.to_string(),
                broker_addr: address,
                topic_offset: 0,
            }),
            payload: encoded.payload,
            schema_id: encoded.schema_id,
            schema_version: encoded.schema_version,
            publish_time: encoded.publish_time,
            producer_name: PRODUCER.to_owned(),
            attributes: encoded.attributes,
            routing_key: encoded.routing_key,
            ..StreamMessage::default()
        };
        let mut request = admin.request(message);
        request.metadata_mut().insert(receipt::HEADER, AsciiMetadataValue::from_static("1"));
        // `call` unwraps one `Response`, and the receipt is in the headers of this one.
        let sent = call(async { producers.send_message(request).await.map(Response::new) }).await;
        let sent = sent.map_err(|status| channel::error(&context, &status))?;
        let receipt = header(&sent, receipt::HEADER);
        let offset = receipt.and_then(|receipt| receipt.parse::<u64>().ok());
        Ok(Published {
            topic: partition.to_string(),
            task: offset
                .map(|offset| TaskId { topic: partition, offset: Offset(offset) }.to_string()),
            bytes,
            survives: if receipt == Some(receipt::VOLATILE) {
                super::SURVIVES_NOTHING.to_owned()
            } else {
                survives
            },
            warnings,
        })
    }
}

/// What a publish needs to know about its topic.
pub(crate) struct Destination {
    port: ClientPort,
    partitions: Vec<String>,
    /// The subject whose schema id every message must carry.
    pub(crate) enforced_subject: Option<String>,
    /// Whether the topic stores no messages.
    pub(crate) is_volatile: bool,
    survives: String,
}

impl Destination {
    pub(crate) async fn find(
        topic: &TopicName,
        admin: &AdminClient,
    ) -> Result<Destination, OpError> {
        let context = &error_context(topic);
        if admin.lacks_everywhere(Permission::ManageTopic).await {
            return Destination::discover(topic, admin, context).await;
        }
        let request = DescribeTopicRequest { name: topic.to_string() };
        let described = match call(admin.control().await?.describe_topic(request)).await {
            Err(status)
                if matches!(status.code(), Code::PermissionDenied | Code::Unimplemented) =>
            {
                return Destination::discover(topic, admin, context).await;
            }
            described => described.map_err(|status| channel::error(context, &status))?,
        };
        let enforces = described.validation_policy.as_deref() == Some("enforce");
        Ok(Destination {
            port: ClientPort::connect(&described, admin, context).await?,
            is_volatile: described.delivery != "Reliable",
            survives: super::survives(&described),
            partitions: described.partitions.into_iter().map(|partition| partition.name).collect(),
            enforced_subject: described.schema_subject.filter(|_| enforces),
        })
    }

    /// Finds the topic as a client does, without the admin API.
    async fn discover(
        topic: &TopicName,
        admin: &AdminClient,
        context: &str,
    ) -> Result<Destination, OpError> {
        let port = ClientPort::of_admin_client(admin).await?;
        let mut request =
            admin.request(TopicLookupRequest { request_id: 0, topic: topic.to_string() });
        request.metadata_mut().insert(receipt::HEADER, AsciiMetadataValue::from_static("1"));
        let mut discovery = DiscoveryClient::new(port.channel.clone());
        let found =
            call(async { discovery.topic_partitions(request).await.map(Response::new) }).await;
        let found = found.map_err(|status| client_error(context, &status))?;
        let is_volatile = header(&found, receipt::HEADER) == Some(receipt::VOLATILE);
        let enforced_subject = header(&found, receipt::ENFORCED_SUBJECT).map(str::to_owned);
        let partitions = found.into_inner().partitions;
        if partitions.is_empty() {
            return Err(channel::error(context, &Status::not_found("the topic does not exist")));
        }
        let survives =
            "what the topic's settings guarantee, which this caller cannot read".to_owned();
        Ok(Destination { port, partitions, enforced_subject, is_volatile, survives })
    }
}

fn error_context(topic: &TopicName) -> String {
    format!("message to `{topic}` cannot be published")
}

fn header<'a, T>(response: &'a Response<T>, name: &str) -> Option<&'a str> {
    response.metadata().get(name)?.to_str().ok()
}

/// Converts the failure of a client RPC, which a separate admin address does not serve.
fn client_error(context: &str, status: &Status) -> OpError {
    let error = channel::error(context, status);
    match status.code() {
        Code::Unimplemented => error.help("give the broker's client address as --endpoint"),
        _ => error,
    }
}

/// Picks the partition by hashing `key`, or the first partition if there is no key.
fn choose_partition(
    topic: &TopicName,
    names: &[String],
    key: Option<&str>,
) -> Result<TopicName, OpError> {
    let index = key.map_or(0, |key| partition_of(key, names.len()));
    let name = names.get(index).ok_or_else(|| {
        OpError::refused(format!("topic `{topic}` has no partition to publish to"))
    })?;
    Ok(TopicName::parse(name)?)
}

impl Output for Published {
    fn text(&self) -> String {
        format!("published {} bytes to {}", self.bytes, self.topic)
    }

    fn notes(&self) -> Vec<String> {
        let task = self.task.iter().map(|task| format!("its task id is {task}"));
        task.chain(self.warnings.iter().cloned()).collect()
    }
}
