//! `Queues/Settle`: acks, nacks, extends and parks by receipt.
//!
//! Invariant: a request with a malformed or unauthorized settlement changes nothing. Otherwise
//! each owner applies its part whatever happens at the others, even if the call then fails.

use super::deps::QueueDeps;
use super::{QueueService, part_of};
use crate::dispatch::routed;
use danube_broker_access::guard::{Caller, is_authenticated, may_forward};
use danube_broker_cluster::gateway::ResponseFuture;
use danube_broker_topics::topic::{
    ClientDisposition, ClientSettlement, SETTLED_LEN_MAX, park, shared_reason,
};
use danube_catalog::access::Permission;
use danube_catalog::time_limits::check_duration;
use danube_core::delivery::{LeaseReceipt, TaskHeartbeat};
use danube_core::task::CHECKPOINT_LEN_MAX;
use danube_core::{Delivery, Fault, SubscriptionId, TopicId};
use danube_wire::limit::truncate_reason;
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{Ack, Extend, SettleRequest, SettleResponse, Settled, Settlement};
use danube_wire::task_event::{check_result, shorten};
use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;
use tonic::{Request, Response, Status};

/// Maximum number of subscriptions that one call settles concurrently at one broker.
const CONCURRENT_MAX: usize = 256;
const STALE: Settled = Settled { is_stale: true, lease_ms: 0 };

/// The positions of a request's settlements, by the subscription that their receipts name.
type Groups = BTreeMap<(TopicId, SubscriptionId), Vec<usize>>;

pub(super) async fn call(
    this: &QueueService,
    mut request: Request<SettleRequest>,
) -> Result<Response<SettleResponse>, Status> {
    let deps = &this.deps;
    // The handler reports a malformed request, after it has authenticated the caller.
    let groups = group(&request.get_ref().settlements).unwrap_or_default();
    let credentials = (request.metadata(), request.extensions());
    // To a catalog that lags, the receipt of a new topic would look like that of a deleted one.
    if groups
        .keys()
        .next_back()
        .is_some_and(|(topic, _)| *topic >= deps.catalog.view().next_topic())
        && deps.catalog.in_cluster()
        && is_authenticated(&deps.access, credentials.0, credentials.1)
    {
        deps.catalog
            .meta()
            .catch_up()
            .await
            .map_err(|fault| danube_wire::status::to_status(&fault))?;
    }
    if groups.len() <= 1 {
        return route(this, request).await;
    }
    let view = deps.catalog.view();
    let is_denied = |topic: TopicId| {
        view.topic_by_id(topic).is_some_and(|(name, _)| {
            !may_forward(&deps.access, &view, credentials, Permission::Consume, name)
        })
    };
    let denied =
        groups.iter().find(|((topic, _), _)| is_denied(*topic)).map(|(_, positions)| positions[0]);
    if let Some(position) = denied {
        // The first settlement is the one that is authorized, and its denial is audited.
        request.get_mut().settlements.swap(0, position);
        return route(this, request).await;
    }
    let mut settlements = std::mem::take(&mut request.get_mut().settlements);
    let mut outcomes = vec![STALE; settlements.len()];
    // Calls that wait for an unreachable owner must not take the places of the others.
    let mut by_owner = BTreeMap::<_, Vec<_>>::new();
    for ((topic, _), positions) in groups {
        let settlements =
            positions.iter().map(|at| std::mem::take(&mut settlements[*at])).collect();
        let call = route(this, part_of(&request, SettleRequest { settlements }));
        let owner = view.topic_by_id(topic).map(|(_, topic)| topic.owner);
        by_owner.entry(owner).or_default().push(call.map(move |response| (positions, response)));
    }
    let mut owners = Vec::with_capacity(by_owner.len());
    for calls in by_owner.into_values() {
        owners
            .push(stream::iter(calls).buffer_unordered(CONCURRENT_MAX).boxed().collect::<Vec<_>>());
    }
    for (positions, response) in join_all(owners).await.into_iter().flatten() {
        positions
            .iter()
            .zip(response?.into_inner().outcomes)
            .for_each(|(at, outcome)| outcomes[*at] = outcome);
    }
    Ok(Response::new(SettleResponse { outcomes }))
}

fn route(
    this: &QueueService,
    request: Request<SettleRequest>,
) -> ResponseFuture<'_, SettleResponse> {
    routed!(this, "Queues", settle, request, |admitted, request| {
        let caller = Caller::of(&request, admitted.claims.clone());
        at_owner(&this.deps, caller, request.into_inner())
    })
}

/// Validates all settlements and groups them.
fn group(settlements: &[Settlement]) -> Result<Groups, Fault> {
    if settlements.len() as u64 > SETTLED_LEN_MAX {
        return Err(Fault::invalid(format!(
            "the request has {} receipts; at most {SETTLED_LEN_MAX} are allowed",
            settlements.len()
        )));
    }
    let mut groups = Groups::new();
    for (position, settlement) in settlements.iter().enumerate() {
        let receipt: LeaseReceipt = settlement.receipt.parse()?;
        check(settlement.action.as_ref())?;
        groups.entry((receipt.topic, receipt.subscription)).or_default().push(position);
    }
    Ok(groups)
}

