//! `tasks accept`: resumes tasks that were put on hold because their changed workflow code no
//! longer matches their step logs.

use super::TaskArg;
use crate::admin_client::AdminClient;
use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::AcceptChangeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Let held tasks continue with their changed code, which may repeat or skip an effect
#[derive(Debug, clap::Args)]
pub struct Accept {
    /// One held task, such as orders@17 or orders@name:order-42
    #[arg(value_name = "TASK", required_unless_present = "topic", conflicts_with = "topic")]
    task: Option<String>,
    /// Accept all tasks of this queue that are held for the given reason
    #[arg(short, long, value_name = "TOPIC", requires = "reason")]
    topic: Option<String>,
    /// Accept only tasks that are held for exactly this reason
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    reason: Option<String>,
    /// Accept only in this subscription [default: all]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

/// The result of accepting a change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Accepted {
    /// Number of tasks that continue.
    accepted: u64,
}

impl Operation for Accept {
    type Output = Accepted;
    const SPEC: Spec = Spec {
        path: ("tasks", "accept"),
        access: access::of("/danube.task.v1.Tasks/AcceptChange"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs@0",
    };

    fn warning(&self) -> Option<String> {
        let tasks = match &self.task {
            Some(task) => format!("`{task}`"),
            None => format!("all tasks of `{}` with that reason", self.topic.as_ref()?),
        };
        Some(format!(
            "{tasks} will run the changed code; a renamed step has its effect again, a renamed \
             defer runs under both names, and a task that would fail does so and starts its \
             deferred tasks"
        ))
    }

    async fn run(self, admin: &AdminClient) -> Result<Accepted, OpError> {
        let task = self.task.map(|task| TaskArg { task }.parse()).transpose()?;
        let topic = self.topic.as_deref().map(topic_name).transpose()?;
        let topic = topic.map(|topic| topic.to_string()).unwrap_or_default();
        let request = AcceptChangeRequest {
            task: task.map(|task| task.to_string()).unwrap_or_default(),
            topic: topic.clone(),
            reason: self.reason.unwrap_or_default(),
            subscription: self.subscription.unwrap_or_default(),
        };
        let response = call(admin.tasks().await?.accept_change(admin.request(request))).await;
        let response =
            response.map_err(|status| channel::error("the change cannot be accepted", &status))?;
        if response.accepted == 0 {
            return Err(OpError::refused(format!(
                "no task of `{topic}` is held for exactly that reason; see danube ctl tasks list \
                 --topic {topic} --state held"
            )));
        }
        Ok(Accepted { accepted: response.accepted })
    }
}

impl Output for Accepted {
    fn text(&self) -> String {
        match self.accepted {
            1 => "accepted the change for 1 task".to_owned(),
            count => format!("accepted the change for {count} tasks"),
        }
    }
}
