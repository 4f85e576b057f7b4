//! Coordinates a pull from a topic pattern or a partitioned topic, on the broker that the client
//! called.
//!
//! It asks the owners which partitions are ready, and then pulls from those without waiting. It
//! therefore never leases more than it returns.
//!
//! Each broker's topics are served round-robin: the search for ready topics resumes where the last
//! one ended, and stops once it can fill the request. The full list of matching topics is built
//! only for a pull that has to wait, or that has no round-robin position yet.

use super::find_ready::PULLED_TOPICS_MAX;
use super::interrupt::{self, unless_interrupted};
use super::notices::Notices;
use super::pull::{self, PullLimits};
use super::selection::Selection;
use super::{
    Operation, Pull, PullCreates, PullSource, Pulled, QueueService, presence, shares, wire,
};
use crate::CallError;
use crate::pattern_record::PendingRecord;
use danube_broker_access::guard::{CallContext, Caller, is_authenticated};
use danube_broker_access::workers::PullInProgress;
use danube_broker_telemetry::Clock;
use danube_catalog::access::Permission;
use danube_catalog::{Catalog, FollowedPattern};
use danube_core::{Fault, FaultKind, NodeId, TopicId, TopicName};
use danube_wire::convert::to_stream_position;
use danube_wire::proto::queue::{FindReadyRequest, FindReadyResponse};
use futures::FutureExt;
use futures::future::{join_all, select_all};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The pause after repeated rounds without messages, and between two searches of the catalog.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a pull waits for one broker before it tries the next.
const OWNER_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of topics with which a search begins at this broker. It leaves out the empty ones.
const LOCAL_WINDOW_LEN: usize = 32;
/// The same for another broker, whose backlogs are unknown here.
const REMOTE_WINDOW_LEN: usize = 256;
/// The factor by which a window grows after one without a ready topic.
const WINDOW_GROWTH: usize = 8;

type ByOwner = BTreeMap<NodeId, Vec<TopicName>>;

pub(super) async fn call(
    this: &QueueService,
    context: &CallContext,
    request: Pull,
) -> Result<Pulled, CallError> {
    // A library's worker must learn of a deletion. SQS and webhooks expect `NotFound`.
    let followed = match &request.source {
        PullSource::Topic(name) if request.isolates_suspects => {
            Some((name.clone(), request.subscription.clone()))
        }
        _ => None,
    };
    let pulled = route(this, context, request).await;
    if let (Err(error), Some((name, subscription))) = (&pulled, followed)
        && error.fault.kind == FaultKind::NotFound
    {
        let catalog = &this.deps.catalog;
        catalog.catch_up().await;
        let view = catalog.view();
        if let Some(first) = view.partitions(&name).first() {
            view.check_not_retired(first, &subscription)?;
        }
    }
    pulled
}

async fn route(
    this: &QueueService,
    context: &CallContext,
    request: Pull,
) -> Result<Pulled, CallError> {
    if let Err(fault) = pull::check_options(&request) {
        let method = Operation::Pull.method();
        return Err(this.dispatcher.refuse(method, context, &request, &fault).await.into());
    }
    let is_many = match &request.source {
        PullSource::Pattern(_) => true,
        PullSource::Topic(name) => is_partitioned(this, context, name).await,
    };
    if !is_many {
        return pull::call(this, context, request).await;
    }
    if request.interrupt {
        return Box::pin(interrupt::everywhere(this, context, request)).await;
    }
    if request.leave {
        let caller = Caller::identify(&this.deps.access, context);
        let client = presence::of_pull(&this.deps, context, &caller, &request);
        let response = pull::call(this, context, request).await?;
        client.iter().for_each(|client| this.deps.access.workers().leave(client));
        return Ok(response);
    }
    let handler = |caller, request| run(this, context, caller, request);
    Ok(this.dispatcher.local(Operation::Pull.method(), context, request, handler).await?)
}

