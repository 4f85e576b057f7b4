//! A task's name, its position in a chain of tasks that continue each other, and the signals that
//! it has left unconsumed.

use super::history::text;
use crate::view::one_line;
use danube_wire::proto::task as wire;
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct ChainLink {
    /// The name under which the task was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) task_name: Option<String>,
    /// Its successor. In a result it is the last one, which the other fields then describe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) continued_as: Option<String>,
    /// For a successor, the first task of its chain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_task: Option<String>,
    /// How many signals of each name a finished task has neither taken nor passed on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    untaken_signals: BTreeMap<String, u32>,
}

impl ChainLink {
    pub(super) fn of(task: &wire::Task) -> ChainLink {
        ChainLink {
            task_name: text(task.task_name.clone()),
            continued_as: text(task.continued_as.clone()),
            first_task: text(task.first_task.clone()),
            untaken_signals: task.untaken_signals.clone(),
        }
    }

    pub(super) fn warning(&self) -> Option<String> {
        untaken_warning(&self.untaken_signals)
    }

    /// Returns the remarks for the task's row in a listing: its name and its unconsumed signals.
    pub(super) fn remarks(&self) -> impl Iterator<Item = String> {
        let name = self.task_name.as_ref().map(|name| format!("named `{}`", one_line(name)));
        name.into_iter().chain(self.warning())
    }
}

/// Describes the `untaken_signals` of a task, if it has any.
pub fn untaken_warning(untaken: &BTreeMap<String, u32>) -> Option<String> {
    let named = untaken.iter().filter(|(name, _)| !name.is_empty());
    let mut counts: Vec<_> =
        named.map(|(name, count)| format!("{count} \"{}\"", one_line(name))).collect();
    counts.extend(untaken.get("").map(|count| format!("{count} with other names")));
    (!counts.is_empty())
        .then(|| format!("ended without taking these signals: {}", counts.join(", ")))
}
