//! Orders and limits a listing without a cursor, and merges the brokers' responses.

use super::list::{UNRESPONSIVE, limit, wants_latest};
use super::paging::needs_answer;
use super::{held, paging};
use danube_core::task::TaskId;
use danube_wire::proto::task::{ListTasksRequest, ListTasksResponse, Task};
use std::cmp::Reverse;

/// Maximum number of notes about omitted results in a response.
const GAPS_MAX: usize = 20;

pub(super) fn truncate_gaps(gaps: &mut Vec<String>) {
    if gaps.len() > GAPS_MAX {
        gaps.truncate(GAPS_MAX - 1);
        gaps.push("there are further gaps; name a queue to see them".to_owned());
    }
}

pub(super) fn sort_and_truncate(request: &ListTasksRequest, response: &mut ListTasksResponse) {
    let latest_first = |task: &Task| {
        let offset = task.id.parse().ok().map(|id: TaskId| id.offset);
        Reverse((task.since.max(task.published), offset))
    };
    if wants_latest(request) {
        response.tasks.sort_by_cached_key(latest_first);
    } else if !request.key.is_empty() {
        response.tasks.sort_by_cached_key(|task| {
            let is_finished = task.state().has_ended();
            let state = (!is_finished).then(|| task.state());
            (is_finished, state, !needs_answer(task), latest_first(task))
        });
    } else if request.task.is_empty() {
        response
            .tasks
            .sort_by_cached_key(|task| (task.state(), !needs_answer(task), task.published));
    }
    response.is_truncated |= response.tasks.len() > limit(request);
    response.tasks.truncate(limit(request));
    truncate_gaps(&mut response.gaps);
    response.hold_reasons =
        held::most_frequent(std::mem::take(&mut response.hold_reasons)).collect();
}

pub(super) fn merge(
    request: &ListTasksRequest,
    responses: Vec<ListTasksResponse>,
) -> ListTasksResponse {
    if !request.cursor.is_empty() {
        return paging::join::merge(request, responses);
    }
    let is_by_key = !request.key.is_empty();
    let total = responses.iter().map(|response| response.total).sum();
    let mut all = ListTasksResponse { is_by_key, total, ..ListTasksResponse::default() };
    for response in responses {
        let ListTasksResponse { tasks, states, topics, gaps, hold_reasons, is_truncated, .. } =
            response;
        all.is_truncated |= is_truncated;
        states
            .into_iter()
            .for_each(|(state, count)| *all.states.entry(state).or_default() += count);
        for (reason, count) in hold_reasons {
            *all.hold_reasons.entry(reason).or_default() += count;
        }
        all.tasks.extend(tasks);
        all.topics.extend(topics);
        all.gaps.extend(gaps);
    }
    if !request.task.is_empty() && !all.tasks.is_empty() {
        // The one requested task was found, so drop the warnings about unresponsive brokers.
        all.gaps.retain(|gap| !gap.ends_with(UNRESPONSIVE));
    }
    // Make the order independent of which broker owns which partition.
    all.topics.sort();
    all.gaps.dedup();
    all.tasks.sort_by_cached_key(|task| task.id.parse().ok().map(|id: TaskId| id.topic));
    sort_and_truncate(request, &mut all);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::task::Question;

    fn response(id: &str, total: Option<u64>) -> ListTasksResponse {
        ListTasksResponse {
            tasks: vec![Task { id: id.into(), state: "waiting".into(), ..Task::default() }],
            states: [("waiting".to_owned(), 1)].into(),
            total,
            ..ListTasksResponse::default()
        }
    }

    #[test]
    fn parked_tasks_that_need_an_answer_come_before_older_ones_that_wait_for_a_signal() {
        let parked = |id: &str, published, awaits: &str| Task {
            id: id.into(),
            state: "parked".into(),
            awaits: awaits.into(),
            published,
            ..Task::default()
        };
        let asking = Task { questions: vec![Question::default()], ..parked("/a/c@0", 3, "signal") };
        let responses = [parked("/a/a@0", 1, "signal"), parked("/a/b@0", 2, ""), asking]
            .map(|task| ListTasksResponse { tasks: vec![task], ..ListTasksResponse::default() });
        let request = ListTasksRequest { limit: 2, ..ListTasksRequest::default() };
        let merged = merge(&request, responses.into());
        assert_eq!(Vec::from_iter(merged.tasks.iter().map(|task| &task.id)), ["/a/b@0", "/a/c@0"]);
    }

    #[test]
    fn a_total_needs_the_count_of_every_broker() {
        let total = |other| {
            let responses = [Some(200), other].map(|total| response("/a/b@0", total));
            merge(&ListTasksRequest::default(), responses.into()).total
        };
        assert_eq!([total(Some(5)), total(None)], [Some(205), None]);
    }
}
