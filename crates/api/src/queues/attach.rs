//! Attaches a consumer on the broker that owns its topic. If the request covers several topics,
//! lists them instead, and subscribes to those that are new to a pattern.

use super::deps::QueueDeps;
use super::find_ready::PULLED_TOPICS_MAX;
use super::notices::Notices;
use super::selection::Selection;
use super::{Attach, Attached, PullSource};
use crate::pattern_record::PendingRecord;
use danube_broker_access::guard::{CallContext, Caller};
use danube_broker_access::workers::{Client, Protocol};
use danube_broker_telemetry::Clock;
use danube_catalog::access::Permission;
use danube_catalog::change::CreateSubscription;
use danube_catalog::{Catalog, FollowedPattern, Topic};
use danube_core::{Delivery, Fault, FaultKind, SubscriptionType, TopicId, TopicName};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// The number of subscriptions that a listing creates concurrently.
const CREATED_AT_ONCE: usize = 64;

/// Validates the options.
pub(super) fn check_options(request: &Attach) -> Result<(), Fault> {
    if !request.key_filters.is_empty() {
        if request.kind != Some(SubscriptionType::KeyShared) {
            return Err(Fault::invalid("`key_filters` needs the type `key_shared`"));
        }
        danube_broker_topics::key_filters(request.key_filters.clone())?;
    }
    if request.worker.is_some() && request.reports_starts {
        return Err(Fault::invalid("give `concurrency` or `reports_starts`, not both"));
    }
    if let Some(retry) = request.retry {
        crate::retry_policy::check(retry)?;
    }
    Ok(())
}

pub(super) async fn at_owner(
    deps: &QueueDeps,
    context: &CallContext,
    caller: Caller,
    request: Attach,
) -> Result<Attached, Fault> {
    let PullSource::Topic(name) = request.source.clone() else {
        return list(deps, &caller, &request).await;
    };
    deps.catalog.catch_up_if_missing(&name).await;
    let partitions = deps.catalog.view().partitions(&name);
    if partitions.iter().any(|partition| *partition != name) {
        return list(deps, &caller, &request).await;
    }
    if partitions.is_empty()
        && let Some(delivery) = request.create_as
        && caller.check(&deps.access, Permission::Produce, &name).is_ok()
    {
        deps.create_topic(&name, Some(delivery)).await?;
    }
    let client =
        Client::of(Protocol::Http, caller.holder(), &context.headers, context.peer.as_ref());
    deps.attached.attach(caller, client, name, request).await
}

async fn list(deps: &QueueDeps, caller: &Caller, request: &Attach) -> Result<Attached, Fault> {
    let source = &request.source;
    let mut selection = Selection::parse(&source.to_string())?;
    selection.split_by(&request.subscription);
    let view = deps.catalog.view();
    let is_wanted = |name: &TopicName| {
        !request.splits_pattern || view.topic(name).is_some_and(|topic| selection.leaves_out(topic))
    };
    selection.check_start(&view, &request.subscription, request.start)?;
    let may_consume =
        |name: &TopicName| caller.check(&deps.access, Permission::Consume, name).is_ok();
    let mut topics: Vec<TopicName> = selection
        .all(&view)
        .filter(|name| is_wanted(name) && may_consume(name))
        .take(PULLED_TOPICS_MAX + 1)
        .cloned()
        .collect();
    if topics.len() > PULLED_TOPICS_MAX {
        return Err(Fault::precondition(format!(
            "`{source}` matches more than {PULLED_TOPICS_MAX} topics; use a narrower pattern"
        )));
    }
    let notices = Notices::default();
    if let Some(pattern) = selection.pattern() {
        // Do not list these topics, because a client that attached by name would be subscribed.
        topics.retain(|name| {
            let mut allowed = view.check_pattern_may_join(name, &request.subscription);
            if request.worker.is_some_and(|worker| worker.is_default_subscription) {
                allowed = view.check_default_subscription(name).and(allowed);
            }
            allowed.inspect_err(|fault| notices.leave_out(name.as_str(), fault)).is_ok()
        });
        let followed = FollowedPattern {
            pattern: pattern.clone(),
            subscription: request.subscription.clone(),
            principal: caller.restricted_principal(&deps.access),
        };
        if !request.splits_pattern
            && let Some(record) = PendingRecord::of(&view, &followed, request.start)
        {
            record.commit(&deps.catalog).await;
        }
        let changes = new_subscriptions(deps, &view, &followed, &topics, request);
        let postponed = commit_all(deps, changes).await;
        // A client that attached to such a topic by name could skip its first messages.
        topics.retain(|name| !postponed.contains(name));
    }
    let mut lines = notices.take_left_out();
    lines.extend(notices.take_warning());
    let warning = (!lines.is_empty()).then(|| lines.join("\n"));
    Ok(Attached::Topics { topics, warning })
}

/// Returns the changes that subscribe to those of `topics` that are new to `followed`. The client
/// attaches to each topic by name, and its owner then cannot know of the pattern.
fn new_subscriptions(
    deps: &QueueDeps,
    view: &Catalog,
    followed: &FollowedPattern,
    topics: &[TopicName],
    request: &Attach,
) -> Vec<CreateSubscription> {
    let subscription = &request.subscription;
    let mut unsubscribed = Vec::new();
    for name in topics {
        if let Some(topic) = view.topic(name)
            && topic.delivery == Delivery::Reliable
            && !topic.subscriptions.contains_key(subscription)
            && view.check_subscription_count(name, subscription, deps.catalog.defaults()).is_ok()
        {
            unsubscribed.push((name, topic));
        }
    }
    if unsubscribed.is_empty() {
        return Vec::new();
    }
    let first_new =
        if request.is_refresh { TopicId(0) } else { followed.first_new_topic(view, Clock::wall()) };
    let new = unsubscribed.into_iter().filter(|(_, topic)| topic.id >= first_new);
    // The position of a refresh is not the application's.
    let start = |topic: &Topic| {
        if request.is_refresh {
            topic.start_as_new(subscription)
        } else {
            topic.start_on_new_match(subscription, request.start)
        }
    };
    new.map(|(name, topic)| CreateSubscription {
        topic: name.clone(),
        subscription: subscription.clone(),
        kind: request.kind.unwrap_or(SubscriptionType::Shared),
        starts: BTreeMap::from([(name.clone(), start(topic))]),
    })
    .collect()
}

/// Returns the topics whose change may succeed later. Attaching to a topic reports other failures.
async fn commit_all(deps: &QueueDeps, changes: Vec<CreateSubscription>) -> BTreeSet<TopicName> {
    let mut postponed = BTreeSet::new();
    for batch in changes.chunks(CREATED_AT_ONCE) {
        let mut commits = Vec::new();
        for change in batch {
            commits.push(deps.catalog.commit(change.clone()));
        }
        for (change, outcome) in batch.iter().zip(join_all(commits).await) {
            if let Err(fault) = outcome
                && matches!(fault.kind, FaultKind::Retry | FaultKind::Exhausted)
            {
                postponed.insert(change.topic.clone());
            }
        }
    }
    postponed
}
