//! `Queues/Pull` on a pattern or a partitioned topic, at the broker that receives it.
//!
//! It asks the owners which partitions are ready, and then pulls from those without waiting. It
//! therefore never leases more than it returns.
//!
//! The topics of an owner take turns: a search begins where the last one ended, and stops once it
//! can fill the pull. Only a pull that waits, and the first of a series, list all topics.

use super::find_ready::PULLED_TOPICS_MAX;
use super::pull::{self, PullOptions};
use super::selection::Selection;
use super::{QueueService, part_of, shares};
use crate::dispatch::admitted;
use danube_broker_access::guard::{Caller, is_authenticated};
use danube_catalog::Catalog;
use danube_catalog::access::Permission;
use danube_core::{Fault, FaultKind, NodeId, TopicName};
use danube_wire::proto::queue::queues_server::Queues;
use danube_wire::proto::queue::{FindReadyRequest, FindReadyResponse, PullRequest, PullResponse};
use danube_wire::status::{from_status, to_status};
use futures::FutureExt;
use futures::future::{join_all, select_all};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Response, Status};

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
    request: Request<PullRequest>,
) -> Result<Response<PullResponse>, Status> {
    let deps = &this.deps;
    let topic = &request.get_ref().topic;
    let _permit =
        deps.waiting.enter(request.get_ref().wait_ms).map_err(|fault| to_status(&fault))?;
    let mut is_many = topic.contains('*');
    if let Ok(name) = TopicName::parse(topic)
        && deps.catalog.view().topic(&name).is_none()
        && is_authenticated(&deps.access, request.metadata(), request.extensions())
    {
        deps.catalog.catch_up_if_missing(&name).await;
        is_many = deps.catalog.view().partitions(&name).iter().any(|partition| *partition != name);
    }
    if !is_many || request.get_ref().leave {
        return pull::call(this, request).await;
    }
    admitted!(this, "Queues", pull, request, |admitted| {
        let caller = Caller::of(&request, admitted.claims.clone());
        run(this, caller, request)
    })
    .await
}

async fn run(
    this: &QueueService,
    caller: Caller,
    request: Request<PullRequest>,
) -> Result<PullResponse, Fault> {
    let deps = &this.deps;
    let asked = request.get_ref();
    let options = PullOptions::parse(deps, asked)?;
    let selection = Selection::parse(&asked.topic)?;
    // Callers with different permissions would make each other skip topics.
    let principal = caller.token().map(|claims| claims.principal.to_string());
    let (series, is_known) =
        deps.pull_positions.series((&asked.topic, &asked.subscription, principal));
    let pull = ManyPull { this, caller, request, options, selection, series };
    if !is_known {
        for (owner, names) in pull.partitions(&deps.catalog.view())? {
            deps.pull_positions.set(series, owner, &names[deps.next_turn() as usize % names.len()]);
        }
    }
    pull.until_deadline().await
}

struct ManyPull<'a> {
    this: &'a QueueService,
    caller: Caller,
    request: Request<PullRequest>,
    options: PullOptions,
    selection: Selection,
    /// The key of this pull's positions.
    series: u64,
}

/// Consecutive topics of one owner.
#[derive(Default)]
struct Window {
    names: Vec<TopicName>,
    /// Whether a topic was left out because it is known to be empty.
    has_skipped: bool,
}

