//! Orders and limits a listing without a cursor, and merges the brokers' responses.

use super::list::{UNRESPONSIVE, filter, limit, wants_latest};
use super::paging::needs_answer;
use super::{held, key_search, paging, row};
use danube_core::task::{TaskId, TaskState};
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

/// Fills in the fields that a broker of an earlier release omits. If that broker has ignored a
/// filter, its response is replaced by a warning.
fn from_earlier_release(
    request: &ListTasksRequest,
    response: ListTasksResponse,
) -> ListTasksResponse {
    if paging::is_by_input(request) && !response.topics.is_empty() {
        let note = "a broker of an earlier release cannot filter by signal or input, so its topics \
                    are omitted";
        return ListTasksResponse { gaps: vec![note.to_owned()], ..ListTasksResponse::default() };
    }
    let is_wanted = |state: &str| filter(request).selects(TaskState::from_name(state));
    let wanted = response.states.iter().filter(|(state, _)| is_wanted(state));
    let examined: u64 = wanted.map(|(_, count)| count).sum();
    ListTasksResponse {
        // An older broker reports both a reached limit and a failure in `gaps`, so treat any entry
        // there as truncation.
        is_truncated: !response.gaps.is_empty()
            || examined.max(response.total.unwrap_or(0)) > limit(request) as u64,
        tasks: response.tasks.into_iter().map(row::with_signals).collect(),
        ..response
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
        let response = if is_by_key { key_search::checked(response) } else { response };
        let ListTasksResponse { tasks, states, topics, gaps, hold_reasons, is_truncated, .. } =
            if response.knows_paging { response } else { from_earlier_release(request, response) };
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

    fn response(id: &str, is_by_key: bool, total: Option<u64>) -> ListTasksResponse {
        ListTasksResponse {
            tasks: vec![Task { id: id.into(), state: "waiting".into(), ..Task::default() }],
            states: [("waiting".to_owned(), 1)].into(),
            is_by_key,
            total,
            ..ListTasksResponse::default()
        }
    }

    #[test]
    fn the_tasks_of_a_broker_that_ignores_the_key_are_left_out() {
        let request = ListTasksRequest { key: "acme".into(), ..ListTasksRequest::default() };
        let responses = vec![response("/a/new@0", true, None), response("/a/old@0", false, None)];
        let merged = merge(&request, responses);
        assert_eq!(Vec::from_iter(merged.tasks.iter().map(|task| &task.id)), ["/a/new@0"]);
        assert_eq!(merged.states["waiting"], 1);
        assert!(merged.is_by_key && merged.gaps[0].contains("earlier release"), "{merged:?}");
    }

    #[test]
    fn the_tasks_of_a_broker_that_ignores_the_signal_are_left_out() {
        let request = ListTasksRequest { signal: "go".into(), ..ListTasksRequest::default() };
        let topics = vec!["/a/old".to_owned()];
        let earlier = ListTasksResponse { topics, ..response("/a/old@0", false, None) };
        let merged = merge(&request, vec![earlier]);
        assert!(merged.tasks.is_empty() && merged.gaps[0].contains("earlier release"));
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
            .map(|task| ListTasksResponse { tasks: vec![task], ..ListTasksResponse::default() })
            .map(|response| ListTasksResponse { knows_paging: true, ..response });
        let request = ListTasksRequest { limit: 2, ..ListTasksRequest::default() };
        let merged = merge(&request, responses.into());
        assert_eq!(Vec::from_iter(merged.tasks.iter().map(|task| &task.id)), ["/a/b@0", "/a/c@0"]);
    }

    #[test]
    fn a_total_needs_the_count_of_every_broker() {
        let total = |other| {
            let responses = [Some(200), other].map(|total| response("/a/b@0", false, total));
            merge(&ListTasksRequest::default(), responses.into()).total
        };
        assert_eq!([total(Some(5)), total(None)], [Some(205), None]);
    }
}
