//! Joins the brokers' parts of a page.
//!
//! Invariant: a page ends before the first position that no broker has scanned. A partition that is
//! moving, or whose owner is down, thus stops a listing and is never skipped.

use super::cursor::Position;
use super::query::includes_finished;
use crate::tasks::list::limit;
use crate::tasks::list_merge::truncate_gaps;
use danube_core::{Fault, TopicName};
use danube_wire::proto::task::{ListTasksRequest, ListTasksResponse};
use std::collections::{BTreeMap, BTreeSet};

/// Merges the brokers' `parts` of a page. The result continues at the lowest of their cursors.
pub(in crate::tasks) fn merge(
    request: &ListTasksRequest,
    parts: Vec<ListTasksResponse>,
) -> ListTasksResponse {
    let ends = parts.iter().filter_map(|part| Position::decode(&part.next_cursor, request));
    let next_cursor = ends.min().map(|end| end.encode(request)).unwrap_or_default();
    let mut all =
        ListTasksResponse { knows_paging: true, next_cursor, ..ListTasksResponse::default() };
    for part in parts {
        all.tasks.extend(part.tasks);
        all.gaps.extend(part.gaps);
        all.covered.extend(part.covered);
        all.not_covered.extend(part.not_covered);
        all.failures.extend(part.failures);
    }
    all
}

/// Turns the merged parts into the client's page.
///
/// # Errors
/// `Retry` if no task comes before a partition that no broker has scanned.
pub(in crate::tasks) fn page(
    request: &ListTasksRequest,
    mut all: ListTasksResponse,
) -> Result<ListTasksResponse, Fault> {
    let mut rows = BTreeMap::new();
    // During a move, both owners may have returned a task.
    for task in std::mem::take(&mut all.tasks) {
        rows.insert(Position::of(&task, includes_finished(request))?, task);
    }
    let covered = BTreeSet::from_iter(&all.covered);
    let missing = all.not_covered.iter().filter(|name| !covered.contains(name)).min();
    let missing = missing.map(|name| TopicName::parse(name)).transpose()?;
    let ends = [
        Position::decode(&all.next_cursor, request),
        rows.keys().nth(limit(request)).cloned(),
        missing.as_ref().map(Position::start_of),
    ];
    let end = ends.into_iter().flatten().min();
    if let Some(end) = &end {
        rows.retain(|position, _| position < end);
        if rows.is_empty() && missing.as_ref() == Some(&end.partition) {
            return Err(unavailable(&end.partition, &all));
        }
    }
    let mut page = ListTasksResponse {
        is_by_key: !request.key.is_empty(),
        is_truncated: end.is_some() || !all.gaps.is_empty(),
        next_cursor: end.map(|end| end.encode(request)).unwrap_or_default(),
        gaps: all.gaps,
        knows_paging: true,
        ..ListTasksResponse::default()
    };
    for (position, task) in rows {
        *page.states.entry(task.state.clone()).or_default() += 1;
        page.topics.push(position.partition.to_string());
        page.tasks.push(task);
    }
    page.topics.dedup();
    truncate_gaps(&mut page.gaps);
    Ok(page)
}

fn unavailable(partition: &TopicName, all: &ListTasksResponse) -> Fault {
    let event = format!("the listing cannot continue with `{partition}`");
    match all.failures.get(partition.as_str()) {
        Some(why) => Fault::retry(format!("{event}: {why}")),
        None => Fault::retry(format!(
            "{event}: it is moving, or its broker did not respond; try again with the same cursor"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::{FaultKind, Offset};
    use danube_wire::proto::task::Task;

    /// Returns the part of a broker that has scanned `own`, with the tasks 0 and 1 of each.
    fn part(own: &[&str]) -> ListTasksResponse {
        let ids = own.iter().flat_map(|name| [0, 1].map(|offset| format!("{name}@{offset}")));
        let others = ["/n/a", "/n/b", "/n/c"].into_iter().filter(|name| !own.contains(name));
        ListTasksResponse {
            tasks: ids.map(|id| Task { id, ..Task::default() }).collect(),
            covered: own.iter().map(ToString::to_string).collect(),
            not_covered: others.map(str::to_owned).collect(),
            knows_paging: true,
            ..ListTasksResponse::default()
        }
    }

    fn joined(parts: Vec<ListTasksResponse>) -> Result<ListTasksResponse, Fault> {
        let request = ListTasksRequest::default();
        page(&request, merge(&request, parts))
    }

    fn cursor(partition: &str, offset: u64) -> String {
        let partition = TopicName::parse(partition).unwrap();
        Position::at(&partition, Offset(offset), false).encode(&ListTasksRequest::default())
    }

    #[test]
    fn a_partition_with_two_owners_is_listed_once() {
        let page = joined(vec![part(&["/n/b", "/n/c"]), part(&["/n/a", "/n/b"])]).unwrap();
        assert_eq!(page.topics, ["/n/a", "/n/b", "/n/c"]);
        assert_eq!((page.tasks.len(), page.is_truncated), (6, false));
    }

    #[test]
    fn a_partition_without_an_owner_ends_the_page_or_fails_it() {
        let page = joined(vec![part(&["/n/a"]), part(&["/n/c"])]).unwrap();
        assert_eq!((page.tasks.len(), page.next_cursor), (2, cursor("/n/b", 0)));
        assert_eq!(joined(vec![part(&["/n/b", "/n/c"])]).unwrap_err().kind, FaultKind::Retry);
    }

    #[test]
    fn a_page_ends_where_the_first_broker_has_stopped() {
        let stopped = ListTasksResponse { next_cursor: cursor("/n/b", 70), ..part(&["/n/b"]) };
        let page = joined(vec![part(&["/n/a", "/n/c"]), stopped]).unwrap();
        assert_eq!((page.tasks.len(), page.next_cursor), (4, cursor("/n/b", 70)));
    }
}
