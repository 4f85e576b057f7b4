//! Toolsets: subsets of the MCP tools, which take less of a language model's context.

use super::Tool;

/// The tools that an MCP server offers, before its access level is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Toolset {
    /// Every operation
    All,
    /// Submit, await, answer, retry, cancel and schedule tasks
    Tasks,
    /// Topics, tasks, schemas and namespaces, but nothing that changes brokers or the cluster
    Topics,
}

impl Toolset {
    pub fn contains(self, tool: &Tool) -> bool {
        let (noun, verb) = tool.op.spec.path;
        match self {
            Toolset::All => true,
            // An agent finds the queues by listing topics.
            Toolset::Tasks => noun == "tasks" || (noun, verb) == ("topics", "list"),
            Toolset::Topics => {
                matches!(
                    noun,
                    "topics" | "tasks" | "workers" | "templates" | "schemas" | "namespaces"
                ) && !matches!(verb, "unload" | "force-move" | "restore")
            }
        }
    }

    /// Returns a description of this toolset for the MCP client.
    pub fn about(self) -> &'static str {
        match self {
            Toolset::All => {
                "Operates a Danube message broker: topics, subscriptions, tasks, schemas, \
                 manifests."
            }
            Toolset::Topics => {
                "Manages topics, tasks and schemas on a Danube broker; only the toolset `topics` \
                 is offered."
            }
            Toolset::Tasks => {
                "Runs tasks on a Danube broker; only the toolset `tasks` is offered. submit_task \
                 returns a task ID. Call get_task_result with `wait` and `stop_if_parked` until \
                 `is_finished` is true. A parked task has its question in `detail`; answer it with \
                 resume_task, or with signal_task if `awaits` is `signal`."
            }
        }
    }
}
