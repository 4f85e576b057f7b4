//! The search for tasks by a name without its queue.

use super::navigation::{List, SECTION, Scope};
use super::{detail, list};
use crate::admin::OpResult;
use crate::layout::ConsolePage;
use crate::links::{base_topic, task_path};
use crate::model::Tasks;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

/// The tasks that have a name. There is at least one.
pub(super) struct NamedTasks<'a> {
    queue: Option<&'a str>,
    name: &'a str,
    listed: OpResult<Tasks>,
}

/// Finds the tasks that have `name`. Returns `None` if there is none, since the text may be
/// something else, such as a tree's root.
pub(super) async fn find<'a>(
    shared: &ConsoleState,
    queue: Option<&'a str>,
    name: &'a str,
) -> Option<NamedTasks<'a>> {
    let arguments = json!({"task_name": name, "topic": queue.map(|queue| shared.qualify(queue))});
    // Treat an error as no match: a tree's root need not be a valid task name.
    let listed: OpResult<Tasks> = shared.admin.read(("tasks", "list"), arguments).await.ok()?;
    (!listed.data.tasks.is_empty()).then_some(NamedTasks { queue, name, listed })
}

/// Renders the notice on the page of a task that a search has found by its offset, not by its name.
pub(super) fn none_found(name: &str, offset: u64) -> Html {
    html! { p.notice {
        "No task named " code { (name) } " was found. This is the task at offset " (offset) "."
    } }
}

impl NamedTasks<'_> {
    /// Builds the page of the task, or a table if several queues have one.
    pub(super) async fn show(
        self,
        shared: &ConsoleState,
        request: &PageRequest,
    ) -> Result<ConsolePage, ConsoleError> {
        let Tasks { tasks, gaps, .. } = &self.listed.data;
        if let Some(first) = tasks.first()
            && gaps.is_empty()
            && tasks.iter().all(|task| task.id == first.id)
        {
            let task = format!("{}@name:{}", base_topic(first.topic()), self.name);
            return detail::show(shared, request, &task).await;
        }
        Ok(self.table(shared, Html::default()).await)
    }

    /// Like [`show`](Self::show), for a name that can also be read as the address `task`, whose
    /// page is `addressed`. If those are different tasks, lets the user choose.
    pub(super) async fn show_beside(
        self,
        shared: &ConsoleState,
        request: &PageRequest,
        task: &str,
        addressed: Result<ConsolePage, ConsoleError>,
    ) -> Result<ConsolePage, ConsoleError> {
        if addressed.is_err() || self.listed.data.tasks.iter().all(|named| named.id == task) {
            return self.show(shared, request).await;
        }
        let notice = html! { p.notice.warn {
            code { (self.name) } " can also mean the task " a href=(task_path(task)) { (task) } "."
        } };
        Ok(self.table(shared, notice).await)
    }

    async fn table(self, shared: &ConsoleState, notice: Html) -> ConsolePage {
        let NamedTasks { queue, name, listed: OpResult { mut data, command } } = self;
        list::name_brokers(shared, &mut data.gaps).await;
        let body = html! {
            (notice)
            (list::table(shared, &data, &task_path(name)))
            @if data.is_truncated { p { "The list is cut short. Give a queue to narrow it." } }
            (list::gaps(&data))
        };
        ConsolePage {
            title: format!("Tasks named {name}"),
            section: SECTION,
            breadcrumbs: vec![("Tasks".to_owned(), SECTION.to_owned())],
            top: list::search_form(List::ALL, Scope { queue, ..Scope::default() }),
            commands: vec![command],
            body,
            ..ConsolePage::default()
        }
    }
}
