//! `topics set-validation-policy`: sets how a topic handles messages that do not match its schema.

use super::get_schema_config::ValidationPolicyArg;
use super::schema_change::TopicSchemaChange;
use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_schema::UpdateTopicValidationPolicyRequest;

/// Set how a topic handles messages that do not match its schema; the subject stays unchanged
#[derive(Debug, clap::Args)]
pub struct SetValidationPolicy {
    #[command(flatten)]
    topic: TopicArg,
    /// What to do with a message that does not match the schema
    #[arg(long, value_parser = flags::variant::<ValidationPolicyArg>(), value_name = "POLICY")]
    policy: ValidationPolicyArg,
    /// Decode and validate payloads, instead of checking only the schema ID; turned off if omitted
    #[arg(long)]
    enable_payload_validation: bool,
}

impl Operation for SetValidationPolicy {
    type Output = TopicSchemaChange;
    const SPEC: Spec = Spec {
        path: ("topics", "set-validation-policy"),
        access: access::of("/danube_schema.SchemaRegistry/UpdateTopicValidationPolicy"),
        effect: Effect::Write,
        example: "/default/orders --policy warn --enable-payload-validation",
    };

    async fn run(self, admin: &AdminClient) -> Result<TopicSchemaChange, OpError> {
        let topic = self.topic.name()?;
        let request = admin.request(UpdateTopicValidationPolicyRequest {
            topic_name: topic.to_string(),
            validation_policy: self.policy.as_str().to_owned(),
            enable_payload_validation: self.enable_payload_validation,
        });
        let mut schemas = admin.schemas().await?;
        let change = async {
            call(schemas.update_topic_validation_policy(request)).await.map_err(|status| {
                channel::error(
                    &format!("validation policy of topic `{topic}` cannot be set"),
                    &status,
                )
            })?;
            Ok(())
        };
        TopicSchemaChange::of(&topic, admin, change).await
    }
}
