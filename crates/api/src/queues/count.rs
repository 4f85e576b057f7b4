//! `Queues/Count`: the unfinished messages of one subscription, by state.

use super::deps::QueueDeps;
use danube_core::delivery::BacklogCounts;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::proto::queue::{CountRequest, CountResponse};

pub(super) async fn call(deps: &QueueDeps, request: CountRequest) -> Result<CountResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let subscription = SubscriptionName::parse(&request.subscription)?;
    // Monitoring an empty queue must not keep its topic loaded.
    if deps.topics.backlog(&name, &subscription)? == 0 {
        return Ok(CountResponse::default());
    }
    let BacklogCounts { waiting, running, delayed } =
        deps.topics.get(&name).await?.count_tasks(subscription).await?;
    Ok(CountResponse { waiting, running, delayed })
}
