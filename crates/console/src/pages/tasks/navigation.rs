//! The addresses and tabs of the Tasks section.

use super::counts::TabCounts;
use crate::layout::Tab;
use crate::request::with_query;
use danube_ops::tasks::{StateFilter, TaskState};

pub(super) const SECTION: &str = "/tasks";
pub(super) const SCHEDULES: &str = "/tasks/schedules";

/// The label of each list, and the state that it selects.
pub(super) const LISTS: [(&str, StateFilter); 11] = [
    ("Unfinished", StateFilter::Any),
    ("Running", StateFilter::Only(TaskState::Running)),
    ("Waiting", StateFilter::Only(TaskState::Waiting)),
    ("Delayed", StateFilter::Only(TaskState::Delayed)),
    ("Retrying", StateFilter::Only(TaskState::Retrying)),
    ("Parked", StateFilter::Only(TaskState::Parked)),
    ("Held", StateFilter::Held),
    ("Failed", StateFilter::Failed),
    ("Done", StateFilter::Only(TaskState::Done)),
    ("Cancelled", StateFilter::Only(TaskState::Cancelled)),
    ("Discarded", StateFilter::Only(TaskState::Discarded)),
];

/// The search that all tabs share.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Scope<'a> {
    /// A queue or a pattern, as the user has typed it.
    pub(super) queue: Option<&'a str>,
    pub(super) key: Option<&'a str>,
}

impl<'a> Scope<'a> {
    pub(super) fn of_queue(queue: &'a str) -> Scope<'a> {
        Scope { queue: Some(queue), key: None }
    }
}

/// Returns the `state` of an address or an operation.
pub(super) fn state_param(state: StateFilter) -> Option<&'static str> {
    (state != StateFilter::Any).then_some(state.as_str())
}

pub(super) fn list_path(state: StateFilter, scope: Scope<'_>) -> String {
    let state = state_param(state);
    let pairs = [("state", state), ("queue", scope.queue), ("key", scope.key)].into_iter();
    let pairs: Vec<_> = pairs.filter_map(|(name, value)| Some((name, value?))).collect();
    with_query(SECTION, &pairs)
}

pub(super) fn key_path(key: &str) -> String {
    list_path(StateFilter::Any, Scope { queue: None, key: Some(key) })
}

pub(super) fn tree_path(root: &str) -> String {
    with_query(SECTION, &[("root", root)])
}

/// Returns the tabs, of which the one with the path `here` is current. The lists keep `scope`.
pub(super) fn tabs(here: &str, scope: Scope<'_>, counts: &TabCounts) -> Vec<Tab> {
    let lists = LISTS.into_iter().map(|(name, state)| {
        // A search by key includes finished tasks.
        let name = if state == StateFilter::Any && scope.key.is_some() { "All" } else { name };
        (name, list_path(state, scope), counts.get(&state).cloned().unwrap_or_default())
    });
    let all = lists.chain([("Schedules", SCHEDULES.to_owned(), String::new())]);
    all.map(|(name, path, count)| Tab { name, is_current: path == here, path, count }).collect()
}
