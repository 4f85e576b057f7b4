//! The addresses and tabs of the Tasks section.

use super::counts::TabCounts;
use crate::layout::Tab;
use crate::request::with_query;

pub(super) const SECTION: &str = "/tasks";
pub(super) const SCHEDULES: &str = "/tasks/schedules";

/// The label of each list, and the state that it selects.
pub(super) const LISTS: [(&str, Option<&str>); 11] = [
    ("Unfinished", None),
    ("Running", Some("running")),
    ("Waiting", Some("waiting")),
    ("Delayed", Some("delayed")),
    ("Retrying", Some("retrying")),
    ("Parked", Some("parked")),
    ("Held", Some("held")),
    ("Failed", Some("failed")),
    ("Done", Some("done")),
    ("Cancelled", Some("cancelled")),
    ("Discarded", Some("discarded")),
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

pub(super) fn list_path(state: Option<&str>, scope: Scope<'_>) -> String {
    let pairs = [("state", state), ("queue", scope.queue), ("key", scope.key)].into_iter();
    let pairs: Vec<_> = pairs.filter_map(|(name, value)| Some((name, value?))).collect();
    with_query(SECTION, &pairs)
}

pub(super) fn key_path(key: &str) -> String {
    list_path(None, Scope { queue: None, key: Some(key) })
}

pub(super) fn tree_path(root: &str) -> String {
    with_query(SECTION, &[("root", root)])
}

/// Returns the tabs, of which the one with the path `here` is current. The lists keep `scope`.
pub(super) fn tabs(here: &str, scope: Scope<'_>, counts: &TabCounts) -> Vec<Tab> {
    let lists = LISTS.into_iter().map(|(name, state)| {
        // A search by key includes finished tasks.
        let name = if state.is_none() && scope.key.is_some() { "All" } else { name };
        (name, list_path(state, scope), counts.get(&state).cloned().unwrap_or_default())
    });
    let all = lists.chain([("Schedules", SCHEDULES.to_owned(), String::new())]);
    all.map(|(name, path, count)| Tab { name, is_current: path == here, path, count }).collect()
}
