//! `topics infer-schema`: derives a JSON Schema from a sample of messages.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::InferTopicSchemaRequest;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

const SAMPLE_SIZE_DEFAULT: u32 = 100;

/// Infer a JSON Schema from the latest messages of a topic
#[derive(Debug, clap::Args)]
pub struct InferSchema {
    #[command(flatten)]
    topic: TopicArg,
    /// Number of messages to sample
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = SAMPLE_SIZE_DEFAULT,
        value_parser = clap::value_parser!(u32).range(1..=500)
    )]
    sample_size: u32,
}

/// A JSON Schema inferred from a sample of messages.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Inferred {
    topic: String,
    /// The schema, in JSON Schema draft 7. Fields that were present in every sampled object are
    /// required.
    json_schema: Value,
    /// Number of messages that were sampled.
    sampled_count: u32,
    /// Number of sampled messages that were valid JSON.
    valid_json_count: u32,
}

impl Operation for InferSchema {
    type Output = Inferred;
    const SPEC: Spec = Spec {
        path: ("topics", "infer-schema"),
        access: access::of("/danube_admin.TopicAdmin/InferTopicSchema"),
        effect: Effect::Read,
        example: "/default/agent-jobs --sample-size 200",
    };

    async fn run(self, admin: &AdminClient) -> Result<Inferred, OpError> {
        let topic = self.topic.name()?;
        let request =
            InferTopicSchemaRequest { topic: topic.to_string(), sample_size: self.sample_size };
        let mut topics = admin.topics().await?;
        let response = call(topics.infer_topic_schema(request)).await.map_err(|status| {
            channel::error(&format!("no schema of topic `{topic}` can be inferred"), &status)
        })?;
        if response.valid_json_count == 0 {
            let sampled = response.sampled_count;
            return Err(OpError::refused(format!(
                "no schema of topic `{topic}` can be inferred: none of its latest {sampled} \
                 messages is JSON"
            ))
            .help(format!("inspect the messages: danube ctl topics peek {topic}")));
        }
        Ok(Inferred {
            topic: topic.to_string(),
            json_schema: serde_json::from_str(&response.json_schema).unwrap_or_default(),
            sampled_count: response.sampled_count,
            valid_json_count: response.valid_json_count,
        })
    }
}

impl Output for Inferred {
    fn is_document(&self) -> bool {
        true
    }

    /// Returns only the schema, so that the output can be saved to a file and registered.
    fn text(&self) -> String {
        format!("{:#}", self.json_schema)
    }

    fn notes(&self) -> Vec<String> {
        vec![format!(
            "inferred from {} messages; {} more were not JSON",
            self.valid_json_count,
            self.sampled_count.saturating_sub(self.valid_json_count)
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_output_is_only_the_schema() {
        let inferred = Inferred {
            topic: "/default/t".into(),
            json_schema: serde_json::json!({"type": "object"}),
            sampled_count: 5,
            valid_json_count: 3,
        };
        assert_eq!(inferred.text(), "{\n  \"type\": \"object\"\n}");
        assert_eq!(inferred.notes(), ["inferred from 3 messages; 2 more were not JSON"]);
    }
}
