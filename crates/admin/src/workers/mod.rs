//! Lists the live processes that consume from the topics which the caller may manage.
//!
//! Each broker reports the workers that stream or pull from it, and the running tasks of its own
//! topics.

pub(crate) mod merge;
mod scope;

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_access::peer::Role;
use danube_broker_access::pull_source::PullSource;
use danube_broker_access::workers::{Client, PullConsumer};
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_core::{ConsumerId, Fault, SubscriptionName};
use danube_wire::proto::control::{ListWorkersRequest, ListWorkersResponse, Worker, WorkerQueue};
use futures::{StreamExt, stream};
use merge::WorkerList;
use scope::Scope;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of workers in one response.
const WORKERS_MAX: u32 = 1_000;
/// The number of topics that are asked for their running tasks at a time.
const CONCURRENT_QUERIES: usize = 64;

/// The number of tasks that each worker runs in the topics of a [`Scope`].
#[derive(Default)]
struct Running {
    by_stream: HashMap<ConsumerId, u64>,
    by_pull: HashMap<Arc<PullConsumer>, u64>,
}

pub(super) async fn list(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: ListWorkersRequest,
) -> Result<ListWorkersResponse, Fault> {
    if !(1..=WORKERS_MAX).contains(&request.limit) {
        return Err(Fault::invalid(format!(
            "cannot list `{}` workers in one request; specify 1 to {WORKERS_MAX}",
            request.limit
        )));
    }
    let view = deps.catalog.view();
    let scope = Scope::new(&view, caller.restricted_principal(&deps.access), &request.queue)?;
    let running = count_running(deps, &view, &scope).await;
    let mut list = WorkerList::default();
    add_streams(deps, &view, &scope, &running, &mut list);
    add_pullers(deps, &scope, &running, &mut list);
    let unresponsive = caller.unresponsive_brokers.iter().flat_map(|brokers| brokers.0.iter());
    Ok(ListWorkersResponse {
        unresponsive_brokers: unresponsive.map(ToString::to_string).collect(),
        now: Clock::wall().0,
        ..list.into_response(request.limit)
    })
}

/// Counts each worker's running tasks. Queries only the topics whose gauges show messages in
/// flight.
async fn count_running(deps: &AdminDeps, view: &Catalog, scope: &Scope<'_>) -> Running {
    let now = deps.clock.now();
    let mut busy = Vec::new();
    for (name, topic) in view.topics() {
        let loaded = deps.topics.if_loaded(topic.id);
        busy.extend(
            loaded.filter(|handle| {
                handle.gauges().read(now).sums.in_flight > 0 && scope.contains(name)
            }),
        );
    }
    let queries = stream::iter(busy).map(|topic| async move { topic.count_running().await });
    let counts: Vec<_> = queries.buffer_unordered(CONCURRENT_QUERIES).boxed().collect().await;
    let mut running = Running::default();
    // Skip the topics whose query has failed, because they are being unloaded.
    for count in counts.into_iter().flatten() {
        running.by_stream.extend(count.by_stream);
        for (consumer, tasks) in count.by_pull {
            *running.by_pull.entry(consumer).or_default() += tasks;
        }
    }
    running
}

fn add_streams(
    deps: &AdminDeps,
    view: &Catalog,
    scope: &Scope<'_>,
    running: &Running,
    list: &mut WorkerList,
) {
    deps.access.workers().for_each_stream(|client, roles| {
        let mut queues: HashMap<(PullSource, SubscriptionName), u64> = HashMap::new();
        for role in roles {
            let Role::Consumer { topic, subscription, id, pattern } = role else { continue };
            let Some((name, entry)) = view.topic_by_id(topic) else { continue };
            // Skip subscriptions that are not in the catalog, such as a client's subscription for
            // replies.
            if entry.subscriptions.contains_key(&subscription) && scope.contains(name) {
                let source = pattern.map_or_else(|| scope.whole_topic(name), PullSource::Pattern);
                let tasks = id.and_then(|id| running.by_stream.get(&id)).copied().unwrap_or(0);
                *queues.entry((source, subscription)).or_default() += tasks;
            }
        }
        let queues: Vec<_> = queues
            .iter()
            .map(|((source, subscription), tasks)| queue(source, subscription, *tasks))
            .collect();
        if !queues.is_empty() {
            list.add(worker(client, queues, 0));
        }
    });
}

fn add_pullers(deps: &AdminDeps, scope: &Scope<'_>, running: &Running, list: &mut WorkerList) {
    let now = deps.clock.now();
    for puller in scope.select(deps.access.workers().pullers()) {
        let PullConsumer { source, subscription, .. } = &*puller.consumer;
        let tasks = running.by_pull.get(&puller.consumer).copied().unwrap_or(0);
        let queues = vec![queue(source, subscription, tasks)];
        list.add(worker(&puller.client, queues, puller.silent_ms(now)));
    }
}

fn queue(source: &PullSource, subscription: &SubscriptionName, running: u64) -> WorkerQueue {
    WorkerQueue { queue: source.to_string(), subscription: subscription.to_string(), running }
}

fn worker(client: &Client, queues: Vec<WorkerQueue>, silent_ms: u64) -> Worker {
    let process = client.process.clone().unwrap_or_default();
    Worker {
        host: process.host,
        pid: process.pid,
        instance: process.instance,
        client: if process.library.is_empty() {
            client.user_agent.clone()
        } else {
            process.library
        },
        version: process.version,
        address: client.address.to_string(),
        principal: client.principal().map(ToString::to_string).unwrap_or_default(),
        protocols: vec![client.protocol.as_str().to_owned()],
        running: queues.iter().map(|queue| queue.running).sum(),
        queues,
        has_more_queues: false,
        silent_ms,
    }
}
