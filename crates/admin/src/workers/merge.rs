//! Merges the records of one worker process, from its streams and pull requests at all brokers,
//! into one row of the worker list.
//!
//! Invariant: all brokers sort workers in the same order, so merging each broker's first N rows
//! gives the cluster's first N rows in full.

use danube_wire::proto::control::{ListWorkersRequest, ListWorkersResponse, Worker, WorkerQueue};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Maximum number of queues listed for one worker.
const QUEUES_MAX: usize = 20;

/// Identifies a worker process. It includes the principal, so that no tenant can add to another
/// tenant's row.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum ProcessKey {
    Identified { host: String, pid: u32, instance: String, principal: String },
    Unidentified { address: String, client: String, principal: String },
}

impl ProcessKey {
    fn of(worker: &Worker) -> ProcessKey {
        let principal = worker.principal.clone();
        if worker.instance.is_empty() {
            let address = worker.address.clone();
            ProcessKey::Unidentified { address, client: worker.client.clone(), principal }
        } else {
            let host = worker.host.clone();
            let instance = worker.instance.clone();
            ProcessKey::Identified { host, pid: worker.pid, instance, principal }
        }
    }
}

#[derive(Default)]
pub(super) struct WorkerList(BTreeMap<ProcessKey, Worker>);

impl WorkerList {
    pub(super) fn add(&mut self, worker: Worker) {
        match self.0.entry(ProcessKey::of(&worker)) {
            Entry::Vacant(entry) => _ = entry.insert(worker),
            Entry::Occupied(entry) => {
                let known = entry.into_mut();
                known.protocols.extend(worker.protocols);
                known.queues.extend(worker.queues);
                known.has_more_queues |= worker.has_more_queues;
                known.running += worker.running;
                known.silent_ms = known.silent_ms.min(worker.silent_ms);
            }
        }
    }

    pub(super) fn into_response(self, limit: u32) -> ListWorkersResponse {
        let has_more = self.0.len() > limit as usize;
        let workers = self.0.into_values().take(limit as usize).map(without_repeats).collect();
        ListWorkersResponse { workers, has_more, ..ListWorkersResponse::default() }
    }
}

/// Lists each protocol and queue of a worker once, and keeps the busiest queues.
fn without_repeats(mut worker: Worker) -> Worker {
    worker.protocols.sort();
    worker.protocols.dedup();
    let mut by_name: BTreeMap<(String, String), u64> = BTreeMap::new();
    for WorkerQueue { queue, subscription, running } in std::mem::take(&mut worker.queues) {
        *by_name.entry((queue, subscription)).or_default() += running;
    }
    for ((queue, subscription), running) in by_name {
        worker.queues.push(WorkerQueue { queue, subscription, running });
    }
    worker.queues.sort_by_key(|queue| Reverse(queue.running));
    worker.has_more_queues |= worker.queues.len() > QUEUES_MAX;
    worker.queues.truncate(QUEUES_MAX);
    worker
}

/// Merges the brokers' responses. The first must be from the broker that the client called.
pub(crate) fn responses(
    request: &ListWorkersRequest,
    responses: Vec<ListWorkersResponse>,
) -> ListWorkersResponse {
    let mut responses = responses.into_iter();
    let mut own = responses.next().unwrap_or_default();
    let mut list = WorkerList::default();
    own.workers.drain(..).for_each(|worker| list.add(worker));
    for response in responses {
        own.has_more |= response.has_more;
        response.workers.into_iter().for_each(|worker| list.add(worker));
    }
    let ListWorkersResponse { workers, has_more, .. } = list.into_response(request.limit);
    ListWorkersResponse { workers, has_more: has_more || own.has_more, ..own }
}
