//! The addresses and tabs of the Tasks section.

use super::counts::TabCounts;
use crate::layout::Tab;
use crate::problem::ConsoleError;
use crate::request::with_query;
use danube_ops::tasks::{StateFilter, TaskState};

pub(super) const SECTION: &str = "/tasks";
pub(super) const SCHEDULES: &str = "/tasks/schedules";

/// The value of the URL parameter `state` that selects [`List::NeedsInput`].
const NEEDS_INPUT: &str = "needs-input";

/// The tasks that a tab selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum List {
    State(StateFilter),
    /// The tasks that wait for an answer or a signal.
    NeedsInput,
}

impl List {
    pub(super) const ALL: List = List::State(StateFilter::Any);

    pub(super) fn parse(name: &str) -> Result<List, ConsoleError> {
        if name == NEEDS_INPUT {
            return Ok(List::NeedsInput);
        }
        StateFilter::parse(name)
            .map(List::State)
            .map_err(|fault| ConsoleError::invalid(fault.message))
    }

    /// Returns the value of the URL parameter `state` that selects this list.
    pub(super) fn name(self) -> Option<&'static str> {
        match self {
            List::ALL => None,
            List::State(filter) => Some(filter.as_str()),
            List::NeedsInput => Some(NEEDS_INPUT),
        }
    }
}

/// The task lists that have a tab, with their labels.
pub(super) const LISTS: [(&str, List); 12] = [
    ("Unfinished", List::ALL),
    ("Needs input", List::NeedsInput),
    ("Running", List::State(StateFilter::Only(TaskState::Running))),
    ("Waiting", List::State(StateFilter::Only(TaskState::Waiting))),
    ("Delayed", List::State(StateFilter::Only(TaskState::Delayed))),
    ("Retrying", List::State(StateFilter::Only(TaskState::Retrying))),
    ("Parked", List::State(StateFilter::Only(TaskState::Parked))),
    ("Held", List::State(StateFilter::Held)),
    ("Failed", List::State(StateFilter::Failed)),
    ("Done", List::State(StateFilter::Only(TaskState::Done))),
    ("Cancelled", List::State(StateFilter::Only(TaskState::Cancelled))),
    ("Discarded", List::State(StateFilter::Only(TaskState::Discarded))),
];

/// The search that all tabs share.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Scope<'a> {
    /// A queue or a pattern, as the user has typed it.
    pub(super) queue: Option<&'a str>,
    pub(super) key: Option<&'a str>,
    /// Selects the tasks that wait for this signal. Only the tab [`List::NeedsInput`] keeps this
    /// filter.
    pub(super) signal: Option<&'a str>,
}

impl<'a> Scope<'a> {
    pub(super) fn of_queue(queue: &'a str) -> Scope<'a> {
        Scope { queue: Some(queue), ..Scope::default() }
    }
}

pub(in crate::pages) fn needs_input_path(queue: &str) -> String {
    list_path(List::NeedsInput, Scope::of_queue(queue))
}

pub(super) fn list_path(list: List, scope: Scope<'_>) -> String {
    let signal = scope.signal.filter(|_| list == List::NeedsInput);
    let pairs =
        [("state", list.name()), ("queue", scope.queue), ("key", scope.key), ("signal", signal)];
    let pairs = Vec::from_iter(pairs.into_iter().filter_map(|(name, value)| Some((name, value?))));
    with_query(SECTION, &pairs)
}

pub(super) fn key_path(key: &str) -> String {
    list_path(List::ALL, Scope { key: Some(key), ..Scope::default() })
}

pub(super) fn tree_path(root: &str) -> String {
    with_query(SECTION, &[("root", root)])
}

/// Returns the tabs, of which the one with the path `here` is current. Their links keep the search
/// filters in `scope`.
pub(super) fn tabs(here: &str, scope: Scope<'_>, counts: &TabCounts) -> Vec<Tab> {
    let lists = LISTS.into_iter().map(|(name, list)| {
        // With the `key` filter, this tab also lists finished tasks, so it is labelled "All".
        let name = if list == List::ALL && scope.key.is_some() { "All" } else { name };
        (name, list_path(list, scope), counts.get(&list).cloned().unwrap_or_default())
    });
    let all = lists.chain([("Schedules", SCHEDULES.to_owned(), String::new())]);
    all.map(|(name, path, count)| Tab { name, is_current: path == here, path, count }).collect()
}