/// Returns whether `name` is a partitioned topic. Returns false to an unauthenticated caller, whose
/// pull is then refused as a whole.
async fn is_partitioned(this: &QueueService, context: &CallContext, name: &TopicName) -> bool {
    let deps = &this.deps;
    if deps.catalog.view().topic(name).is_some() || !is_authenticated(&deps.access, context) {
        return false;
    }
    deps.catalog.catch_up_if_missing(name).await;
    deps.catalog.view().partitions(name).iter().any(|partition| partition != name)
}

async fn run(
    this: &QueueService,
    context: &CallContext,
    caller: Caller,
    request: Pull,
) -> Result<Pulled, Fault> {
    let deps = &this.deps;
    let limits = PullLimits::of(&request)?;
    let mut selection = Selection::parse(&request.source.to_string())?;
    if request.options.splits_pattern {
        selection.split_by(&request.subscription);
    }
    selection.check_start(&deps.catalog.view(), &request.subscription, request.options.start)?;
    // Keep a separate round-robin position for each principal, and for peeks. Requests that shared
    // a position would make each other skip topics.
    let principal = caller.token().map(|claims| claims.principal.to_string());
    let (series, is_known) = deps.pull_positions.series((
        &request.source,
        &request.subscription,
        principal,
        request.peek,
    ));
    let client = presence::of_pull(deps, context, &caller, &request);
    let pull = ManyPull {
        this,
        context,
        caller,
        request,
        limits,
        selection,
        series,
        next_topic: deps.catalog.view().next_topic(),
        notices: Notices::default(),
    };
    pull.record_pattern().await;
    if !is_known {
        for (owner, names) in pull.partitions(&deps.catalog.view())? {
            deps.pull_positions.set(series, owner, &names[deps.next_turn() as usize % names.len()]);
        }
    }
    let in_progress = client.and_then(|client| deps.access.workers().begin_pull(client));
    let response = pull.until_deadline(in_progress.as_ref()).await?;
    if let Some(pull) = in_progress {
        pull.answered();
    }
    let left_out = pull.notices.take_left_out();
    if let Some(first) = left_out.first().filter(|_| response.leases.is_empty()) {
        let topics = pull.partitions(&deps.catalog.view())?;
        if topics.values().map(Vec::len).sum::<usize>() <= left_out.len() {
            return Err(Fault::precondition(first.clone()));
        }
    }
    let kind = match &pull.request.source {
        PullSource::Topic(name) => {
            let view = deps.catalog.view();
            view.subscription(name, &pull.request.subscription).map(|record| record.kind)
        }
        PullSource::Pattern(_) => None,
    };
    Ok(Pulled { warning: pull.notices.take_warning(), left_out, kind, ..response })
}

struct ManyPull<'a> {
    this: &'a QueueService,
    context: &'a CallContext,
    caller: Caller,
    request: Pull,
    limits: PullLimits,
    selection: Selection,
    /// The key of this pull's positions.
    series: u64,
    /// The ID of the first topic that is created after the pull began.
    next_topic: TopicId,
    notices: Notices,
}

/// Consecutive topics of one owner.
#[derive(Default)]
struct Window {
    names: Vec<TopicName>,
    /// Whether a topic was left out because it is known to be empty.
    has_skipped: bool,
}

