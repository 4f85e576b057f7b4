//! The number of tasks in each tab.

use super::navigation::{LISTS, List};
use crate::display::number;
use crate::model::{BrokerOverview, QueueDepth, Tasks};
use crate::state::ConsoleState;
use danube_ops::tasks::{StateFilter, TaskState};
use serde_json::json;
use std::collections::BTreeMap;

/// Number of topics above which finished tasks are counted only for a single queue, because
/// counting them loads every queue.
const TOPICS_MAX: u64 = 100;
/// Maximum number of tasks to list and count when the broker reports no total.
const LISTED_LEN: u64 = 1_000;

/// The text of each known count, by its tab.
pub(super) type TabCounts = BTreeMap<List, String>;

/// Counts the tasks of `topic`, which may be a pattern, or of all queues. Omits a count that cannot
/// be read; the tab's own page reports the cause.
pub(super) async fn read(shared: &ConsoleState, topic: Option<&str>) -> TabCounts {
    let depth = shared.admin.read::<QueueDepth>(("tasks", "depth"), json!({"topic": topic})).await;
    let mut counts = depth.map(|depth| of_unfinished(&depth.data)).unwrap_or_default();
    if topic.is_some_and(|topic| !topic.contains('*')) || has_few_topics(shared).await {
        for (_, list) in LISTS {
            if let List::State(state) = list
                && state.is_outcome()
                && let Some(count) = count_ended(shared, topic, state).await
            {
                counts.insert(list, count);
            }
        }
    }
    counts
}

/// Counts, for each tab, the tasks that a search by fairness, routing or deduplication key has
/// found.
pub(super) fn of_search(found: &Tasks) -> TabCounts {
    let count = |tab: StateFilter| {
        let counts =
            found.states.iter().filter(|(state, _)| tab.selects(TaskState::from_name(state)));
        text(counts.map(|(_, count)| *count).sum(), !found.gaps.is_empty())
    };
    let counts = LISTS.into_iter().filter_map(|(_, list)| match list {
        // The tabs for tasks that need input or are on hold get no count, because a search reports
        // both kinds as parked.
        List::NeedsInput | List::State(StateFilter::Held) => None,
        List::State(state) => Some((list, count(state))),
    });
    counts.collect()
}

async fn count_ended(
    shared: &ConsoleState,
    topic: Option<&str>,
    state: StateFilter,
) -> Option<String> {
    if let Some(total) = list(shared, topic, state, 1).await?.total {
        return Some(number(total));
    }
    let latest = list(shared, topic, state, LISTED_LEN).await?;
    let count = latest.tasks.len() as u64;
    Some(text(count, count == LISTED_LEN || !latest.gaps.is_empty()))
}

async fn list(
    shared: &ConsoleState,
    topic: Option<&str>,
    state: StateFilter,
    limit: u64,
) -> Option<Tasks> {
    let arguments = json!({"state": state.as_str(), "topic": topic, "limit": limit});
    Some(shared.admin.read::<Tasks>(("tasks", "list"), arguments).await.ok()?.data)
}

async fn has_few_topics(shared: &ConsoleState) -> bool {
    let overview = shared.admin.read::<BrokerOverview>(("", "overview"), json!({"limit": 0})).await;
    overview.is_ok_and(|overview| overview.data.topics <= TOPICS_MAX)
}

fn of_unfinished(depth: &QueueDepth) -> TabCounts {
    let waiting = depth.ready + depth.paused;
    let all = waiting + depth.running + depth.delayed + depth.parked + depth.blocked;
    let counts = [
        (List::ALL, all),
        (List::NeedsInput, depth.needs_input),
        (List::State(StateFilter::Only(TaskState::Running)), depth.running),
        (List::State(StateFilter::Only(TaskState::Waiting)), waiting),
        (
            List::State(StateFilter::Only(TaskState::Delayed)),
            depth.delayed.saturating_sub(depth.retrying),
        ),
        (List::State(StateFilter::Only(TaskState::Retrying)), depth.retrying),
        (List::State(StateFilter::Only(TaskState::Parked)), depth.parked),
        (List::State(StateFilter::Held), depth.held),
    ];
    let described = counts.map(|(state, count)| match state {
        // The part of the backlog that the broker has not examined yet counts as waiting.
        List::State(StateFilter::Only(TaskState::Waiting)) if depth.is_estimate => {
            (state, format!("about {}", number(count)))
        }
        List::State(StateFilter::Only(TaskState::Delayed)) if depth.is_estimate => {
            (state, text(count, true))
        }
        _ => (state, text(count, depth.unknown_partitions > 0)),
    });
    described.into()
}

fn text(count: u64, may_be_more: bool) -> String {
    match (count, may_be_more) {
        (0, true) => String::new(),
        (_, true) => format!("{}+", number(count)),
        (_, false) => number(count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_count_is_shown_as_exact() {
        assert_eq!([0, 1_001].map(|count| text(count, false)), ["0", "1,001"]);
        assert_eq!([0, 7].map(|count| text(count, true)), ["", "7+"]);
    }
}
