//! Converts and checks a client's message without its topic, for a publish or a spawn.

use danube_broker_topics::topic::parse_task;
use danube_core::task::partition_key;
use danube_core::{Fault, TopicName};
use danube_wire::limit::check_message_len;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::stream::Message;

/// Maximum number of messages of one publish.
pub(crate) const PUBLISHED_MAX: usize = 1_000;

/// Converts a message, leaving out any producer name.
pub(crate) fn to_stored(message: Message, now: u64) -> StreamMessage {
    StreamMessage {
        payload: message.payload,
        publish_time: if message.publish_time == 0 { now } else { message.publish_time },
        attributes: message.attributes,
        schema_id: message.schema_id,
        schema_version: message.schema_version,
        routing_key: message.routing_key,
        ..StreamMessage::default()
    }
}

/// Gives a message without a schema id the id and version of `schema`. The version 0 says that no
/// schema has encoded the payload: such a message gets neither, so an enforcing topic refuses it.
pub(crate) fn tag(id: &mut Option<u64>, version: &mut Option<u32>, schema: Option<(u64, u32)>) {
    if id.is_some() {
        return;
    }
    if *version == Some(0) {
        *version = None;
    } else if let Some((schema_id, latest)) = schema {
        *id = Some(schema_id);
        version.get_or_insert(latest);
    }
}

/// Checks the size and the task attributes of a message for the topic `name`, which need not exist.
pub(crate) fn check_message(
    name: &TopicName,
    message: &StreamMessage,
    len_max: u32,
) -> Result<(), Fault> {
    check_message_len(name, message, len_max)?;
    let attributes = message.attributes.iter();
    parse_task(name, attributes.map(|(name, value)| (name.as_str(), value.as_str()))).map(drop)
}

/// Returns the key that selects the partition of `message`.
pub(crate) fn key_of(message: &Message) -> Option<&str> {
    partition_key(message.routing_key.as_deref(), |name| {
        message.attributes.get(name).map(String::as_str)
    })
}
