//! Reports the lag of the exporters' subscriptions, without loading their topics.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_core::Fault;
use danube_wire::proto::control::{
    DescribeLakehouseRequest, DescribeLakehouseResponse, ExporterProcess, LakehouseExport,
};
use std::cmp::Reverse;

/// Maximum number of exports in one response.
const EXPORTS_MAX: u32 = 1_000;
const EXPORTS_DEFAULT: u32 = 100;

pub(super) async fn describe(
    deps: &AdminDeps,
    caller: Caller,
    request: DescribeLakehouseRequest,
) -> Result<DescribeLakehouseResponse, Fault> {
    if request.limit > EXPORTS_MAX {
        return Err(Fault::invalid(format!(
            "cannot list `{}` exports in one request; specify 1 to {EXPORTS_MAX}",
            request.limit
        )));
    }
    let exports = local_exports(deps);
    let exporters = deps.exporter.iter().map(|process| ExporterProcess {
        broker_id: deps.catalog.node().to_string(),
        ..process.borrow().clone()
    });
    let unresponsive = caller.unresponsive_brokers.iter().flat_map(|brokers| brokers.0.iter());
    let response = DescribeLakehouseResponse {
        total: exports.len() as u64,
        lag: exports.iter().map(|export| export.lag).sum(),
        exports,
        exporters: exporters.collect(),
        unresponsive_brokers: unresponsive.map(ToString::to_string).collect(),
    };
    Ok(merge(&request, vec![response]))
}

fn local_exports(deps: &AdminDeps) -> Vec<LakehouseExport> {
    let view = deps.catalog.view();
    let mut exports = Vec::new();
    for (name, topic) in view.topics().filter(|(_, topic)| topic.owner == deps.catalog.node()) {
        for (subscription, record) in
            topic.subscriptions.iter().filter(|(name, _)| name.is_export())
        {
            // A topic that stores no messages has nothing to export.
            let Ok(log) = deps.topics.log_of(name, topic) else { continue };
            let end = log.end();
            let (cursor, lag) = log.read_subscription(record.id, record.start, |progress| {
                (progress.cursor().0, progress.backlog(end))
            });
            let topic = name.to_string();
            let subscription = subscription.to_string();
            exports.push(LakehouseExport { topic, subscription, cursor, lag });
        }
    }
    exports
}

/// Adds the responses up, and keeps the exports with the largest lag.
pub(super) fn merge(
    request: &DescribeLakehouseRequest,
    responses: Vec<DescribeLakehouseResponse>,
) -> DescribeLakehouseResponse {
    let mut all = DescribeLakehouseResponse::default();
    for response in responses {
        all.total += response.total;
        all.lag += response.lag;
        all.exports.extend(response.exports);
        all.exporters.extend(response.exporters);
        all.unresponsive_brokers.extend(response.unresponsive_brokers);
    }
    all.exports.sort_by(|a, b| (Reverse(a.lag), &a.topic).cmp(&(Reverse(b.lag), &b.topic)));
    let limit = if request.limit == 0 { EXPORTS_DEFAULT } else { request.limit };
    all.exports.truncate(limit as usize);
    all
}
