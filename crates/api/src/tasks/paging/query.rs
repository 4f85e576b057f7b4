//! The filters of a listing, as they apply to the row of a task.

use crate::tasks::cancel;
use crate::tasks::row::Row;
use danube_catalog::Catalog;
use danube_core::Fault;
use danube_core::delivery::task_log::Awaited;
use danube_core::delivery::{InputFilter, TaskFilter};
use danube_core::task::{KEY_LEN_MAX, StateFilter, TaskId, TaskName, TaskState};
use danube_wire::proto::task::{ListTasksRequest, Task};

#[derive(Clone)]
pub(in crate::tasks) struct TaskQuery {
    pub(in crate::tasks) filter: TaskFilter,
    pub(in crate::tasks) name: Option<TaskName>,
    /// The fairness, routing or deduplication key that tasks must have. Empty if the request has
    /// none.
    key: String,
    /// The root of the requested task tree, followed by its ids from before its queue was restored
    /// under a new name. Empty if no tree is requested.
    roots: Vec<String>,
}

/// Returns whether the request selects tasks that wait for outside input, or for a given signal.
pub(in crate::tasks) fn is_by_input(request: &ListTasksRequest) -> bool {
    request.needs_input || request.needs_answer || !request.signal.is_empty()
}

/// Returns whether the task is parked for an answer, or has an open question.
pub(in crate::tasks) fn needs_answer(task: &Task) -> bool {
    task.state() == TaskState::Parked && (task.awaits.is_empty() || !task.questions.is_empty())
}

pub(super) fn includes_finished(request: &ListTasksRequest) -> bool {
    let is_search =
        !request.key.is_empty() || !request.root.is_empty() || !request.task_name.is_empty();
    match StateFilter::parse(&request.state) {
        Ok(StateFilter::Any) => is_search && !is_by_input(request),
        state => state.is_ok_and(StateFilter::is_outcome),
    }
}

impl TaskQuery {
    /// # Errors
    /// `Invalid` for an unknown state, and for fields that exclude each other.
    pub(in crate::tasks) fn parse(
        request: &ListTasksRequest,
        catalog: &Catalog,
    ) -> Result<TaskQuery, Fault> {
        let state = StateFilter::parse(&request.state)?;
        if is_by_input(request)
            && !matches!(state, StateFilter::Any | StateFilter::Only(TaskState::Parked))
        {
            return Err(Fault::invalid(format!(
                "only parked tasks wait for an answer or a signal; omit the state `{}`",
                state.as_str()
            )));
        }
        if !request.task.is_empty() && (is_by_input(request) || !request.cursor.is_empty()) {
            return Err(Fault::invalid(
                "`task` excludes `cursor`, `signal`, `needs_input` and `needs_answer`",
            ));
        }
        if request.needs_answer && !request.signal.is_empty() {
            return Err(Fault::invalid("`needs_answer` excludes `signal`"));
        }
        if let Some(named) = cancel::spelled_name(&request.root) {
            return Err(cancel::name_as_root(&named));
        }
        let name = Some(&request.task_name).filter(|name| !name.is_empty());
        if name.is_some() && !request.task.is_empty() {
            return Err(Fault::invalid("`task` excludes `task_name`"));
        }
        let input = match request.signal.as_str() {
            "" if request.needs_answer => Some(InputFilter::Answer),
            "" => request.needs_input.then_some(InputFilter::Any),
            name => Some(InputFilter::Signal(name.to_owned())),
        };
        let mut roots = Vec::from_iter(Some(request.root.clone()).filter(|root| !root.is_empty()));
        if let Ok(id) = request.root.parse::<TaskId>() {
            roots.extend(catalog.former_ids(&id).iter().map(ToString::to_string));
        }
        Ok(TaskQuery {
            filter: TaskFilter { state, input, includes_finished: includes_finished(request) },
            key: request.key[..request.key.floor_char_boundary(KEY_LEN_MAX)].to_owned(),
            name: name.map(|name| TaskName::parse(name)).transpose()?,
            roots,
        })
    }

    /// Returns whether a listing without a cursor searches for the tasks that need an answer before
    /// it applies this query. Tasks that merely wait for a signal could fill it otherwise.
    pub(in crate::tasks) fn follows_answers(&self) -> bool {
        self.filter.input == Some(InputFilter::Any) && self.name.is_none()
    }

    /// Returns this query for only the tasks that need an answer.
    pub(in crate::tasks) fn only_answers(&self) -> TaskQuery {
        let filter = TaskFilter { input: Some(InputFilter::Answer), ..self.filter.clone() };
        TaskQuery { filter, ..self.clone() }
    }

    /// Returns whether the task `id` passes the `key` and `root` filters, which need only its
    /// message.
    pub(super) fn accepts_message(&self, id: &str, task: &Task) -> bool {
        self.accepts_lineage(id, task, &task.ancestors)
    }

    fn accepts_lineage(&self, id: &str, task: &Task, ancestors: &[String]) -> bool {
        let keys = [&task.key, &task.routing_key, &task.dedup_key];
        let mut lineage = [&task.root, &task.parent].into_iter().chain(ancestors);
        let is_in_tree = self.roots.first().is_none_or(|root| root == id)
            || lineage.any(|name| self.roots.contains(name));
        is_in_tree && (self.key.is_empty() || keys.contains(&&self.key))
    }

    /// Applies all filters but the name of the signal.
    pub(super) fn accepts(&self, row: &Row) -> bool {
        let Row { task, recorded_ancestors, .. } = row;
        let TaskFilter { state, input, includes_finished } = &self.filter;
        let needs_input = task.state() == TaskState::Parked
            && (task.awaits.is_empty() || task.awaits == Awaited::Signal.as_str());
        state.selects(task.state())
            && (*includes_finished || !task.state().has_ended())
            && (*state != StateFilter::Held || task.held_since > 0)
            && !(state.is_outcome() && task.is_retried)
            && (input.is_none() || needs_input)
            && (*input != Some(InputFilter::Answer) || needs_answer(task))
            && (self.accepts_message(&task.id, task)
                || self.accepts_lineage(&task.id, task, recorded_ancestors))
    }

    pub(super) fn accepts_signals(&self, task: &Task) -> bool {
        match &self.filter.input {
            Some(InputFilter::Signal(name)) => task.signals.contains(name),
            _ => true,
        }
    }

    /// Prepares a task for the response. Timeline spans are kept only when a task tree is listed.
    /// If the task's parent is a former id of the tree's root, it is replaced by the requested id.
    pub(super) fn present(&self, task: &mut Task) {
        match self.roots.first() {
            None => task.spans = Vec::new(),
            Some(root) if self.roots.contains(&task.parent) => task.parent.clone_from(root),
            Some(_) => {}
        }
    }
}
