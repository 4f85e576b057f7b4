//! `topics peek`: reads messages without consuming them.

use super::codec::{ClientPort, avro_json};
use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Output, Spec};
use crate::view::{self, Table, one_line};
use danube_catalog::access::{self, Effect};
use danube_core::position::Rfc3339;
use danube_core::{Offset, Position, SubscriptionName, TopicName, WallMs};
use danube_schema::AvroJson;
use danube_wire::proto::control::{PeekMessagesRequest, PeekedMessage};
use danube_wire::proto::stream::get_schema_request::Which;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of characters shown in the payload and attributes columns.
const CELL_LEN_MAX: usize = 80;
const COUNT_DEFAULT: u32 = 10;

/// Print messages of a topic without consuming them; no subscription is created or changed
#[derive(Debug, clap::Args)]
pub struct Peek {
    #[command(flatten)]
    topic: TopicArg,
    /// Position to start from: earliest, latest, offset:N or a time such as -1h [default: earliest]
    #[arg(
        long,
        value_name = "POSITION",
        value_parser = flags::position,
        allow_hyphen_values = true
    )]
    from: Option<Position>,
    /// Start at this offset; the same as --from offset:N
    #[arg(long, value_name = "N", conflicts_with = "from")]
    start_offset: Option<u64>,
    /// Start at this subscription's first unacknowledged message
    #[arg(short, long, value_name = "NAME", conflicts_with_all = ["from", "start_offset"])]
    subscription: Option<String>,
    /// Maximum number of messages, over all partitions
    #[arg(
        short = 'n',
        long,
        value_name = "COUNT",
        default_value_t = COUNT_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=1_000)
    )]
    count: u32,
    /// How to show Avro values as JSON [default: natural]
    #[arg(long, value_name = "FORM", value_parser = choices::avro_json())]
    avro_json: Option<String>,
}

/// Messages in offset order within each partition, with partitions merged by publish time.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
pub struct Messages {
    messages: Vec<MessageView>,
    #[serde(skip)]
    cut: bool,
    /// Whether there are as many messages as were requested.
    #[serde(skip)]
    is_full: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
struct MessageView {
    topic: String,
    offset: u64,
    routing_key: Option<String>,
    attributes: BTreeMap<String, String>,
    /// Publish time by the producer's clock, in milliseconds since the Unix epoch.
    publish_time: u64,
    producer_name: String,
    schema_id: Option<u64>,
    schema_version: Option<u32>,
    /// Size of the payload in bytes.
    size: usize,
    payload: Value,
    /// How the payload is represented: `text`, `base64` if it is not UTF-8, or the type of the
    /// schema that decoded it.
    encoding: String,
}

impl Operation for Peek {
    type Output = Messages;
    const SPEC: Spec = Spec {
        path: ("topics", "peek"),
        access: access::of("/danube.control.v1.Control/PeekMessages"),
        effect: Effect::Read,
        example: "/default/agent-jobs-dlq --from earliest -n 5",
    };

