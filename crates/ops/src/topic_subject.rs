//! Finds the schema subject of a topic for a producer that names only a version.

use crate::channel::{self, call};
use crate::error::OpError;
use danube_core::TopicName;
use danube_wire::connect::Channel;
use danube_wire::proto::danube_schema::GetTopicSchemaConfigRequest;
use danube_wire::proto::danube_schema::schema_registry_client::SchemaRegistryClient;
use danube_wire::proto::stream::GetTopicSchemaRequest;
use danube_wire::proto::stream::schemas_client::SchemasClient;
use tonic::{Code, Status};

const HELP: &str = "name the subject with --schema-subject";

/// Returns the subject of `topic`. `channel` leads to a broker's client endpoint.
///
/// # Errors
/// Fails if the topic has no subject, or the caller may not learn it.
pub async fn topic_subject(channel: Channel, topic: &TopicName) -> Result<String, OpError> {
    let context = format!("a schema version needs the subject of topic `{topic}`");
    match look_up(channel, topic).await {
        Ok(subject) if !subject.is_empty() => Ok(subject),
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

async fn look_up(channel: Channel, topic: &TopicName) -> Result<String, Status> {
    let request = GetTopicSchemaRequest { topic: topic.to_string() };
    match call(SchemasClient::new(channel.clone()).get_topic_schema(request)).await {
        // Brokers before 0.4.0 have only this call, which needs `ManageSchema`.
        Err(status) if status.code() == Code::Unimplemented => {
            let request = GetTopicSchemaConfigRequest { topic_name: topic.to_string() };
            let mut registry = SchemaRegistryClient::new(channel);
            Ok(call(registry.get_topic_schema_config(request)).await?.schema_subject)
        }
        found => Ok(found?.subject),
    }
}
