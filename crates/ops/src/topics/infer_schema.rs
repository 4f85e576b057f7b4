//! `topics infer-schema`: a first schema for messages that have none.

use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::InferTopicSchemaRequest;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

const SAMPLE_SIZE_DEFAULT: u32 = 100;

/// Print the JSON Schema that the latest messages of a topic have in common
#[derive(Debug, clap::Args)]
pub struct InferSchema {
    #[command(flatten)]
    topic: TopicArg,
    /// How many messages to look at
    #[arg(long, value_name = "COUNT", default_value_t = SAMPLE_SIZE_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=500))]
    sample_size: u32,
}

/// A schema, and what it was made of.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Inferred {
    topic: String,
    /// Draft 7. Fields that every object had are required.
    json_schema: Value,
    /// Messages that were looked at, and how many of them are JSON.
    sampled_count: u32,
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

    async fn run(self, session: &Session) -> Result<Inferred, OpError> {
        let topic = self.topic.name()?;
        let request =
            InferTopicSchemaRequest { topic: topic.to_string(), sample_size: self.sample_size };
        let mut topics = session.topics().await?;
        let answer = call(topics.infer_topic_schema(request)).await.map_err(|status| {
            channel::error(&format!("no schema of topic `{topic}` can be inferred"), &status)
        })?;
        if answer.valid_json_count == 0 {
            let sampled = answer.sampled_count;
            return Err(OpError::refused(format!(
                "no schema of topic `{topic}` can be inferred: none of its latest {sampled} messages \
                 is JSON"
            ))
            .help(format!("look at them: danube ctl topics peek {topic}")));
        }
        Ok(Inferred {
            topic: topic.to_string(),
            json_schema: serde_json::from_str(&answer.json_schema).unwrap_or_default(),
            sampled_count: answer.sampled_count,
            valid_json_count: answer.valid_json_count,
        })
    }
}

impl Output for Inferred {
    fn is_document(&self) -> bool {
        true
    }

    /// The schema alone, so that it can go into a file and be registered.
    fn text(&self) -> String {
        format!("{:#}", self.json_schema)
    }

    fn notes(&self) -> Vec<String> {
        vec![format!(
            "made of {} messages; {} more were no JSON",
            self.valid_json_count,
            self.sampled_count.saturating_sub(self.valid_json_count)
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_is_the_schema_alone() {
        let inferred = Inferred {
            topic: "/default/t".into(),
            json_schema: serde_json::json!({"type": "object"}),
            sampled_count: 5,
            valid_json_count: 3,
        };
        assert_eq!(inferred.text(), "{\n  \"type\": \"object\"\n}");
        assert_eq!(inferred.notes(), ["made of 3 messages; 2 more were no JSON"]);
    }
}
