//! A pull from one topic or partition, at its owner.

use super::deps::{QueueDeps, deadline};
use super::interrupt::{self, unless_interrupted};
use super::{
    Lease, Operation, Pull, PullCreates, PullSource, Pulled, QueueService, presence,
    pull_subscription, wire,
};
use crate::dispatch::CallFuture;
use crate::retry_policy::{self, Declared};
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::token_ref::TokenRef;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_topics::IfMissing;
use danube_broker_topics::topic::{PullOrigin, PulledMessage};
use danube_catalog::access::Permission;
use danube_catalog::time_limits::check_duration;
use danube_core::delivery::{PULLED_LEASES_MAX, PullDemand, REQUESTED_LEASES_MAX};
use danube_core::{Fault, RetryPolicy, SubscriptionName, TopicName};
use std::pin::pin;
use std::sync::Arc;
use tokio::time::{Instant, timeout};

/// Maximum number of messages of one pull.
const PULLED_MAX: u32 = 1_000;
/// The size at which a pull takes no further message.
const PULLED_BYTES_MAX: u32 = 2 << 20;

/// Validates a pull's options.
pub(super) fn check_options(request: &Pull) -> Result<(), Fault> {
    request.options.check()?;
    if !request.peek && !request.interrupt {
        return Ok(());
    }
    if request.leave || (request.peek && request.interrupt) {
        return Err(Fault::invalid("give only one of `leave`, `peek` and `interrupt`"));
    }
    if request.interrupt && request.worker.is_none() {
        return Err(Fault::invalid("`interrupt` needs `worker`"));
    }
    Ok(())
}

pub(super) fn check_max(max: u32) -> Result<(), Fault> {
    if max > PULLED_MAX {
        return Err(Fault::invalid(format!("`max` is {max}; at most {PULLED_MAX} is allowed")));
    }
    Ok(())
}

/// Checks a requested limit on leases. Only a topic's SQS subscription may raise it, because the
/// leases of all subscriptions must fit into the topic's state frame.
pub(super) fn check_leases_max(
    subscription: &SubscriptionName,
    leases_max: u32,
) -> Result<(), Fault> {
    if leases_max != 0 && !(PULLED_LEASES_MAX..=REQUESTED_LEASES_MAX).contains(&leases_max) {
        return Err(Fault::invalid(format!(
            "`leases_max` is {leases_max}; give {PULLED_LEASES_MAX} to {REQUESTED_LEASES_MAX}"
        )));
    }
    if leases_max > PULLED_LEASES_MAX && subscription.as_str() != SubscriptionName::SQS {
        return Err(Fault::invalid(format!(
            "`leases_max` is {leases_max}; only the subscription `{}` may exceed \
             {PULLED_LEASES_MAX}",
            SubscriptionName::SQS
        )));
    }
    Ok(())
}

/// How much a pull may take, and until when it waits.
pub(super) struct PullLimits {
    pub demand: PullDemand,
    pub deadline: Instant,
}

impl PullLimits {
    /// Checks the numbers in `request`.
    pub(super) fn of(request: &Pull) -> Result<PullLimits, Fault> {
        let lease_ms = request.lease_ms.unwrap_or(0);
        let leases_max = request.leases_max.unwrap_or(0);
        check_max(request.max)?;
        check_leases_max(&request.subscription, leases_max)?;
        check_duration("lease_ms", lease_ms)?;
        let deadline = deadline(request.wait_ms)?;
        request.retry.map_or(Ok(()), retry_policy::check)?;
        let bytes = request.bytes_max.filter(|bytes| (1..PULLED_BYTES_MAX).contains(bytes));
        let bytes = bytes.unwrap_or(PULLED_BYTES_MAX);
        let demand = PullDemand {
            messages: request.max.max(1),
            bytes,
            lease_ms,
            leases_max,
            batches_keys: request.batches_keys,
            allows_overlap: request.allows_overlap,
            isolates_suspects: request.isolates_suspects,
            retry: RetryPolicy::default(),
        };
        Ok(PullLimits { demand, deadline })
    }
}

pub(super) fn call<'a>(
    this: &'a QueueService,
    context: &'a CallContext,
    request: Pull,
) -> CallFuture<'a, Pulled> {
    let method = Operation::Pull.method();
    let handler = |caller, request| at_owner(&this.deps, context, caller, request);
    Box::pin(this.dispatcher.routed(method, context, request, wire::decode_pulled, handler))
}

