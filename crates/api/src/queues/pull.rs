//! `Queues/Pull` on one topic or partition, at its owner.

use super::QueueService;
use super::deps::{QueueDeps, deadline};
use crate::dispatch::routed;
use crate::retry_policy;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::gateway::ResponseFuture;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_topics::IfMissing;
use danube_broker_topics::topic::PulledMessage;
use danube_catalog::RESULTS_LEVEL;
use danube_catalog::access::Permission;
use danube_catalog::change::RetryPolicy;
use danube_catalog::time_limits::check_duration;
use danube_core::delivery::PullDemand;
use danube_core::name::ConsumerName;
use danube_core::{Fault, SubscriptionName, TopicName};
use danube_wire::proto::queue::{Leased, MessageId, PullRequest, PullResponse};
use tokio::time::{Instant, timeout};
use tonic::Request;

/// Maximum number of messages of one pull.
const PULLED_MAX: u32 = 1_000;
/// The size at which a pull takes no further message.
const PULLED_BYTES_MAX: u32 = 2 << 20;

pub(super) fn check_max(max: u32) -> Result<(), Fault> {
    if max > PULLED_MAX {
        return Err(Fault::invalid(format!("`max` is {max}; at most {PULLED_MAX} is allowed")));
    }
    Ok(())
}

/// A pull's validated options.
pub(super) struct PullOptions {
    pub subscription: SubscriptionName,
    pub demand: PullDemand,
    pub deadline: Instant,
    retry: Option<RetryPolicy>,
    worker: Option<ConsumerName>,
}

impl PullOptions {
    pub(super) fn parse(deps: &QueueDeps, request: &PullRequest) -> Result<PullOptions, Fault> {
        check_max(request.max)?;
        check_duration("lease_ms", request.lease_ms)?;
        if !deps.catalog.view().accepts_level(RESULTS_LEVEL) {
            return Err(Fault::precondition(
                "messages can be pulled once the cluster's upgrade is complete: danube ctl cluster finalize-upgrade",
            ));
        }
        let bytes = Some(request.bytes_max)
            .filter(|bytes| (1..PULLED_BYTES_MAX).contains(bytes))
            .unwrap_or(PULLED_BYTES_MAX);
        let worker = Some(request.worker.as_str()).filter(|name| !name.is_empty());
        Ok(PullOptions {
            worker: worker.map(ConsumerName::parse).transpose()?,
            subscription: SubscriptionName::parse(&request.subscription)?,
            demand: PullDemand { messages: request.max.max(1), bytes, lease_ms: request.lease_ms },
            deadline: deadline(request.wait_ms)?,
            retry: request.retry.map(retry_policy::parse).transpose()?,
        })
    }
}

pub(super) fn call(
    this: &QueueService,
    request: Request<PullRequest>,
) -> ResponseFuture<'_, PullResponse> {
    routed!(this, "Queues", pull, request, |admitted, request| {
        let caller = Caller::of(&request, admitted.claims.clone());
        at_owner(&this.deps, caller, request.into_inner())
    })
}

async fn at_owner(
    deps: &QueueDeps,
    caller: Caller,
    request: PullRequest,
) -> Result<PullResponse, Fault> {
    let name = TopicName::parse(&request.topic)?;
    let PullOptions { subscription, demand, deadline, retry, worker } =
        PullOptions::parse(deps, &request)?;
    let topics = &deps.topics;
    let may_create = !request.must_exist;
    if request.leave {
        let worker = worker.ok_or_else(|| Fault::invalid("`leave` needs `worker`"))?;
        // A probe asks the first partition.
        let first = deps.catalog.view().partitions(&name).into_iter().next().unwrap_or(name);
        topics.get(&first).await?.leave_pulls(subscription, worker).await?;
        return Ok(PullResponse::default());
    }
    if may_create && !request.topic_must_exist && deps.catalog.view().partitions(&name).is_empty() {
        match caller.check(&deps.access, Permission::Produce, &name) {
            Ok(()) => drop(deps.create_topic(&name, None).await?),
            Err(_) => drop(topics.get_or_create_from_template(&name).await?),
        }
    }
    topics
        .prepare_pull(
            &name,
            &subscription,
            if may_create { IfMissing::Create } else { IfMissing::Fail },
        )
        .await?;
    let warning = match retry {
        Some(retry) => {
            retry_policy::apply(&deps.catalog, topics.id_of(&name)?, &name, &subscription, retry)
                .await?
        }
        None => None,
    };
    // A short wait must not end while the leases of available messages are being journaled.
    let available =
        timeout(CALL_TIMEOUT, topics.pull(&name, &subscription, worker.as_ref(), demand, false))
            .await;
    let mut messages = available.map_err(|_| {
        Fault::retry(format!(
            "topic `{name}` could not lease messages within {} s; try again",
            CALL_TIMEOUT.as_secs()
        ))
    })??;
    if messages.is_empty() && Instant::now() < deadline {
        let auth = caller.into_stream_authorization();
        auth.allow(&deps.access, Permission::Consume, &name)?;
        messages = deps
            .wait(&auth, deadline, topics.pull(&name, &subscription, worker.as_ref(), demand, true))
            .await?;
    }
    Ok(PullResponse {
        messages: messages.iter().map(|message| leased(&name, message)).collect(),
        warning,
    })
}

fn leased(name: &TopicName, PulledMessage { receipt, lease_ms, record }: &PulledMessage) -> Leased {
    Leased {
        id: Some(MessageId {
            topic: name.to_string(),
            topic_id: receipt.topic.0,
            offset: receipt.offset.0,
        }),
        receipt: receipt.to_string(),
        attempt: receipt.attempt,
        lease_ms: *lease_ms,
        message: Some(record.to_native()),
    }
}
