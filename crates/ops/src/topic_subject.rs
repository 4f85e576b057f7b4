//! Finds the schema subject of a topic for a producer that names only a version.

use crate::channel::{self, call};
use crate::error::OpError;
use danube_core::TopicName;
use danube_wire::connect::Channel;
use danube_wire::proto::stream::GetTopicSchemaRequest;
use danube_wire::proto::stream::schemas_client::SchemasClient;
use tonic::Code;

const HELP: &str = "name the subject with --schema-subject";

/// Returns the subject of `topic`. `channel` leads to a broker's client endpoint.
///
/// # Errors
/// Fails if the topic has no subject, or the caller may not learn it.
pub async fn topic_subject(channel: Channel, topic: &TopicName) -> Result<String, OpError> {
    let context = format!("a schema version needs the subject of topic `{topic}`");
    let request = GetTopicSchemaRequest { topic: topic.to_string() };
    match call(SchemasClient::new(channel).get_topic_schema(request)).await {
        Ok(found) if !found.subject.is_empty() => Ok(found.subject),
        Err(status) if status.code() != Code::NotFound => {
            let error = channel::error(&context, &status);
            Err(if error.is_denied { error.help(HELP) } else { error })
        }
        _ => Err(OpError::usage(format!(
            "{context}: it has none, or does not enforce it and the caller lacks `ManageSchema`"
        ))
        .help(HELP)),
    }
}