fn check(action: Option<&Action>) -> Result<(), Fault> {
    let check_len = |what: &str, bytes: &[u8]| match bytes.len() {
        0..=CHECKPOINT_LEN_MAX => Ok(()),
        len => Err(Fault::invalid(format!(
            "{what} has {len} bytes; at most {CHECKPOINT_LEN_MAX} are allowed"
        ))),
    };
    match action
        .ok_or_else(|| Fault::invalid("a settlement needs `ack`, `nack`, `extend` or `park`"))?
    {
        Action::Ack(Ack { result: Some(_), may_be_late: true }) => {
            Err(Fault::invalid("an ack with `may_be_late` cannot have a result"))
        }
        Action::Ack(ack) => ack
            .result
            .iter()
            .try_for_each(check_result)
            .map_err(|error| Fault::invalid(error.message)),
        Action::Nack(nack) => check_duration("delay_ms", nack.delay_ms),
        Action::Extend(Extend { lease_ms: Some(0), status, checkpoint })
            if status.is_some() || checkpoint.is_some() =>
        {
            Err(Fault::invalid(
                "a `lease_ms` of 0 releases the message; send its status or checkpoint before that",
            ))
        }
        Action::Extend(extend) => {
            check_duration("lease_ms", extend.lease_ms.unwrap_or(0))?;
            check_len("a checkpoint", extend.checkpoint.as_deref().unwrap_or_default())
        }
        Action::Park(park) => {
            check_duration("timeout_ms", park.timeout_ms)?;
            check_len("a default answer", &park.default_answer)
        }
    }
}

async fn at_owner(
    deps: &QueueDeps,
    caller: Caller,
    request: SettleRequest,
) -> Result<SettleResponse, Fault> {
    let mut groups = group(&request.settlements)?.into_keys();
    let view = deps.catalog.view();
    let target = groups.next().and_then(|(topic, subscription)| {
        let (name, topic) =
            view.topic_by_id(topic).filter(|(_, topic)| topic.delivery == Delivery::Reliable)?;
        let (subscription, _) =
            topic.subscriptions.iter().find(|(_, record)| record.id == subscription)?;
        Some((name, topic.id, subscription))
    });
    if groups.next().is_some() {
        return Err(Fault::retry("this client's permissions have changed; try again"));
    }
    let all_stale = SettleResponse { outcomes: vec![STALE; request.settlements.len()] };
    let Some((name, id, subscription)) = target else { return Ok(all_stale) };
    // The topic may have been unknown when the call was admitted.
    caller.check(&deps.access, Permission::Consume, name)?;
    let Some(topic) = deps.topics.get_by_id(id).await? else { return Ok(all_stale) };
    let mut settlements = Vec::with_capacity(request.settlements.len());
    for Settlement { receipt, action } in request.settlements {
        let receipt: LeaseReceipt = receipt.parse()?;
        // The last offset has no end, and so would be an empty range instead of a stale one.
        let offset = receipt.offset.min(danube_core::Offset(u64::MAX - 1));
        settlements.extend(action.map(|action| ClientSettlement {
            attempt: Some(receipt.attempt_id()),
            ..ClientSettlement::of(offset, disposition(action))
        }));
    }
    let outcomes = topic.settle(subscription.clone(), settlements).await?.into_iter();
    let outcomes = outcomes.map(|outcome| Settled {
        is_stale: !outcome.stale.is_empty(),
        lease_ms: outcome.held_ms.unwrap_or(0),
    });
    Ok(SettleResponse { outcomes: outcomes.collect() })
}

fn disposition(action: Action) -> ClientDisposition {
    match action {
        Action::Ack(Ack { may_be_late: true, .. }) => ClientDisposition::AckLatest,
        Action::Ack(Ack { result: None, .. }) => ClientDisposition::Ack,
        Action::Ack(Ack { result: Some(result), .. }) => {
            ClientDisposition::Complete(Box::new(result))
        }
        Action::Nack(nack) => {
            let delay_ms = Some(nack.delay_ms).filter(|ms| *ms > 0);
            let texts = [Some(&nack.reason), nack.error.as_ref().map(|error| &error.message)];
            let reason = texts
                .into_iter()
                .flatten()
                .find(|text| !text.is_empty())
                .map(|text| truncate_reason(text).to_owned());
            match nack.error.map(shorten).map(Box::new) {
                Some(error) => ClientDisposition::Fail { delay_ms, reason, error },
                None => ClientDisposition::Nack { delay_ms, reason },
            }
        }
        Action::Extend(Extend { lease_ms: Some(0), .. }) => ClientDisposition::Extend { by_ms: 0 },
        Action::Extend(Extend { lease_ms, status, checkpoint }) => {
            ClientDisposition::Report(Box::new(TaskHeartbeat {
                by_ms: lease_ms.unwrap_or(0),
                checkpoint: checkpoint.map(Into::into),
                status: status.as_deref().map(shared_reason),
            }))
        }
        Action::Park(options) => park(&options.reason, options.timeout_ms, options.default_answer),
    }
}