    async fn run(self, admin: &AdminClient) -> Result<Messages, OpError> {
        let topic = self.topic.name()?;
        let subscription = self.subscription.as_deref().map(SubscriptionName::parse).transpose()?;
        let start = self.start_offset.map(|offset| Position::Offset(Offset(offset)));
        let request = PeekMessagesRequest {
            name: topic.to_string(),
            position: self.from.or(start).map(|position| position.to_string()),
            subscription: subscription.map(|name| name.to_string()),
            limit: self.count,
        };
        let mut control = admin.control().await?;
        let mut response = call(control.peek_messages(request)).await.map_err(|status| {
            channel::error(&format!("cannot peek at topic `{topic}`"), &status)
        })?;
        let form = avro_json(self.avro_json.as_deref())?;
        if form != AvroJson::Natural {
            decode_again(&mut response.messages, form, &topic, admin).await?;
        }
        let is_full = response.messages.len() >= self.count as usize;
        let messages = response.messages.into_iter().map(MessageView::from).collect();
        Ok(Messages { messages, cut: response.cut, is_full })
    }
}

/// Decodes Avro payloads again on the client in the JSON representation `form`. The broker only
/// decodes to the `natural` one.
async fn decode_again(
    messages: &mut [PeekedMessage],
    form: AvroJson,
    topic: &TopicName,
    admin: &AdminClient,
) -> Result<(), OpError> {
    let version_of = |message: &PeekedMessage| {
        let is_avro = message.schema_type.as_deref() == Some("avro");
        Some((message.schema_id.filter(|_| is_avro)?, message.schema_version))
    };
    let versions: BTreeSet<(u64, Option<u32>)> = messages.iter().filter_map(version_of).collect();
    if versions.is_empty() {
        return Ok(());
    }
    let context = format!("schemas of topic `{topic}` cannot be fetched");
    let port =
        ClientPort::connect(&super::describe_topic(topic, admin).await?, admin, &context).await?;
    for (id, version) in versions {
        let codec = port.codec(Which::SchemaId(id), version).await?;
        for message in
            messages.iter_mut().filter(|message| version_of(message) == Some((id, version)))
        {
            message.decoded = codec.decode(&message.payload, form).map(|value| value.to_string());
        }
    }
    Ok(())
}

impl From<PeekedMessage> for MessageView {
    fn from(wire: PeekedMessage) -> MessageView {
        let decoded = wire
            .decoded
            .zip(wire.schema_type)
            .and_then(|(text, kind)| Some((serde_json::from_str(&text).ok()?, kind)));
        let (payload, encoding) = decoded.unwrap_or_else(|| {
            let (text, encoding) = view::payload(&wire.payload);
            (Value::String(text), encoding.to_owned())
        });
        MessageView {
            topic: wire.topic,
            offset: wire.offset,
            routing_key: wire.key,
            attributes: wire.attributes.into_iter().collect(),
            publish_time: wire.publish_time,
            producer_name: wire.producer_name,
            schema_id: wire.schema_id,
            schema_version: wire.schema_version,
            size: wire.payload.len(),
            payload,
            encoding,
        }
    }
}

impl Output for Messages {
    fn text(&self) -> String {
        let headings =
            ["TOPIC", "OFFSET", "PUBLISHED", "KEY", "SIZE", "ATTRIBUTES", "ENCODING", "PAYLOAD"];
        let mut table = Table::new(&headings);
        for message in &self.messages {
            // The cell may be cut, so the least telling attribute comes last.
            let mut attributes: Vec<_> = message.attributes.iter().collect();
            attributes.sort_by_key(|(key, _)| *key == "content-type");
            let pairs = attributes.iter().map(|(key, value)| format!("{key}={value}"));
            table.row([
                message.topic.clone(),
                message.offset.to_string(),
                Rfc3339(WallMs(message.publish_time)).to_string(),
                message.routing_key.as_deref().map_or_else(|| "-".to_owned(), one_line),
                message.size.to_string(),
                if message.attributes.is_empty() {
                    "-".to_owned()
                } else {
                    table_cell(&pairs.collect::<Vec<_>>().join(","))
                },
                message.encoding.clone(),
                match &message.payload {
                    Value::String(text) => table_cell(text),
                    decoded => table_cell(&decoded.to_string()),
                },
            ]);
        }
        table.render()
    }

    fn notes(&self) -> Vec<String> {
        match (self.cut, self.messages.last()) {
            (true, Some(last)) if is_partition(&last.topic) => vec![format!(
                "the response reached its size limit; continue in each partition, as with \
                 `{} --from offset:{}`",
                last.topic,
                last.offset.saturating_add(1)
            )],
            (true, Some(last)) => vec![format!(
                "the response reached its size limit; continue with --from offset:{}",
                last.offset.saturating_add(1)
            )],
            _ if self.is_full => {
                vec!["there may be more messages; -n and --from show others".to_owned()]
            }
            _ => Vec::new(),
        }
    }
}

fn is_partition(topic: &str) -> bool {
    TopicName::parse(topic).is_ok_and(|name| name.partition().is_some())
}

/// Escapes text to one line and truncates it for a table cell.
fn table_cell(text: &str) -> String {
    let line = one_line(text);
    match line.char_indices().nth(CELL_LEN_MAX) {
        Some((end, _)) => format!("{}…", &line[..end]),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn message(offset: u64, payload: &[u8]) -> MessageView {
        PeekedMessage {
            topic: "/default/t".into(),
            offset,
            key: (offset > 0).then(|| "k\n1".into()),
            attributes: [("a".into(), "1".into())].into(),
            payload: payload.to_vec(),
            publish_time: 1_796_040_000_250,
            producer_name: "p".into(),
            schema_id: Some(3),
            schema_version: None,
            decoded: (offset == 9).then(|| "{\"a\":1}".into()),
            schema_type: Some("avro".into()),
        }
        .into()
    }

    #[test]
    fn the_table_survives_any_payload() {
        let messages = Messages {
            messages: vec![
                message(0, b"two\nlines"),
                message(1, &[0xff, 0x00]),
                message(2, "é".repeat(90).as_bytes()),
                message(9, &[0xff]),
            ],
            cut: true,
            is_full: false,
        };
        expect![[r#"
            TOPIC       OFFSET  PUBLISHED                 KEY   SIZE  ATTRIBUTES  ENCODING  PAYLOAD
            /default/t  0       2026-11-30T12:00:00.250Z  -     9     a=1         text      two\nlines
            /default/t  1       2026-11-30T12:00:00.250Z  k\n1  2     a=1         base64    /wA=
            /default/t  2       2026-11-30T12:00:00.250Z  k\n1  180   a=1         text      éééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééééé…
            /default/t  9       2026-11-30T12:00:00.250Z  k\n1  1     a=1         avro      {"a":1}"#]]
        .assert_eq(&messages.text());
        assert_eq!(
            messages.notes(),
            ["the response reached its size limit; continue with --from offset:10"]
        );
        let document = serde_json::to_value(&messages).expect("plain data");
        assert_eq!(document[1]["payload"], "/wA=");
        assert_eq!(document[2]["size"], 180);
    }
}
