//! `tasks schedules`: lists a topic's schedules.

use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::session::Session;
use crate::view::{Table, time};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::{ListSchedulesRequest, ListedSchedule};
use schemars::JsonSchema;
use serde::Serialize;

/// List the schedules of a topic, and when each fires next
#[derive(Debug, clap::Args)]
pub struct Schedules {
    #[command(flatten)]
    topic: TopicArg,
}

impl Operation for Schedules {
    type Output = ScheduleList;
    const SPEC: Spec = Spec {
        path: ("tasks", "schedules"),
        access: access::of("/danube.task.v1.Tasks/ListSchedules"),
        effect: Effect::Read,
        example: "/default/agent-jobs",
    };

    async fn run(self, session: &Session) -> Result<ScheduleList, OpError> {
        let request = ListSchedulesRequest { topic: self.topic.name()?.to_string() };
        let response = call(session.tasks().await?.list_schedules(request)).await;
        let response =
            response.map_err(|status| channel::error("schedules cannot be listed", &status))?;
        let convert = |ListedSchedule { name, when, next }| ScheduleRow { name, when, next };
        Ok(ScheduleList { schedules: response.schedules.into_iter().map(convert).collect() })
    }
}

/// The schedules of a topic.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ScheduleList {
    schedules: Vec<ScheduleRow>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct ScheduleRow {
    name: String,
    when: String,
    /// When the schedule fires next, in milliseconds since the Unix epoch; 0 means never.
    next: u64,
}

impl Output for ScheduleList {
    fn text(&self) -> String {
        let mut table = Table::new(&["NAME", "WHEN", "NEXT"]);
        for ScheduleRow { name, when, next } in &self.schedules {
            table.row([
                name.clone(),
                when.clone(),
                if *next > 0 { time(*next) } else { "never".into() },
            ]);
        }
        if self.schedules.is_empty() { "no schedules".to_owned() } else { table.render() }
    }
}
