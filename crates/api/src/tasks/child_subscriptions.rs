//! Finds the subscription whose outcome the parent of a child task gets.

use super::list::SCAN_READ_LIMIT;
use crate::tasks::deps::TaskDeps;
use danube_broker_access::guard::Caller;
use danube_broker_topics::scan;
use danube_core::task::REPLY_FROM;
use danube_core::{Fault, Offset, SubscriptionName, TopicName};
use danube_store::ReadLimit;
use danube_wire::proto::task::GetResultsRequest;
use danube_wire::record::Record;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the subscriptions that the requested children name. It reads their messages only if the
/// topic has several.
pub(super) async fn named_by(
    deps: &TaskDeps,
    caller: &Caller,
    request: &GetResultsRequest,
) -> Result<BTreeMap<Offset, SubscriptionName>, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let mut named = BTreeMap::new();
    let view = deps.catalog.view();
    let Some(topic) = view.topic(&name).filter(|topic| topic.subscriptions.size() > 1) else {
        return Ok(named);
    };
    let log = deps.topics.log_of(&name, topic)?;
    let budget = deps.access.shares().read_budget(caller.holder());
    let mut offsets: BTreeSet<Offset> = request.offsets.iter().copied().map(Offset).collect();
    while let Some(&from) = offsets.first() {
        let consecutive =
            offsets.iter().zip(from.0..).take_while(|(offset, next)| offset.0 == *next).count();
        let limit = ReadLimit { records_max: consecutive, ..SCAN_READ_LIMIT };
        let batch = scan::read_within(&log, from, limit, &budget).await?;
        offsets = offsets.split_off(&batch.next.max(from.next()));
        for (offset, stored) in batch.records {
            if let Ok(record) = Record::parse(stored)
                && let Some(Ok(subscription)) =
                    record.attribute(REPLY_FROM).map(SubscriptionName::parse)
            {
                named.insert(offset, subscription);
            }
        }
    }
    Ok(named)
}
