//! Acks, nacks, extends and parks messages by their receipts, and appends their steps and output.
//!
//! Invariant: a request with a malformed or unauthorized settlement changes nothing. Otherwise
//! each owner applies its part whatever happens at the others, even if the call then fails.

use super::deps::QueueDeps;
use super::{
    Ack, Action, Extend, Operation, PullSource, QueueService, Settle, Settled, Settlement,
    presence, wire,
};
use crate::CallError;
use crate::dispatch::CallFuture;
use crate::entries::{AdmittedEntries, Entry, EntryAdmission};
use danube_broker_access::guard::{CallContext, Caller, is_authenticated, may_forward};
use danube_broker_topics::LeaseIssuer;
use danube_broker_topics::topic::{ClientDisposition, SETTLED_LEN_MAX, park, shared_reason};
use danube_catalog::access::Permission;
use danube_catalog::time_limits::check_duration;
use danube_core::delivery::{self, AcceptedDelivery, Extension, LeaseReceipt, TaskHeartbeat};
use danube_core::task::{CHECKPOINT_LEN_MAX, answer};
use danube_core::{ConsumerId, Fault, Offset, SubscriptionId, TopicId};
use danube_wire::limit::truncate_reason;
use danube_wire::task_event::{check_result, shorten};
use futures::future::join_all;
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;

/// Maximum number of subscriptions that one call settles concurrently at one broker.
const CONCURRENT_MAX: usize = 256;
const STALE: Settled = Settled { is_stale: true, lease_ms: 0, refusal: None };

/// The positions of a request's settlements, by the subscription that their receipts name.
type Groups = BTreeMap<(TopicId, SubscriptionId), Vec<usize>>;

pub(super) async fn call(
    this: &QueueService,
    context: &CallContext,
    Settle(mut settlements): Settle,
) -> Result<Vec<Settled>, CallError> {
    let deps = &this.deps;
    // The handler reports a malformed request, after it has authenticated the caller.
    let groups = group(&settlements).unwrap_or_default();
    // To a catalog that lags, the receipt of a new topic would look like that of a deleted one.
    let newest = groups.keys().next_back();
    if newest.is_some_and(|(topic, _)| *topic >= deps.catalog.view().next_topic())
        && deps.catalog.in_cluster()
        && is_authenticated(&deps.access, context)
    {
        deps.catalog.meta().catch_up().await?;
    }
    if groups.len() <= 1 {
        return route(this, context, settlements).await;
    }
    let view = deps.catalog.view();
    let is_denied = |topic: TopicId| {
        view.topic_by_id(topic).is_some_and(|(name, _)| {
            !may_forward(&deps.access, &view, context, Permission::Consume, name)
        })
    };
    let denied =
        groups.iter().find(|((topic, _), _)| is_denied(*topic)).map(|(_, positions)| positions[0]);
    if let Some(position) = denied {
        // The first settlement is the one that is authorized, and its denial is audited.
        settlements.swap(0, position);
        return route(this, context, settlements).await;
    }
    let mut outcomes = vec![STALE; settlements.len()];
    let mut settlements: Vec<_> = settlements.into_iter().map(Some).collect();
    // Calls that wait for an unreachable owner must not take the places of the others.
    let mut by_owner = BTreeMap::<_, Vec<_>>::new();
    for ((topic, _), positions) in groups {
        let part = positions.iter().filter_map(|at| settlements[*at].take()).collect();
        let call = route(this, context, part);
        let owner = view.topic_by_id(topic).map(|(_, topic)| topic.owner);
        by_owner.entry(owner).or_default().push(call.map(move |reply| (positions, reply)));
    }
    let mut owners = Vec::with_capacity(by_owner.len());
    for calls in by_owner.into_values() {
        owners
            .push(stream::iter(calls).buffer_unordered(CONCURRENT_MAX).boxed().collect::<Vec<_>>());
    }
    for (positions, reply) in join_all(owners).await.into_iter().flatten() {
        positions.iter().zip(reply?).for_each(|(at, outcome)| outcomes[*at] = outcome);
    }
    Ok(outcomes)
}

fn route<'a>(
    this: &'a QueueService,
    context: &'a CallContext,
    settlements: Vec<Settlement>,
) -> CallFuture<'a, Vec<Settled>> {
    let method = Operation::Settle.method();
    let request = Settle(settlements);
    let handler = |caller, request| at_owner(&this.deps, context, caller, request);
    Box::pin(this.dispatcher.routed(method, context, request, wire::decode_settled, handler))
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
    for (position, Settlement { receipt, action }) in settlements.iter().enumerate() {
        check(action)?;
        groups.entry((receipt.topic, receipt.subscription)).or_default().push(position);
    }
    Ok(groups)
}