pub(super) async fn at_owner(
    deps: &QueueDeps,
    context: &CallContext,
    caller: Caller,
    request: Pull,
) -> Result<Pulled, Fault> {
    let PullLimits { demand, deadline } = PullLimits::of(&request)?;
    if request.interrupt {
        interrupt::here(deps, context, &caller, &request);
        return Ok(Pulled::default());
    }
    let client = presence::of_pull(deps, context, &caller, &request);
    let is_part = presence::whole_source(&request).is_some();
    let Pull { source, subscription, retry, worker, creates, options, .. } = request;
    let PullSource::Topic(name) = source else {
        return Err(Fault::invalid("`leave` needs a topic, and not a pattern"));
    };
    let topics = &deps.topics;
    let may_create = creates != PullCreates::Nothing;
    if request.leave {
        let worker = worker.ok_or_else(|| Fault::invalid("`leave` needs `worker`"))?;
        // A probe asks the first partition.
        let first = deps.catalog.view().partitions(&name).into_iter().next().unwrap_or(name);
        topics.get(&first).await?.leave_pulls(subscription, worker).await?;
        client.iter().for_each(|client| deps.access.workers().leave(client));
        return Ok(Pulled::default());
    }
    if creates == PullCreates::TopicAndSubscription
        && deps.catalog.view().partitions(&name).is_empty()
    {
        match caller.check(&deps.access, Permission::Produce, &name) {
            Ok(()) => drop(deps.create_topic(&name, None).await?),
            Err(_) => drop(topics.get_or_create_from_template(&name).await?),
        }
    }
    let if_missing = if may_create { options.if_missing() } else { IfMissing::Fail };
    let is_new = retry.is_some()
        && (deps.catalog.view().topic(&name))
            .is_none_or(|topic| !topic.subscriptions.contains_key(&subscription));
    let kind = pull_subscription::prepare(deps, &name, &subscription, if_missing, options).await?;
    let Declared { retry, warning } = match retry {
        Some(retry) => {
            let id = topics.id_of(&name)?;
            retry_policy::declare(&deps.catalog, id, &name, &subscription, retry, is_new).await?
        }
        None => Declared::default(),
    };
    let demand = PullDemand { retry, ..demand };
    let mut in_progress = client.and_then(|client| deps.access.workers().begin_pull(client));
    if let Some(pull) = in_progress.as_mut().filter(|_| is_part) {
        pull.mark_as_part();
    }
    let puller = in_progress.as_ref().map(|pull| Arc::clone(pull.puller()));
    let token = caller.token().map(TokenRef::new);
    let origin = PullOrigin { holder: caller.holder(), token, worker, puller };
    let is_peek = request.peek;
    let search =
        Search { deps, origin: &origin, name: &name, subscription: &subscription, demand, is_peek };
    // A short wait must not end while the leases of available messages are being journaled.
    let available = timeout(CALL_TIMEOUT, search.run(false)).await;
    let mut found = available.map_err(|_| {
        Fault::retry(format!(
            "topic `{name}` could not lease messages within {} s; try again",
            CALL_TIMEOUT.as_secs()
        ))
    })??;
    if found.is_none() && Instant::now() < deadline {
        let _permit = deps.admit_waiting(&origin.holder, 1)?;
        let auth = caller.into_stream_authorization();
        auth.allow(&deps.access, Permission::Consume, &name)?;
        let wait = pin!(deps.wait(&auth, deadline, search.run(true)));
        found = unless_interrupted(in_progress.as_ref(), wait).await.transpose()?.flatten();
    }
    if let Some(pull) = in_progress {
        pull.answered();
    }
    let is_ready = is_peek && found.is_some();
    let messages = found.unwrap_or_default();
    let key_seed = messages.first().and_then(|first| topics.key_seed(first.receipt.topic));
    let lease = |PulledMessage { receipt, lease_ms, terms, record }| Lease {
        topic: name.clone(),
        receipt,
        lease_ms,
        terms,
        message: record.to_native(),
        key_seed,
    };
    let leases = messages.into_iter().map(lease).collect();
    Ok(Pulled { leases, warning, is_ready, left_out: Vec::new(), kind: Some(kind) })
}

/// What a pull or a peek asks of its topic.
struct Search<'a> {
    deps: &'a QueueDeps,
    origin: &'a PullOrigin,
    name: &'a TopicName,
    subscription: &'a SubscriptionName,
    demand: PullDemand,
    is_peek: bool,
}

impl Search<'_> {
    /// Returns the leased messages, or `None` if none is ready. A peek leases nothing, and returns
    /// an empty list if a message is ready.
    async fn run(&self, waits: bool) -> Result<Option<Vec<PulledMessage>>, Fault> {
        let Search { deps, origin, name, subscription, demand, is_peek } = *self;
        let topics = &deps.topics;
        if !is_peek {
            let messages = topics.pull(origin, name, subscription, demand, waits).await?;
            Ok(Some(messages).filter(|messages| !messages.is_empty()))
        } else if waits {
            topics.until_ready(name, subscription, demand.leases_max, true).await?;
            Ok(Some(Vec::new()))
        } else {
            Ok(topics.is_ready(name, subscription, demand.leases_max).await?.then(Vec::new))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_subscription_of_a_topic_may_raise_its_limit_on_leases() {
        let allowed = |name: &str| {
            let subscription = SubscriptionName::parse(name).expect("a valid name");
            [0, PULLED_LEASES_MAX, PULLED_LEASES_MAX + 1, REQUESTED_LEASES_MAX + 1]
                .map(|leases_max| check_leases_max(&subscription, leases_max).is_ok())
        };
        assert_eq!(allowed("sqs"), [true, true, true, false]);
        assert_eq!(allowed("workers"), [true, true, false, false]);
    }
}
