//! Toolsets: subsets of the MCP tools, which take less of a language model's context.

use super::Tool;

/// The tools that an MCP server offers, before its access level is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Toolset {
    /// Every operation
    All,
    /// Submit, await, answer, retry, cancel and schedule tasks
    Tasks,
}

impl Toolset {
    pub fn contains(self, tool: &Tool) -> bool {
        // An agent finds the queues by listing topics.
        self == Toolset::All || matches!(tool.op.spec.path, ("tasks", _) | ("topics", "list"))
    }

    /// Returns a description of this toolset for the MCP client.
    pub fn about(self) -> &'static str {
        match self {
            Toolset::All => {
                "Operates a Danube message broker: topics, subscriptions, tasks, schemas, manifests."
            }
            Toolset::Tasks => {
                "Runs tasks on a Danube broker; only the toolset `tasks` is offered. submit_task \
                 returns a task ID. Call get_task_result with `wait` and `stop_if_parked` until \
                 `is_finished` is true. A parked task has its question in `detail`; answer it with \
                 resume_task."
            }
        }
    }
}