fn check(action: &Action) -> Result<(), Fault> {
    let check_len = |what: &str, bytes: &[u8]| match bytes.len() {
        0..=CHECKPOINT_LEN_MAX => Ok(()),
        len => Err(Fault::invalid(format!(
            "{what} has {len} bytes; at most {CHECKPOINT_LEN_MAX} are allowed"
        ))),
    };
    match action {
        Action::Ack(Ack { result: Some(_), may_be_late: true, .. }) => {
            Err(Fault::invalid("an ack with `may_be_late` cannot have a result"))
        }
        Action::Ack(Ack { may_be_late: false, may_be_superseded: true, .. }) => {
            Err(Fault::invalid("an ack with `may_be_superseded` needs `may_be_late`"))
        }
        Action::Ack(ack) => ack
            .result
            .iter()
            .try_for_each(check_result)
            .map_err(|error| Fault::invalid(error.message)),
        Action::Nack(nack) => check_duration("delay_ms", nack.delay_ms),
        Action::Extend(extend @ Extend { standby: Some(_), .. })
            if *extend != (Extend { standby: extend.standby, ..Extend::default() }) =>
        {
            Err(Fault::invalid("an extension with `standby` cannot have other fields"))
        }
        Action::Extend(Extend { may_be_late: true, lease_ms, status, checkpoint, .. })
            if lease_ms.unwrap_or(0) == 0 || status.is_some() || checkpoint.is_some() =>
        {
            Err(Fault::invalid(
                "an extension with `may_be_late` needs a positive `lease_ms`, and cannot have a \
                 status or checkpoint",
            ))
        }
        Action::Extend(Extend { lease_ms: Some(0), status, checkpoint, .. })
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
        // An invalid step or output entry fails only its own task, not the whole request.
        Action::Record(_) | Action::Emit(_) => Ok(()),
        Action::Park(park) => {
            check_duration("timeout_ms", park.timeout_ms)?;
            if park.yes_or_no {
                answer::parse_default(&park.default_answer)?;
            }
            check_len("a default answer", &park.default_answer)
        }
    }
}

pub(super) async fn at_owner(
    deps: &QueueDeps,
    context: &CallContext,
    caller: Caller,
    Settle(mut settlements): Settle,
) -> Result<Vec<Settled>, Fault> {
    if group(&settlements)?.len() > 1 {
        return Err(Fault::retry("this client's permissions have changed; try again"));
    }
    let count = settlements.len();
    let view = deps.catalog.view();
    let issuer = settlements.first().and_then(|first| LeaseIssuer::of(&view, first.receipt));
    let Some(issuer) = issuer else { return Ok(vec![STALE; count]) };
    // The topic may have been unknown when the call was admitted.
    caller.check(&deps.access, Permission::Consume, &issuer.topic)?;
    let renewals = renewals(&settlements);
    let entries: Vec<_> = settlements.iter_mut().filter_map(take_entry).collect();
    let AdmittedEntries { dispositions, memory } = if entries.is_empty() {
        AdmittedEntries::default()
    } else {
        Box::pin(admit(deps, &caller, entries)).await
    };
    let mut admitted = dispositions.into_iter();
    let lease = |Settlement { receipt, action }| {
        Some((receipt, disposition(receipt, action, &caller).or_else(|| admitted.next())?))
    };
    let leases = settlements.into_iter().filter_map(lease).collect();
    let Some(outcomes) = deps.topics.settle_leases(issuer.clone(), leases).await? else {
        return Ok(vec![STALE; count]);
    };
    drop(memory);
    let is_held = |position: usize| {
        outcomes.get(position).is_some_and(|own| own.stale.is_empty() && own.refusal.is_none())
    };
    let renewed = renewals.into_iter().filter(|(position, _)| is_held(*position));
    let renewed: Vec<Offset> = renewed.map(|(_, offset)| offset).collect();
    if !renewed.is_empty() {
        report_renewals(deps, context, &caller, issuer, renewed).await;
    }
    let outcomes = outcomes.into_iter().map(|outcome| Settled {
        is_stale: !outcome.stale.is_empty(),
        lease_ms: outcome.held_ms.unwrap_or(0),
        refusal: outcome.refusal,
    });
    Ok(outcomes.collect())
}

