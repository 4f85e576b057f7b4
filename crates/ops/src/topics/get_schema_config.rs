//! `topics get-schema-config`, and the types that it shares with the operations that change a
//! topic's schema settings.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::TopicName;
use danube_wire::proto::danube_schema::GetTopicSchemaConfigRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show a topic's schema subject and validation policy
#[derive(Debug, clap::Args)]
pub struct GetSchemaConfig {
    #[command(flatten)]
    topic: TopicArg,
}

/// How a topic handles a message that does not match its schema.
#[derive(Debug, Clone, Copy, Default, clap::ValueEnum)]
pub(super) enum ValidationPolicyArg {
    /// Accept the message without validation
    #[default]
    None,
    /// Accept the message, count it and log a warning
    Warn,
    /// Reject the message
    Enforce,
}

impl ValidationPolicyArg {
    /// Returns the policy's name in the gRPC API.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            ValidationPolicyArg::None => "none",
            ValidationPolicyArg::Warn => "warn",
            ValidationPolicyArg::Enforce => "enforce",
        }
    }
}

/// A topic's schema subject and validation settings.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TopicSchemaSettings {
    pub(super) topic: String,
    pub(super) schema_subject: String,
    /// The subject's schema ID; 0 if the subject is not registered.
    schema_id: u64,
    pub(super) validation_policy: String,
    pub(super) enable_payload_validation: bool,
}

impl Operation for GetSchemaConfig {
    type Output = TopicSchemaSettings;
    const SPEC: Spec = Spec {
        path: ("topics", "get-schema-config"),
        access: access::of("/danube_schema.SchemaRegistry/GetTopicSchemaConfig"),
        effect: Effect::Read,
        example: "/default/orders",
    };

    async fn run(self, admin: &AdminClient) -> Result<TopicSchemaSettings, OpError> {
        fetch_schema_settings(&self.topic.name()?, admin).await
    }
}

/// Fetches a topic's current schema settings.
pub(super) async fn fetch_schema_settings(
    topic: &TopicName,
    admin: &AdminClient,
) -> Result<TopicSchemaSettings, OpError> {
    let mut schemas = admin.schemas().await?;
    let request = GetTopicSchemaConfigRequest { topic_name: topic.to_string() };
    let found = call(schemas.get_topic_schema_config(request)).await.map_err(|status| {
        channel::error(&format!("schema of topic `{topic}` cannot be read"), &status)
    })?;
    Ok(TopicSchemaSettings {
        topic: topic.to_string(),
        schema_subject: found.schema_subject,
        schema_id: found.schema_id,
        validation_policy: found.validation_policy,
        enable_payload_validation: found.enable_payload_validation,
    })
}

pub(super) fn on_or_off(flag: bool) -> &'static str {
    if flag { "on" } else { "off" }
}

impl Output for TopicSchemaSettings {
    fn text(&self) -> String {
        format!(
            "Topic: {}\nSchema Subject: {}\nSchema ID: {}\nValidation Policy: {}\n\
             Payload Validation: {}",
            self.topic,
            self.schema_subject,
            self.schema_id,
            self.validation_policy,
            on_or_off(self.enable_payload_validation)
        )
    }

    fn notes(&self) -> Vec<String> {
        let is_unchecked = self.validation_policy == "enforce" && !self.enable_payload_validation;
        let warning = "warning: without payload validation, `enforce` checks schema ids only, and \
            a payload that does not fit is accepted; add --enable-payload-validation";
        is_unchecked.then(|| warning.to_owned()).into_iter().collect()
    }
}
