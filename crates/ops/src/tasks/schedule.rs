//! `tasks schedule`.

use crate::args::{Pair, TopicArg, pairs};
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::view::time;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::{self as wire, SetScheduleRequest};
use schemars::JsonSchema;
use serde::Serialize;

/// Have the broker publish a message again and again, once for each nominal time
#[derive(Debug, clap::Args)]
pub struct Schedule {
    #[command(flatten)]
    topic: TopicArg,
    /// The name of the schedule
    #[arg(value_name = "NAME")]
    name: String,
    /// Minute, hour, day, month and weekday, such as "30 6 * * MON-FRI"
    #[arg(long, value_name = "FIELDS", required_unless_present = "every")]
    cron: Option<String>,
    /// Instead of that: 30s, 5m, 1h
    #[arg(long, value_name = "DURATION", conflicts_with = "cron")]
    every: Option<String>,
    /// That of --cron, such as Europe/Vienna [default: UTC]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// The payload, as text
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// The routing key
    #[arg(short, long, value_name = "KEY")]
    key: Option<String>,
    /// An attribute
    #[arg(short, long, value_name = "KEY=VALUE")]
    attribute: Vec<Pair>,
}

impl Operation for Schedule {
    type Output = Scheduled;
    const SPEC: Spec = Spec {
        path: ("tasks", "schedule"),
        access: access::of("/danube.task.v1.Tasks/SetSchedule"),
        effect: Effect::Write,
        example: "/default/agent-jobs sweep --every 5m -m sweep",
    };

    async fn run(self, session: &Session) -> Result<Scheduled, OpError> {
        let Schedule { topic, name, cron, every, timezone, message, key, attribute } = self;
        let (message, attributes) = (message.unwrap_or_default(), pairs(&attribute)?);
        set(
            session,
            &topic,
            name,
            Some(wire::Schedule { cron, every, timezone, message, key, attributes }),
        )
        .await
    }
}

/// Sets a schedule, or removes it.
pub(super) async fn set(
    session: &Session,
    topic: &TopicArg,
    name: String,
    schedule: Option<wire::Schedule>,
) -> Result<Scheduled, OpError> {
    let topic = topic.name()?.to_string();
    let request =
        session.request(SetScheduleRequest { topic: topic.clone(), name: name.clone(), schedule });
    let answer = call(session.tasks().await?.set_schedule(request)).await;
    let answer = answer.map_err(|status| {
        channel::error(&format!("the schedules of `{topic}` cannot be changed"), &status)
    })?;
    Ok(Scheduled { topic, name, next: Some(answer.next).filter(|ms| *ms > 0) })
}

/// A schedule that was set or removed.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Scheduled {
    topic: String,
    name: String,
    /// When it fires next, in milliseconds since 1970.
    next: Option<u64>,
}

impl Output for Scheduled {
    fn text(&self) -> String {
        let when =
            self.next.map_or_else(|| "no more".to_owned(), |ms| format!("next at {}", time(ms)));
        format!("schedule {} of {} fires {when}", self.name, self.topic)
    }
}