fn take_entry(settlement: &mut Settlement) -> Option<Entry> {
    match &mut settlement.action {
        Action::Record(step) => Some(Entry::Step(std::mem::take(&mut **step))),
        Action::Emit(output) => Some(Entry::Output(std::mem::take(&mut **output))),
        _ => None,
    }
}

async fn admit(deps: &QueueDeps, caller: &Caller, entries: Vec<Entry>) -> AdmittedEntries {
    let auth = caller.clone().into_stream_authorization();
    let admission = EntryAdmission {
        catalog: &deps.catalog,
        topics: &deps.topics,
        access: &deps.access,
        schemas: &deps.schemas,
        auth: &auth.for_call(Operation::Settle.method().path()),
    };
    admission.admit(entries).await
}

/// Returns the position and the offset of each settlement that extends a pulled lease.
fn renewals(settlements: &[Settlement]) -> Vec<(usize, Offset)> {
    let is_renewal = |Settlement { receipt, action }: &Settlement| {
        receipt.consumer == ConsumerId::PULL
            && matches!(action, Action::Extend(extend) if extend.lease_ms != Some(0))
    };
    let renewals = settlements.iter().enumerate().filter(|(_, settlement)| is_renewal(settlement));
    renewals.map(|(position, settlement)| (position, settlement.receipt.offset)).collect()
}

async fn report_renewals(
    deps: &QueueDeps,
    context: &CallContext,
    caller: &Caller,
    issuer: LeaseIssuer,
    offsets: Vec<Offset>,
) {
    // Assume that the worker serves all partitions of the topic, which is true unless its pulls
    // name a single one.
    let base = issuer.topic.base();
    let serves_all = deps.catalog.view().partition_count(&base).is_some()
        && caller.check(&deps.access, Permission::Consume, &base).is_ok();
    let source = PullSource::Topic(if serves_all { base } else { issuer.topic.clone() });
    if let Some(worker) = presence::of(deps, context, caller, source, issuer.subscription, None)
        && let Ok(topic) = deps.topics.get(&issuer.topic).await
    {
        topic.report_renewals(worker, offsets).await;
    }
}

/// Converts a client's settlement action to the form that the topic's actor takes. Returns `None`
/// for a step or output entry, which `EntryAdmission` validates instead.
fn disposition(
    receipt: LeaseReceipt,
    action: Action,
    caller: &Caller,
) -> Option<ClientDisposition> {
    Some(match action {
        Action::Ack(Ack { may_be_superseded: true, .. }) => {
            delivery::Settlement::ack(AcceptedDelivery::Any).into()
        }
        Action::Ack(Ack { may_be_late: true, .. }) => {
            delivery::Settlement::ack(AcceptedDelivery::Latest).into()
        }
        Action::Ack(Ack { result: None, .. }) => ClientDisposition::ACK,
        Action::Ack(Ack { result: Some(result), .. }) => {
            ClientDisposition::complete(Box::new(result))
        }
        Action::Nack(nack) => {
            let texts = [Some(&nack.reason), nack.error.as_ref().map(|error| &error.message)];
            let reason = texts
                .into_iter()
                .flatten()
                .find(|text| !text.is_empty())
                .map(|text| truncate_reason(text).to_owned());
            let error = nack.error.map(shorten).map(Box::new);
            ClientDisposition::nack(nack.delay_ms, reason, error)
        }
        Action::Extend(Extend { standby: Some(is_standby), .. }) => {
            Extension::Standby { is_standby }.into()
        }
        Action::Extend(Extend { lease_ms: Some(0), .. }) => Extension::By(0).into(),
        Action::Extend(Extend { lease_ms: Some(by_ms), may_be_late: true, .. }) => {
            Extension::LatestBy(by_ms).into()
        }
        // A report would journal a lease, and so let a crash use an attempt of a message that an
        // attached consumer only keeps in its buffer.
        Action::Extend(Extend {
            lease_ms: Some(by_ms), status: None, checkpoint: None, ..
        }) if receipt.consumer != ConsumerId::PULL => Extension::By(by_ms).into(),
        Action::Extend(Extend { lease_ms, status, checkpoint, .. }) => {
            Extension::Heartbeat(Box::new(TaskHeartbeat {
                by_ms: lease_ms.unwrap_or(0),
                checkpoint: checkpoint.map(Into::into),
                status: status.as_deref().map(shared_reason),
            }))
            .into()
        }
        Action::Park(options) => park(options, &caller.principal()),
        Action::Record(_) | Action::Emit(_) => return None,
    })
}
