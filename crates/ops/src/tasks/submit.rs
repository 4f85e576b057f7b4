//! `tasks submit`: publishes a task to a queue that stores it, and can wait for its result.

use super::result::{TaskOutcome, WaitArg};
use crate::args::{KeyValueArg, pairs};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::session::Session;
use crate::topics::Publish;
use danube_catalog::access::{self, Effect};
use danube_core::TopicName;
use danube_core::quantity::finite_duration_ms;
use danube_core::task::TaskId;
use danube_wire::proto::control::DescribeTopicRequest;
use danube_wire::proto::task::CreateQueueRequest;
use serde::de::IgnoredAny;
use tonic::Code;

const CONTENT_TYPE: &str = "content-type";

/// Submit a task and return its ID, creating a missing queue; the payload is sent as JSON if it is
/// valid JSON and as text otherwise, unless the attribute content-type is given
#[derive(Debug, clap::Args)]
pub struct Submit {
    #[command(flatten)]
    publish: Publish,
    #[command(flatten)]
    wait: WaitArg,
}

impl Operation for Submit {
    type Output = TaskOutcome;
    const SPEC: Spec = Spec {
        path: ("tasks", "submit"),
        access: access::of("/danube.ProducerService/SendMessage"),
        effect: Effect::Write,
        example: "/default/agent-jobs -m hello --attribute x-danube-priority=high",
    };

    async fn run(self, session: &Session) -> Result<TaskOutcome, OpError> {
        let Submit { mut publish, wait } = self;
        // Parse the arguments first, so that a typo creates no queue.
        let (topic, waits) = (publish.topic.name()?, wait.limit()?.is_some());
        publish.delay.as_deref().map(finite_duration_ms).transpose()?;
        let is_typed = pairs(&publish.attribute)?.contains_key(CONTENT_TYPE)
            || publish.schema_subject.is_some();
        let enforces_schema = prepare_queue(session, &topic).await?;
        if !is_typed && !enforces_schema {
            let value = match serde_json::from_str::<IgnoredAny>(&publish.message) {
                Ok(_) => "application/json",
                Err(_) => "text/plain; charset=utf-8",
            };
            publish.attribute.push(KeyValueArg { key: CONTENT_TYPE.into(), value: value.into() });
        }
        let published = publish.run(session).await?;
        let id: TaskId = match published.task {
            Some(task) => task.parse()?,
            None if published.survives == crate::topics::SURVIVES_NOTHING => {
                return Err(keeps_nothing(&topic));
            }
            None => {
                let why =
                    format!("the task was published to `{topic}`, but the broker returned no ID");
                return Err(OpError::refused(why).help("upgrade the broker"));
            }
        };
        let mut outcome = match waits {
            false => TaskOutcome::submitted(&id, None),
            true => wait
                .outcome(session, &id, String::new())
                .await
                .unwrap_or_else(|error| TaskOutcome::submitted(&id, Some(error.message))),
        };
        outcome.warnings = published.warnings;
        Ok(outcome)
    }
}

/// Creates the queue if it is missing, and refuses a topic that keeps nothing. Returns whether the
/// topic enforces a schema.
async fn prepare_queue(session: &Session, topic: &TopicName) -> Result<bool, OpError> {
    let context = format!("the task cannot be submitted to `{topic}`");
    let request = session.request(CreateQueueRequest { topic: topic.to_string() });
    let created = call(session.tasks().await?.create_queue(request)).await;
    created.map_err(|status| channel::error(&context, &status))?;
    let request = DescribeTopicRequest { name: topic.to_string() };
    match call(session.control().await?.describe_topic(request)).await {
        Ok(queue) if queue.delivery != "Reliable" => Err(keeps_nothing(topic)),
        Ok(queue) => {
            Ok(queue.schema_subject.is_some()
                && queue.validation_policy.as_deref() == Some("enforce"))
        }
        // A mere producer learns from the response to its publish that nothing was stored.
        Err(status) if matches!(status.code(), Code::PermissionDenied | Code::Unimplemented) => {
            Ok(false)
        }
        Err(status) => Err(channel::error(&context, &status)),
    }
}

fn keeps_nothing(topic: &TopicName) -> OpError {
    let why = format!("the task was not stored: topic `{topic}` is NonReliable and keeps nothing");
    OpError::refused(why).help(format!(
        "use another name, or delete it and run `danube ctl topics create {topic} --intent \
         task_queue`"
    ))
}