impl ManyPull<'_> {
    async fn until_deadline(&self) -> Result<PullResponse, Fault> {
        let deps = &self.this.deps;
        let deadline = self.options.deadline;
        let mut has_waited = false;
        loop {
            let mut response = self.pull_available().await?;
            if response.messages.is_empty() && Instant::now() < deadline {
                let auth = self.caller.clone().into_stream_authorization();
                let partitions = self.partitions(&deps.catalog.view())?;
                let ready = deps.wait(&auth, deadline, self.until_ready(&partitions)).await?;
                response = self.pull_from(ready).await?;
            }
            if !response.messages.is_empty() || Instant::now() >= deadline {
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
        let text = &self.request.get_ref().topic;
        let mut by_owner = ByOwner::new();
        let all = self.selection.between(view, None, None).filter(|(name, _)| self.may_pull(name));
        for (count, (name, topic)) in all.enumerate() {
            if count == PULLED_TOPICS_MAX {
                return Err(Fault::precondition(format!(
                    "`{text}` matches more than {PULLED_TOPICS_MAX} topics; pull with narrower patterns"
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

    /// Returns all brokers, beginning with another each time, and whether each is dead. Those come
    /// last.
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
    async fn pull_available(&self) -> Result<PullResponse, Fault> {
        let mut outcome: Option<Result<PullResponse, Fault>> = None;
        for (owner, is_dead) in self.owners() {
            if is_dead && outcome.is_some() {
                break;
            }
            match self.pull_at(owner).await.transpose() {
                Some(Ok(response)) if !response.messages.is_empty() => return Ok(response),
                Some(pulled) => outcome = outcome.filter(Result::is_ok).or(Some(pulled)),
                None => {}
            }
        }
        outcome.transpose().map(Option::unwrap_or_default)
    }

    /// Goes around the topics of `owner` until some give messages. Returns `None` if it has no
    /// topics.
    async fn pull_at(&self, owner: NodeId) -> Result<Option<PullResponse>, Fault> {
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
                if !response.messages.is_empty() {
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
        if has_succeeded {
            Ok(Some(PullResponse::default()))
        } else {
            failure.map_or(Ok(None), Err)
        }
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
            if is_local && deps.topics.is_drained(name, topic, &self.options.subscription) {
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

    /// Waits until partitions are ready and returns them, or returns none once `partitions` is
    /// outdated.
    async fn until_ready(&self, partitions: &ByOwner) -> Result<FindReadyResponse, Fault> {
        let catalog = &self.this.deps.catalog;
        let outdated = async {
            // The revisions leave out the creation of a topic.
            let mut revisions = catalog.watch();
            let mut created = catalog.meta().watch_topics();
            while self.partitions(&catalog.view()).is_ok_and(|now| now == *partitions) {
                tokio::select! {
                    Ok(()) = revisions.changed() => {}
                    Ok(()) = created.changed() => {}
                    else => break,
                }
                sleep(RETRY_DELAY).await;
            }
            FindReadyResponse::default()
        };
        let mut waits = vec![outdated.boxed()];
        for names in partitions.values() {
            // After an error, the next round reports it or asks again.
            let wait = async move {
                let found = self.find_ready(names, self.request.get_ref().wait_ms).await;
                if found.is_err() {
                    sleep(OWNER_TIMEOUT).await;
                }
                found.unwrap_or_default()
            };
            waits.push(wait.boxed());
        }
        Ok(select_all(waits).await.0)
    }

    async fn find_ready(
        &self,
        names: &[TopicName],
        wait_ms: u64,
    ) -> Result<FindReadyResponse, Fault> {
        let PullRequest { subscription, must_exist, .. } = self.request.get_ref();
        let find = FindReadyRequest {
            topics: names.iter().map(|name| name.as_str().to_owned()).collect(),
            subscription: subscription.clone(),
            wait_ms,
            must_exist: *must_exist,
            is_pattern: self.selection.is_pattern(),
            max: self.options.demand.messages,
        };
        let found = self.this.find_ready(part_of(&self.request, find)).await;
        found.map(Response::into_inner).map_err(|status| from_status(&status))
    }

    /// Divides the pull among the `ready` partitions. An error counts only if nothing was leased.
    async fn pull_from(&self, ready: FindReadyResponse) -> Result<PullResponse, Fault> {
        let demand = self.options.demand;
        let pulls: Vec<_> = shares::divide(demand.messages, &ready.counts)
            .into_iter()
            .zip(ready.topics)
            .filter(|(max, _)| *max > 0)
            .map(|(max, topic)| {
                let bytes_max = demand.bytes.saturating_mul(max).div_ceil(demand.messages);
                let part = PullRequest {
                    topic,
                    max,
                    bytes_max,
                    wait_ms: 0,
                    must_exist: true,
                    ..self.request.get_ref().clone()
                };
                timeout(OWNER_TIMEOUT, pull::call(self.this, part_of(&self.request, part)))
            })
            .collect();
        let mut all = PullResponse::default();
        let mut failure = None;
        for pulled in join_all(pulls).await {
            let pulled = pulled.unwrap_or_else(|_| {
                Err(Status::unavailable(
                    "a partition could not lease its messages in time; try again",
                ))
            });
            match pulled.map(Response::into_inner).map_err(|status| from_status(&status)) {
                Ok(part) => {
                    all.messages.extend(part.messages);
                    all.warning = all.warning.or(part.warning);
                }
                Err(fault) if fault.kind == FaultKind::NotFound => {}
                Err(fault) => failure = Some(fault),
            }
        }
        failure.filter(|_| all.messages.is_empty()).map_or(Ok(all), Err)
    }
}
