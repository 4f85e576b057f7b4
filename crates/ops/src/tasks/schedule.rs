//! `tasks schedule`: creates or replaces a recurring schedule.

use crate::admin_client::AdminClient;
use crate::args::{KeyValueArg, TopicArg, pairs};
use crate::attributes;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::topics::describe_topic;
use crate::view::time;
use danube_catalog::access::{self, Effect};
use danube_core::TopicName;
use danube_wire::proto::task::{self as wire, SetScheduleRequest};
use schemars::JsonSchema;
use serde::Serialize;

/// Create or replace a schedule that publishes one message at each scheduled time
#[derive(Debug, clap::Args)]
pub struct Schedule {
    #[command(flatten)]
    topic: TopicArg,
    /// Schedule name
    #[arg(value_name = "NAME")]
    name: String,
    /// Cron expression (minute, hour, day, month, weekday), such as "30 6 * * MON-FRI"
    #[arg(long, value_name = "FIELDS", required_unless_present = "every")]
    cron: Option<String>,
    /// Fixed interval instead of --cron, such as 30s, 5m or 1h
    #[arg(long, value_name = "DURATION", conflicts_with = "cron")]
    every: Option<String>,
    /// Time zone for --cron, such as Europe/Vienna [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Message payload, as text
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Routing key of the message
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// Message attribute; repeatable
    #[arg(short, long, value_name = "KEY=VALUE")]
    attribute: Vec<KeyValueArg>,
}

impl Operation for Schedule {
    type Output = Scheduled;
    const SPEC: Spec = Spec {
        path: ("tasks", "schedule"),
        access: access::of("/danube.task.v1.Tasks/SetSchedule"),
        effect: Effect::Write,
        example: "/default/agent-jobs sweep --every 5m -m sweep",
    };

    async fn run(self, admin: &AdminClient) -> Result<Scheduled, OpError> {
        let Schedule { topic, name, cron, every, timezone, message, key, attribute } = self;
        let message = message.unwrap_or_default();
        let attributes = pairs(&attribute)?;
        let schedule = wire::Schedule { cron, every, timezone, message, key, attributes };
        let mut scheduled = set_schedule(admin, &topic, name, Some(schedule)).await?;
        scheduled.warnings.extend(schema_warning(&topic.name()?, admin).await);
        Ok(scheduled)
    }
}

/// Warns if `topic` enforces a schema, which a scheduled message cannot name.
async fn schema_warning(topic: &TopicName, admin: &AdminClient) -> Option<String> {
    let described = describe_topic(topic, admin).await.ok()?;
    let is_enforced = described.validation_policy.as_deref() == Some("enforce");
    let subject = described.schema_subject.filter(|_| is_enforced)?;
    Some(format!(
        "warning: a scheduled message has no schema, so the broker skips it while `{topic}` \
         enforces the subject `{subject}`; schedule it on a topic that does not"
    ))
}

/// Creates or replaces a schedule, or removes it if `schedule` is `None`.
pub(super) async fn set_schedule(
    admin: &AdminClient,
    topic: &TopicArg,
    name: String,
    schedule: Option<wire::Schedule>,
) -> Result<Scheduled, OpError> {
    let topic = topic.name()?.to_string();
    let warnings = attributes::warnings(schedule.iter().flat_map(|schedule| &schedule.attributes));
    let request =
        admin.request(SetScheduleRequest { topic: topic.clone(), name: name.clone(), schedule });
    let response = call(admin.tasks().await?.set_schedule(request)).await;
    let response = response.map_err(|status| {
        channel::error(&format!("the schedules of `{topic}` cannot be changed"), &status)
    })?;
    Ok(Scheduled { topic, name, next: Some(response.next).filter(|ms| *ms > 0), warnings })
}

/// A schedule that was set or removed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Scheduled {
    topic: String,
    name: String,
    /// When the schedule fires next, in milliseconds since the Unix epoch.
    next: Option<u64>,
    #[serde(skip)]
    warnings: Vec<String>,
}

impl Output for Scheduled {
    fn text(&self) -> String {
        let when = self.next.map_or_else(
            || "will not fire again".to_owned(),
            |ms| format!("fires next at {}", time(ms)),
        );
        format!("schedule {} of {} {when}", self.name, self.topic)
    }

    fn notes(&self) -> Vec<String> {
        self.warnings.clone()
    }
}
