//! The number of tasks in each tab. Counting reads the tasks, so it is bounded.

use crate::model::{BrokerOverview, Tasks};
use crate::state::ConsoleState;
use serde_json::json;
use std::collections::BTreeMap;

/// The highest count that a tab shows exactly.
const COUNT_MAX: u64 = 100;
/// Number of topics above which finished tasks are counted only for a single queue, because
/// counting them loads every queue.
const TOPICS_MAX: u64 = 100;

/// The text of each known count, by the state that its tab selects.
pub(super) type TabCounts = BTreeMap<Option<&'static str>, String>;

/// Counts the tasks of `topic`, which may be a pattern, or of all queues. Omits a count that cannot
/// be read; the tab's own page reports the cause.
pub(super) async fn read(shared: &ConsoleState, topic: Option<&str>) -> TabCounts {
    let Some(sample) = list(shared, topic, None).await else { return TabCounts::new() };
    let mut counts = of_unfinished(&sample);
    if topic.is_some_and(|topic| !topic.contains('*')) || has_few_topics(shared).await {
        for state in [Some("failed"), Some("done"), Some("cancelled")] {
            if let Some(latest) = list(shared, topic, state).await {
                counts.insert(state, text(latest.tasks.len() as u64, !latest.gaps.is_empty()));
            }
        }
    }
    counts
}

async fn list(shared: &ConsoleState, topic: Option<&str>, state: Option<&str>) -> Option<Tasks> {
    let arguments = json!({"state": state, "topic": topic, "limit": COUNT_MAX + 1});
    Some(shared.admin.read::<Tasks>(("tasks", "list"), arguments).await.ok()?.data)
}

async fn has_few_topics(shared: &ConsoleState) -> bool {
    let overview = shared.admin.read::<BrokerOverview>(("", "overview"), json!({"limit": 1})).await;
    overview.is_ok_and(|overview| overview.data.topics <= TOPICS_MAX)
}

fn of_unfinished(sample: &Tasks) -> TabCounts {
    let is_partial = !sample.gaps.is_empty();
    let mut counts = TabCounts::from([(None, text(sample.states.values().sum(), is_partial))]);
    for state in ["running", "parked", "retrying", "waiting", "delayed"] {
        // The broker finds running and parked tasks anywhere in a backlog.
        let may_be_more = is_partial && !matches!(state, "running" | "parked");
        let count = sample.states.get(state).copied().unwrap_or(0);
        counts.insert(Some(state), text(count, may_be_more));
    }
    counts
}

fn text(count: u64, may_be_more: bool) -> String {
    match (count, may_be_more) {
        (0, true) => String::new(),
        (..=COUNT_MAX, false) => count.to_string(),
        _ => format!("{}+", count.min(COUNT_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_count_is_shown_as_exact() {
        assert_eq!([0, 100, 101].map(|count| text(count, false)), ["0", "100", "100+"]);
        assert_eq!([0, 7, 300].map(|count| text(count, true)), ["", "7+", "100+"]);
    }
}
