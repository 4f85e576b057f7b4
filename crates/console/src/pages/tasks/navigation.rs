//! The addresses and tabs of the Tasks section.

use super::counts::TabCounts;
use crate::layout::Tab;
use crate::request::with_query;

pub(super) const SECTION: &str = "/tasks";
pub(super) const SCHEDULES: &str = "/tasks/schedules";

/// The label of each list, and the state that it selects.
const LISTS: [(&str, Option<&str>); 9] = [
    ("Unfinished", None),
    ("Running", Some("running")),
    ("Waiting", Some("waiting")),
    ("Delayed", Some("delayed")),
    ("Retrying", Some("retrying")),
    ("Parked", Some("parked")),
    ("Failed", Some("failed")),
    ("Done", Some("done")),
    ("Cancelled", Some("cancelled")),
];

pub(super) fn list_path(state: Option<&str>, queue: Option<&str>) -> String {
    let pairs = [("state", state), ("queue", queue)].into_iter();
    let pairs: Vec<_> = pairs.filter_map(|(name, value)| Some((name, value?))).collect();
    with_query(SECTION, &pairs)
}

pub(super) fn tree_path(root: &str) -> String {
    with_query(SECTION, &[("root", root)])
}

/// Returns the tabs, of which the one with the path `here` is current. The lists keep `queue`.
pub(super) fn tabs(here: &str, queue: Option<&str>, counts: &TabCounts) -> Vec<Tab> {
    let lists = LISTS.into_iter().map(|(name, state)| {
        (name, list_path(state, queue), counts.get(&state).cloned().unwrap_or_default())
    });
    let all = lists.chain([("Schedules", SCHEDULES.to_owned(), String::new())]);
    all.map(|(name, path, count)| Tab { name, is_current: path == here, path, count }).collect()
}
