//! `tasks tree`: shows a task tree.

use super::{
    Task, TaskId, TaskList, TopicScopeArg, find, find_one, resolve_named_root, resolve_root,
};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use clap::builder::NonEmptyStringValueParser;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::task::{ListTasksRequest, ListTasksResponse};
use std::collections::{BTreeMap, BTreeSet};

/// Number of retries that are followed back to the task that failed first.
const RETRIES_FOLLOWED: usize = 32;

/// Show a tree of tasks across topics, each below its parent, with its durations
#[derive(Debug, clap::Args)]
pub struct Tree {
    /// A task such as jobs@17 or jobs@name:order-42, or a tree's x-danube-root-msg-id
    #[arg(value_name = "ROOT", value_parser = NonEmptyStringValueParser::new())]
    root: String,
    #[command(flatten)]
    within: TopicScopeArg,
}

impl Operation for Tree {
    type Output = TaskList;
    const SPEC: Spec = Spec {
        path: ("tasks", "tree"),
        access: access::of("/danube.task.v1.Tasks/ListTasks"),
        effect: Effect::Read,
        example: "run-7",
    };

    async fn run(self, admin: &AdminClient) -> Result<TaskList, OpError> {
        let root = resolve_named_root(admin, Self::SPEC.access, &self.root).await?;
        let root = resolve_root(admin, &root, &self.within).await?;
        let request = ListTasksRequest { root, limit: u32::MAX, ..self.within.request()? };
        let mut found = find(admin, request.clone()).await?;
        // If the root task retries or continues an earlier task, show the earlier task's subtasks
        // in the tree too.
        if let Some(retry) = found.tasks.iter().find(|task| task.id == request.root)
            && let Ok(failed) = retry.first_task.parse().or(retry.retry_of.parse::<TaskId>())
        {
            let root = first_failed(admin, failed).await.to_string();
            let whole = find(admin, ListTasksRequest { root, ..request.clone() }).await.ok();
            let has_retry =
                |whole: &ListTasksResponse| whole.tasks.iter().any(|task| task.id == request.root);
            found = whole.filter(has_retry).unwrap_or(found);
        }
        let mut found = TaskList::from(found);
        let shown = found.tasks.len() as u64;
        let size: u64 = found.states.values().sum();
        if shown < size {
            found.is_truncated = true;
            found.gaps.push(format!(
                "only {shown} of the tree's {size} tasks are shown, unfinished and failed ones \
                 first"
            ));
        }
        Ok(TaskList { tasks: order_as_tree(found.tasks), ..found })
    }
}

/// Follows `retry_of` back from `id`, as far as the tasks can be read.
async fn first_failed(admin: &AdminClient, mut id: TaskId) -> TaskId {
    for _ in 0..RETRIES_FOLLOWED {
        let tasks = find_one(admin, &id).await.unwrap_or_default();
        let Some(earlier) = tasks.iter().find_map(|task| task.retry_of.parse().ok()) else { break };
        id = earlier;
    }
    id
}

/// Orders tasks depth-first below their parents and sets their depth. Parent IDs are free text, so
/// tasks with a missing parent or in a cycle are still included.
fn order_as_tree(mut tasks: Vec<Task>) -> Vec<Task> {
    tasks.sort_by_key(|task| (task.published, task.id.len(), task.id.clone()));
    let ids: BTreeSet<String> = tasks.iter().map(|task| task.id.clone()).collect();
    let mut children: BTreeMap<Option<String>, Vec<Task>> = BTreeMap::new();
    for task in tasks.into_iter().rev() {
        children
            .entry(task.parent.clone().filter(|parent| ids.contains(parent)))
            .or_default()
            .push(task);
    }
    let mut ordered = Vec::new();
    while let Some((_, mut stack)) = children.pop_first() {
        while let Some(task) = stack.pop() {
            let direct_children = children.remove(&Some(task.id.clone())).unwrap_or_default();
            stack.extend(
                direct_children.into_iter().map(|child| Task { depth: task.depth + 1, ..child }),
            );
            ordered.push(task);
        }
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::task as wire;

    #[test]
    fn children_follow_their_parents_and_cycles_are_kept() {
        let edges =
            [("a", ""), ("b", "a"), ("c", "a"), ("d", "b"), ("e", "gone"), ("x", "y"), ("y", "x")];
        let tasks = edges.map(|(id, parent)| {
            wire::Task { id: id.into(), parent: parent.into(), ..Default::default() }.into()
        });
        let shown: Vec<_> = order_as_tree(tasks.into())
            .iter()
            .map(|task| format!("{}{}", task.id, task.depth))
            .collect();
        assert_eq!(shown.join(" "), "a0 b1 d2 c1 e0 y0 x1");
    }
}
