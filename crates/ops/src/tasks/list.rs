//! `tasks list`: lists tasks by state, key, name or awaited signal.

use super::{TaskList, TopicScopeArg, find};
use crate::admin_client::AdminClient;
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::ListTasksRequest;

/// List tasks with their worker and progress, what they wait for, or their error
#[derive(Debug, clap::Args)]
pub struct List {
    #[command(flatten)]
    within: TopicScopeArg,
    /// Show only tasks in this state; failed means blocked, dead_lettered or dropped [default: all
    /// unfinished tasks]
    #[arg(long, value_name = "STATE", value_parser = choices::task_state())]
    state: Option<String>,
    /// Show only tasks with this fairness, routing or deduplication key, also finished ones
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Show only tasks that have this name
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    task_name: Option<String>,
    /// Show only tasks that await this signal
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    signal: Option<String>,
    /// Show only tasks that await an answer or a signal
    #[arg(long)]
    needs_input: bool,
    /// List in pages: `start`, then each page's next_cursor
    #[arg(long, value_name = "CURSOR", value_parser = NonEmptyStringValueParser::new())]
    cursor: Option<String>,
    /// Maximum number of tasks to show
    #[arg(
        long,
        value_name = "N",
        default_value_t = 50,
        value_parser = clap::value_parser!(u32).range(1..=1000)
    )]
    limit: u32,
}

impl Operation for List {
    type Output = TaskList;
    const SPEC: Spec = Spec {
        path: ("tasks", "list"),
        access: access::of("/danube.task.v1.Tasks/ListTasks"),
        effect: Effect::Read,
        example: "--topic /default/agent-jobs --state running",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskList, OpError> {
        let request = ListTasksRequest {
            state: self.state.unwrap_or_default(),
            key: self.key.unwrap_or_default(),
            task_name: self.task_name.unwrap_or_default(),
            signal: self.signal.unwrap_or_default(),
            needs_input: self.needs_input,
            cursor: self.cursor.unwrap_or_default(),
            limit: self.limit,
            ..self.within.request()?
        };
        let found = find(admin, request).await?;
        Ok(TaskList { has_pages: true, ..found.into() })
    }
}
