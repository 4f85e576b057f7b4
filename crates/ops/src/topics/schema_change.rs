//! The result of the operations that change a topic's schema settings.

use super::get_schema_config::{TopicSchemaSettings, fetch_schema_settings, on_or_off};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::operation::Output;
use danube_catalog::{SchemaConfig, schema_warnings};
use danube_core::TopicName;
use danube_core::text::shell_operand;
use schemars::JsonSchema;
use serde::Serialize;

/// A topic's schema subject and validation settings, after and before a change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TopicSchemaChange {
    #[serde(flatten)]
    current: TopicSchemaSettings,
    /// The settings before the change; absent if the topic had no subject.
    previous: Option<TopicSchemaSettings>,
}

impl TopicSchemaChange {
    /// Runs `change`, and fetches the topic's settings before and after it.
    pub(super) async fn of(
        topic: &TopicName,
        admin: &AdminClient,
        change: impl Future<Output = Result<(), OpError>>,
    ) -> Result<TopicSchemaChange, OpError> {
        let previous = match fetch_schema_settings(topic, admin).await {
            Ok(settings) => Some(settings),
            // A caller that is denied is also denied the change, which the audit log should name.
            Err(error) if error.not_found || error.is_denied => None,
            Err(error) => return Err(error),
        };
        change.await?;
        Ok(TopicSchemaChange { current: fetch_schema_settings(topic, admin).await?, previous })
    }

    /// Returns the warning for a replaced subject.
    fn subject_change(&self) -> Option<String> {
        let previous = config(self.previous.as_ref()?)?;
        let warning = schema_warnings::changed_subject(&previous, &config(&self.current)?)?;
        Some(format!("warning: {warning}"))
    }

    /// Returns the warning for a weakened check, with the command that restores it.
    fn weakening(&self) -> Option<String> {
        let previous = self.previous.as_ref()?;
        let warning =
            schema_warnings::weakened_validation(&config(previous)?, &config(&self.current)?)?;
        let flag =
            if previous.enable_payload_validation { " --enable-payload-validation" } else { "" };
        Some(format!(
            "warning: {warning}; to restore it: danube ctl topics set-validation-policy {} \
             --policy {}{flag}",
            shell_operand(&previous.topic),
            previous.validation_policy
        ))
    }
}

fn config(settings: &TopicSchemaSettings) -> Option<SchemaConfig> {
    Some(SchemaConfig {
        subject: Some(settings.schema_subject.clone()),
        validation_policy: settings.validation_policy.parse().ok()?,
        enable_payload_validation: settings.enable_payload_validation,
    })
}

impl Output for TopicSchemaChange {
    fn text(&self) -> String {
        let current = self.current.text();
        match &self.previous {
            Some(previous) if *previous != self.current => format!(
                "{current}\nPreviously: subject {}, policy {}, payload validation {}",
                previous.schema_subject,
                previous.validation_policy,
                on_or_off(previous.enable_payload_validation)
            ),
            _ => current,
        }
    }

    fn notes(&self) -> Vec<String> {
        let warnings = self.subject_change().into_iter().chain(self.weakening());
        warnings.chain(self.current.notes()).collect()
    }
}
