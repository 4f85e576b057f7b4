//! `tasks submit`: publishes a task to a queue that stores it, and can wait for its result.

use super::result::{TaskOutcome, WaitArg};
use crate::admin_client::AdminClient;
use crate::args::{KeyValueArg, pairs};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags;
use crate::operation::{Operation, Spec};
use crate::topics::{Destination, Publish};
use danube_catalog::access::{self, Effect};
use danube_core::quantity::finite_duration_ms;
use danube_core::task::{TaskId, TaskName, attribute};
use danube_core::{TopicName, WallMs, input};
use danube_wire::proto::task::{CreateQueueRequest, StartTaskRequest, StartTaskResponse};
use serde::de::IgnoredAny;
use std::hash::{BuildHasher, RandomState};

const CONTENT_TYPE: &str = "content-type";

/// Submit a task and return its ID, creating a missing queue; without a content-type attribute,
/// the payload is JSON if valid, else text
#[derive(Debug, clap::Args)]
pub struct Submit {
    #[command(flatten)]
    publish: Publish,
    /// Discard the task unless it starts within this duration, such as 10m, or before this time
    #[arg(long, value_name = "DURATION|TIME")]
    expires: Option<String>,
    /// Name the task; if another has this name, return that one
    #[arg(long, value_name = "NAME")]
    task_name: Option<String>,
    /// Replace a finished task of that name
    #[arg(long, requires = "task_name")]
    restart: bool,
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

    async fn run(self, admin: &AdminClient) -> Result<TaskOutcome, OpError> {
        let Submit { mut publish, expires, task_name, restart, wait } = self;
        // Parse the arguments first, so that a typo creates no queue.
        publish.check()?;
        let waits = wait.limit()?.is_some();
        task_name.as_deref().map(TaskName::parse).transpose()?;
        if let Some(expires) = expires {
            let value = expiry_time(&expires)?.0.to_string();
            publish.attribute.retain(|pair| pair.key != attribute::EXPIRES_AT);
            publish.attribute.push(KeyValueArg { key: attribute::EXPIRES_AT.into(), value });
            publish.attribute.retain(|pair| pair.key != attribute::EXPIRES_IN);
            if let Ok(ms) = finite_duration_ms(&expires) {
                let value = ms.to_string();
                publish.attribute.push(KeyValueArg { key: attribute::EXPIRES_IN.into(), value });
            }
        }
        let mut is_new = None;
        let (id, warnings) = if let Some(task_name) = task_name {
            let request = StartTaskRequest { task_name, restart, ..Default::default() };
            let (started, warnings) = start(admin, publish, request).await?;
            is_new = Some(started.is_new);
            (started.task.parse()?, warnings)
        } else {
            send(admin, publish).await?
        };
        let mut outcome = if waits {
            wait.outcome(admin, &id, String::new())
                .await
                .unwrap_or_else(|error| TaskOutcome::submitted(&id, Some(error.message)))
        } else {
            TaskOutcome::submitted(&id, None)
        };
        outcome.warnings = warnings;
        outcome.is_new = is_new;
        Ok(outcome)
    }
}

/// Creates the queue if it is missing, and gives the message its routing key and content type.
async fn prepare(admin: &AdminClient, publish: &mut Publish) -> Result<Destination, OpError> {
    let topic = publish.check()?;
    let mut attributes = pairs(&publish.attribute)?;
    create_queue(admin, &topic).await?;
    let queue = Destination::find(&topic, admin).await?;
    if queue.is_volatile {
        return Err(keeps_nothing(&topic));
    }
    // A key's limits hold within one partition, so route by it as the client libraries do.
    publish.key = publish.key.take().or(attributes.remove(attribute::FAIRNESS_KEY));
    let has_schema = publish.schema_subject.is_some()
        || publish.schema_version.is_some()
        || queue.enforced_subject.is_some();
    if !has_schema && !attributes.contains_key(CONTENT_TYPE) {
        let value = match serde_json::from_str::<IgnoredAny>(&publish.message) {
            Ok(_) => "application/json",
            Err(_) => "text/plain; charset=utf-8",
        };
        publish.attribute.push(KeyValueArg { key: CONTENT_TYPE.into(), value: value.into() });
    }
    Ok(queue)
}

/// Publishes a task without a name. Returns its id, and the warnings about its message.
async fn send(admin: &AdminClient, mut publish: Publish) -> Result<(TaskId, Vec<String>), OpError> {
    let topic = publish.check()?;
    let queue = prepare(admin, &mut publish).await?;
    let published = publish.send(queue, admin).await?;
    match published.task {
        Some(task) => Ok((task.parse()?, published.warnings)),
        None if published.survives == crate::topics::SURVIVES_NOTHING => Err(keeps_nothing(&topic)),
        None => {
            let why = format!("the task was published to `{topic}`, but the broker returned no ID");
            Err(OpError::refused(why))
        }
    }
}

/// Sends the `StartTask` request for a named task, with the topic and the message of `publish`.
/// Returns the response, and the warnings about the message.
pub(super) async fn start(
    admin: &AdminClient,
    mut publish: Publish,
    request: StartTaskRequest,
) -> Result<(StartTaskResponse, Vec<String>), OpError> {
    let topic = publish.check()?;
    let queue = prepare(admin, &mut publish).await?;
    let encoded = publish.encode(&queue).await?;
    let request = StartTaskRequest {
        topic: topic.to_string(),
        message: Some(encoded.message),
        request_id: random_id(),
        ..request
    };
    let started = call(admin.tasks().await?.start_task(admin.request(request))).await;
    let context = format!("no named task can start on `{topic}`");
    Ok((started.map_err(|status| channel::error(&context, &status))?, encoded.warnings))
}

/// Returns a random deduplication ID, so that a request takes effect once even if a broker forwards
/// it twice.
pub(super) fn random_id() -> String {
    format!("{:016x}", RandomState::new().hash_one(flags::now().0))
}

/// Parses a duration from now, or a time.
fn expiry_time(text: &str) -> Result<WallMs, OpError> {
    let now = flags::now();
    if let Ok(ms) = finite_duration_ms(text) {
        return Ok(WallMs(now.0.saturating_add(ms)));
    }
    input::time(text, Some(now)).map_err(|fault| {
        OpError::usage(format!("--expires: {}, or a duration such as 10m", fault.message))
    })
}

/// Creates the queue if it is missing.
async fn create_queue(admin: &AdminClient, topic: &TopicName) -> Result<(), OpError> {
    let context = format!("the task cannot be submitted to `{topic}`");
    let request = admin.request(CreateQueueRequest { topic: topic.to_string() });
    let created = call(admin.tasks().await?.create_queue(request)).await;
    created.map(drop).map_err(|status| channel::error(&context, &status))
}

fn keeps_nothing(topic: &TopicName) -> OpError {
    let why = format!("the task was not stored: topic `{topic}` is NonReliable and keeps nothing");
    OpError::refused(why).help(format!(
        "use another name, or delete it and run `danube ctl topics create {topic} --intent \
         task_queue`"
    ))
}
