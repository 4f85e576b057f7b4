//! Finds the task or the tree that an argument names.

use super::{TopicScopeArg, find, find_one};
use crate::admin_client::AdminClient;
use crate::args::topic_name;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_catalog::access::Access;
use danube_core::task::{TaskId, TaskRef};
use danube_wire::proto::task::{ListTasksRequest, ResolveTaskRequest};

/// The task that an operation acts on.
#[derive(Debug, clap::Args)]
pub(super) struct TaskArg {
    /// Task such as jobs@17 or jobs@name:order-42
    #[arg(value_name = "TASK")]
    pub(super) task: String,
}

impl TaskArg {
    pub(super) fn parse(&self) -> Result<TaskRef, OpError> {
        let qualified = match self.task.split_once('@') {
            Some((topic, rest)) => format!("{}@{rest}", topic_name(topic)?),
            None => self.task.clone(),
        };
        Ok(qualified.parse()?)
    }

    /// Returns the given ID, or that of the task which has the given name now. A denial names the
    /// permission of `access`, the call that the ID is for.
    pub(super) async fn id(&self, admin: &AdminClient, access: Access) -> Result<TaskId, OpError> {
        let task = self.parse()?;
        if let TaskRef::Id(id) = task {
            return Ok(id);
        }
        let request = ResolveTaskRequest {
            task: task.to_string(),
            with_first_task: false,
            for_permission: access.permission.as_str().to_owned(),
        };
        let found = call(admin.tasks().await?.resolve_task(request)).await;
        let found =
            found.map_err(|status| channel::error("the name cannot be resolved", &status))?;
        Ok(found.task.parse()?)
    }
}

/// Resolves a task tree's root that is given as a task name, such as `jobs@name:order-42`, to the
/// task's ID.
pub(super) async fn resolve_named_root(
    admin: &AdminClient,
    access: Access,
    root: &str,
) -> Result<String, OpError> {
    let task = TaskArg { task: root.to_owned() };
    if !matches!(task.parse(), Ok(TaskRef::Name(_))) {
        return Ok(root.to_owned());
    }
    Ok(task.id(admin, access).await?.to_string())
}

/// Expands a root such as `jobs@17` to the ID of that task, unless a tree has that very name.
pub(super) async fn resolve_root(
    admin: &AdminClient,
    root: &str,
    within: &TopicScopeArg,
) -> Result<String, OpError> {
    let task = TaskArg { task: root.to_owned() };
    if let Ok(TaskRef::Id(id)) = task.parse()
        && !root.starts_with('/')
        && find_one(admin, &id).await.is_ok()
        && !is_tree(admin, root, within).await?
    {
        return Ok(id.to_string());
    }
    Ok(root.to_owned())
}

async fn is_tree(admin: &AdminClient, root: &str, within: &TopicScopeArg) -> Result<bool, OpError> {
    let request = ListTasksRequest { root: root.to_owned(), limit: 1, ..within.request()? };
    Ok(!find(admin, request).await?.tasks.is_empty())
}
