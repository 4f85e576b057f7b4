//! Pages of a task listing. Each broker scans its own partitions from the cursor on, and the called
//! broker [joins](join) their parts. No broker keeps state between pages.

mod cursor;
pub(super) mod join;
mod partition;
mod query;

use super::deps::TaskDeps;
use super::list::limit;
use super::scope::Scope;
use cursor::Position;
use danube_broker_access::guard::Caller;
use danube_broker_access::shares::ReadBudget;
use danube_catalog::access::Permission::ReadPayload;
use danube_core::Fault;
use danube_wire::proto::task::{ListTasksRequest, ListTasksResponse};
use futures::future::join_all;
pub(super) use partition::{Found, PartitionScan, ScanBudget};
pub(super) use query::{TaskQuery, is_by_input, needs_answer};

/// Maximum number of partitions that one page covers.
const PARTITIONS_MAX: usize = 4_096;

/// Returns this broker's part of a page.
pub(super) async fn local_part(
    deps: &TaskDeps,
    caller: &Caller,
    request: &ListTasksRequest,
    scope: &Scope,
    query: &TaskQuery,
    memory: &ReadBudget,
) -> Result<ListTasksResponse, Fault> {
    let from = Position::requested(request)?;
    let view = deps.catalog.view();
    let mut partitions = Vec::from_iter(
        view.topics()
            .skip_while(|(name, _)| from.as_ref().is_some_and(|from| **name < from.partition))
            .filter(|(name, topic)| scope.may_select(&view, name, topic))
            .filter(|(name, _)| caller.check(&deps.access, ReadPayload, name).is_ok())
            .take(PARTITIONS_MAX + 1),
    );
    let mut next = partitions.get(PARTITIONS_MAX).map(|(name, _)| Position::start_of(name));
    partitions.truncate(PARTITIONS_MAX);
    let mut part = ListTasksResponse { knows_paging: true, ..ListTasksResponse::default() };
    let mut budget = ScanBudget::new();
    let mut room = limit(request);
    let mut scanned = Vec::new();
    for (name, topic) in partitions {
        if topic.owner != deps.catalog.node() {
            part.not_covered.push(name.to_string());
            continue;
        }
        let log = deps.topics.log_of(name, topic)?;
        let start = from.clone().filter(|from| from.partition == *name);
        let start = start.unwrap_or_else(|| Position::start_of(name));
        let found = if scope.selects(&view, name, topic, &log) {
            let scan = PartitionScan { deps, caller, name, topic, log: &log, query, memory };
            scan.resume(&start, room, &mut budget).await
        } else {
            Ok(Found::default())
        };
        room -= found.as_ref().map_or(0, |found| found.tasks.len());
        let stop = found.as_ref().map_or(Some(start), |found| found.next.clone());
        scanned.push(async move {
            // Confirm that this broker still owns the partition, because a former owner lacks later
            // tasks.
            (name, deps.topics.confirm_ownership(name).await.and(found))
        });
        if stop.is_some() {
            next = stop;
            break;
        }
    }
    for (name, found) in join_all(scanned).await {
        match found {
            Ok(found) => {
                part.covered.push(name.to_string());
                part.tasks.extend(found.tasks);
                part.gaps.extend(found.gap);
            }
            Err(fault) => {
                part.not_covered.push(name.to_string());
                part.failures.insert(name.to_string(), fault.message);
            }
        }
    }
    part.next_cursor = next.map(|next| next.encode(request)).unwrap_or_default();
    Ok(part)
}