impl ManyPull<'_> {
    async fn until_deadline(
        &self,
        in_progress: Option<&PullInProgress<'_>>,
    ) -> Result<Pulled, Fault> {
        let deps = &self.this.deps;
        let deadline = self.limits.deadline;
        let mut has_waited = false;
        loop {
            let mut response = self.pull_available().await?;
            if !response.has_found() && Instant::now() < deadline {
                let _permit = deps.admit_waiting(&self.caller.holder(), 1)?;
                let auth = self.caller.clone().into_stream_authorization();
                let view = deps.catalog.view();
                let partitions = self.partitions(&view)?;
                let ready = {
                    let wait =
                        pin!(deps.wait(&auth, deadline, self.until_ready(view, &partitions)));
                    unless_interrupted(in_progress, wait).await
                };
                let Some(ready) = ready else { return Ok(response) };
                response = self.pull_from(ready?).await?;
            }
            if response.has_found() || Instant::now() >= deadline {
                return Ok(response);
            }
            // A topic at its rate limit stays ready and gives nothing.
            if std::mem::replace(&mut has_waited, true) {
                sleep_until(deadline.min(Instant::now() + RETRY_DELAY)).await;
            }
        }
    }

    fn may_pull(&self, name: &TopicName) -> bool {
        !self.selection.is_pattern()
            || self.caller.check(&self.this.deps.access, Permission::Consume, name).is_ok()
    }

    /// Returns the partitions that the caller may pull from. Those of dead brokers are left out,
    /// unless there are no others.
    fn partitions(&self, view: &Catalog) -> Result<ByOwner, Fault> {
        let text = &self.request.source;
        let mut by_owner = ByOwner::new();
        let all = self.selection.between(view, None, None).filter(|(name, _)| self.may_pull(name));
        for (count, (name, topic)) in all.enumerate() {
            if count == PULLED_TOPICS_MAX {
                return Err(Fault::precondition(format!(
                    "`{text}` matches more than {PULLED_TOPICS_MAX} topics; pull with narrower \
                     patterns"
                )));
            }
            by_owner.entry(topic.owner).or_default().push(name.clone());
        }
        if by_owner.is_empty() && !self.selection.is_pattern() {
            return Err(Fault::not_found(format!("topic `{text}` was deleted")));
        }
        if by_owner.keys().any(|owner| !view.is_declared_dead(*owner)) {
            by_owner.retain(|owner, _| !view.is_declared_dead(*owner));
        }
        Ok(by_owner)
    }

    /// Returns all brokers in a rotating order, and whether each is dead. Dead brokers come last.
    fn owners(&self) -> Vec<(NodeId, bool)> {
        let deps = &self.this.deps;
        let view = deps.catalog.view();
        let local = deps.catalog.node();
        let others = view.brokers().map(|(id, _)| id).filter(|id| *id != local);
        let mut owners: Vec<_> =
            others.chain([local]).map(|id| (id, view.is_declared_dead(id))).collect();
        let first = deps.next_turn() as usize % owners.len();
        owners.rotate_left(first);
        owners.sort_by_key(|(_, is_dead)| *is_dead);
        owners
    }

    /// Tries one owner after the other. Fails only if all do.
    async fn pull_available(&self) -> Result<Pulled, Fault> {
        let mut outcome: Option<Result<Pulled, Fault>> = None;
        for (owner, is_dead) in self.owners() {
            if is_dead && outcome.is_some() {
                break;
            }
            match self.pull_at(owner).await.transpose() {
                Some(Ok(response)) if response.has_found() => return Ok(response),
                Some(pulled) => outcome = outcome.filter(Result::is_ok).or(Some(pulled)),
                None => {}
            }
        }
        outcome.transpose().map(Option::unwrap_or_default)
    }

    /// Pulls from the topics of `owner` in round-robin order until some return messages. Returns
    /// `None` if it has no topics.
    async fn pull_at(&self, owner: NodeId) -> Result<Option<Pulled>, Fault> {
        let deps = &self.this.deps;
        let mut has_succeeded = false;
        let mut failure = None;
        let mut len =
            if owner == deps.catalog.node() { LOCAL_WINDOW_LEN } else { REMOTE_WINDOW_LEN };
        let start = deps.pull_positions.get(self.series, owner);
        let mut position = start.clone();
        loop {
            let Window { names, has_skipped } =
                self.window(owner, position.as_ref(), start.as_ref(), len);
            has_succeeded |= has_skipped;
            let Some(first) = names.first() else { break };
            // A concurrent pull then begins with another topic.
            deps.pull_positions.set(self.series, owner, first);
            let found = timeout(OWNER_TIMEOUT, self.find_ready(&names, 0)).await.map_err(|_| {
                Fault::retry(format!(
                    "broker {owner} has not found its ready topics in time; try again"
                ))
            })?;
            has_succeeded |= found.is_ok();
            let ready = found.map_err(|fault| failure = Some(fault)).unwrap_or_default();
            if let Some(last) = ready.topics.last() {
                deps.pull_positions.set(
                    self.series,
                    owner,
                    position.insert(TopicName::parse(last)?),
                );
                let response = self.pull_from(ready).await?;
                if response.has_found() {
                    return Ok(Some(response));
                }
            } else if names.len() < len {
                break;
            } else {
                position = names.last().cloned();
                len = PULLED_TOPICS_MAX.min(len * WINDOW_GROWTH);
            }
            if position == start {
                break;
            }
        }
        if has_succeeded { Ok(Some(Pulled::default())) } else { failure.map_or(Ok(None), Err) }
    }

    /// Returns up to `len` topics of `owner` after `after`, and not beyond `last`.
    fn window(
        &self,
        owner: NodeId,
        after: Option<&TopicName>,
        last: Option<&TopicName>,
        len: usize,
    ) -> Window {
        let deps = &self.this.deps;
        let mut window = Window::default();
        let view = deps.catalog.view();
        let is_local = owner == deps.catalog.node();
        let selected = self.selection.between(&view, after, last);
        for (name, topic) in selected.filter(|(_, topic)| topic.owner == owner) {
            let Pull { subscription, options, .. } = &self.request;
            if is_local
                && deps.topics.is_drained(name, topic, subscription)
                && !options.needs_visit(&view, topic, subscription)
            {
                window.has_skipped = window.has_skipped || self.may_pull(name);
            } else if self.may_pull(name) {
                window.names.push(name.clone());
                if window.names.len() == len {
                    break;
                }
            }
        }
        window
    }

    /// Waits until some of `partitions` have messages, and returns those. Returns none if a catalog
    /// change since `view` makes `partitions` outdated. Fails if an owning broker has too many
    /// waiting calls.
    async fn until_ready(
        &self,
        mut view: Arc<Catalog>,
        partitions: &ByOwner,
    ) -> Result<FindReadyResponse, Fault> {
        let catalog = &self.this.deps.catalog;
        let outdated = async {
            // The revisions leave out the creation of a topic.
            let mut revisions = catalog.watch();
            let mut created = catalog.meta().watch_topics();
            loop {
                let before = std::mem::replace(&mut view, catalog.view());
                if self.selection.may_differ(&before, &view, |name| self.may_pull(name))
                    && !self.partitions(&view).is_ok_and(|now| now == *partitions)
                {
                    break;
                }
                drop(before);
                tokio::select! {
                    Ok(()) = revisions.changed() => {}
                    Ok(()) = created.changed() => {}
                    else => break,
                }
                sleep(RETRY_DELAY).await;
            }
            Ok(FindReadyResponse::default())
        };
        let mut waits = vec![outdated.boxed()];
        for names in partitions.values() {
            let wait = async move {
                match self.find_ready(names, self.request.wait_ms).await {
                    Err(fault) if fault.kind != FaultKind::Exhausted => {
                        // Ignore the error here. The pull's next iteration reports it or calls the
                        // owner again.
                        sleep(OWNER_TIMEOUT).await;
                        Ok(FindReadyResponse::default())
                    }
                    found => found,
                }
            };
            waits.push(wait.boxed());
        }
        select_all(waits).await.0
    }

    async fn find_ready(
        &self,
        names: &[TopicName],
        wait_ms: u64,
    ) -> Result<FindReadyResponse, Fault> {
        let options = self.request.options;
        let find = FindReadyRequest {
            topics: names.iter().map(|name| name.as_str().to_owned()).collect(),
            subscription: self.request.subscription.to_string(),
            wait_ms,
            must_exist: self.request.creates == PullCreates::Nothing,
            is_pattern: self.selection.is_pattern(),
            max: self.limits.demand.messages,
            leases_max: self.limits.demand.leases_max,
            r#type: options.kind.map(wire::encode_type),
            start: options.start.map(to_stream_position),
            runs_workflows: options.runs_workflows,
            is_default_subscription: options.is_default_subscription,
            first_new_topic: self.first_new_topic(names).map(|id| id.0),
        };
        let mut found = self.this.find_ready(self.context, find).await?;
        self.notices.warn(found.warning.take());
        self.notices.add_left_out(std::mem::take(&mut found.left_out));
        Ok(found)
    }

    /// Returns the pull's pattern, if it matters which topics are new to it.
    fn followed_pattern(&self) -> Option<FollowedPattern> {
        let pattern = self.selection.pattern()?;
        (self.request.creates != PullCreates::Nothing).then(|| FollowedPattern {
            pattern: pattern.clone(),
            subscription: self.request.subscription.clone(),
            principal: self.caller.restricted_principal(&self.this.deps.access),
        })
    }

    /// Records the pull's pattern, if the catalog lacks it.
    async fn record_pattern(&self) {
        let catalog = &self.this.deps.catalog;
        let Some(followed) = self.followed_pattern() else { return };
        let record = PendingRecord::of(&catalog.view(), &followed, self.request.options.start);
        if let Some(record) = record {
            record.commit(catalog).await;
        }
    }

    /// Returns the lowest ID of the topics that are new to the pattern, if that can decide where
    /// the subscription starts on one of `names`.
    fn first_new_topic(&self, names: &[TopicName]) -> Option<TopicId> {
        let followed = self.followed_pattern()?;
        let view = self.this.deps.catalog.view();
        let mut topics = names.iter().filter_map(|name| view.topic(name));
        if topics.all(|topic| topic.subscriptions.contains_key(&followed.subscription)) {
            return None;
        }
        Some(followed.first_new_topic(&view, Clock::wall()).min(self.next_topic))
    }

    /// Divides the pull among the `ready` partitions. An error counts only if nothing was leased.
    async fn pull_from(&self, ready: FindReadyResponse) -> Result<Pulled, Fault> {
        if self.request.peek {
            return Ok(Pulled { is_ready: !ready.topics.is_empty(), ..Pulled::default() });
        }
        let demand = self.limits.demand;
        let shares = shares::divide(demand.messages, &ready.counts);
        let mut pulls = Vec::new();
        for (max, topic) in shares.into_iter().zip(ready.topics).filter(|(max, _)| *max > 0) {
            let part = Pull {
                source: PullSource::Topic(TopicName::parse(&topic)?),
                max,
                bytes_max: Some(demand.bytes.saturating_mul(max).div_ceil(demand.messages)),
                wait_ms: 0,
                creates: PullCreates::Nothing,
                part_of: Some(self.request.source.clone()),
                ..self.request.clone()
            };
            let pull = timeout(OWNER_TIMEOUT, pull::call(self.this, self.context, part));
            pulls.push(pull.map(move |pulled| (topic, pulled)));
        }
        let mut all = Pulled::default();
        let mut failure = None;
        let late = |_| Fault::retry("a partition could not lease its messages in time; try again");
        for (topic, pulled) in join_all(pulls).await {
            match pulled.map_err(late).and_then(|pulled| pulled.map_err(Fault::from)) {
                Ok(part) => {
                    all.leases.extend(part.leases);
                    self.notices.warn(part.warning);
                }
                Err(fault) if fault.kind == FaultKind::NotFound => {}
                Err(fault)
                    if fault.kind == FaultKind::Precondition && self.selection.is_pattern() =>
                {
                    self.notices.leave_out(&topic, &fault);
                }
                Err(fault) => failure = Some(fault),
            }
        }
        failure.filter(|_| all.leases.is_empty()).map_or(Ok(all), Err)
    }
}
