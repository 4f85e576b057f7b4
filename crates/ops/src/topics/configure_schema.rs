//! `topics configure-schema`: sets a topic's schema subject and validation policy.

use super::get_schema_config::ValidationPolicyArg;
use super::schema_change::TopicSchemaChange;
use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::SubjectName;
use danube_wire::proto::danube_schema::ConfigureTopicSchemaRequest;

/// Set a topic's schema subject and how messages that do not match it are handled
#[derive(Debug, clap::Args)]
pub struct ConfigureSchema {
    #[command(flatten)]
    topic: TopicArg,
    /// Schema subject that the topic's messages must match
    #[arg(long, value_name = "SUBJECT")]
    subject: String,
    /// What to do with a message that does not match the schema
    #[arg(
        long,
        value_parser = flags::variant::<ValidationPolicyArg>(),
        value_name = "POLICY",
        default_value = "none"
    )]
    validation_policy: ValidationPolicyArg,
    /// Decode and validate payloads, instead of checking only the schema ID
    #[arg(long)]
    enable_payload_validation: bool,
}

impl Operation for ConfigureSchema {
    type Output = TopicSchemaChange;
    const SPEC: Spec = Spec {
        path: ("topics", "configure-schema"),
        access: access::of("/danube_schema.SchemaRegistry/ConfigureTopicSchema"),
        effect: Effect::Write,
        example: "/default/orders --subject orders-value --validation-policy enforce",
    };

    async fn run(self, admin: &AdminClient) -> Result<TopicSchemaChange, OpError> {
        let topic = self.topic.name()?;
        let subject = SubjectName::parse(&self.subject)?;
        let request = admin.request(ConfigureTopicSchemaRequest {
            topic_name: topic.to_string(),
            schema_subject: subject.to_string(),
            validation_policy: self.validation_policy.as_str().to_owned(),
            enable_payload_validation: self.enable_payload_validation,
        });
        let mut schemas = admin.schemas().await?;
        let change = async {
            call(schemas.configure_topic_schema(request)).await.map_err(|status| {
                channel::error(&format!("schema of topic `{topic}` cannot be set"), &status)
            })?;
            Ok(())
        };
        TopicSchemaChange::of(&topic, admin, change).await
    }
}
