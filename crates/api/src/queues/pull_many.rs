//! `Queues/Pull` on a pattern or a partitioned topic, at the broker that receives it.
//!
//! It asks the owners which partitions are ready, and then pulls from those without waiting. It
//! therefore never leases more than it returns.

use super::find_ready::PULLED_TOPICS_MAX;
use super::pull::{self, PullOptions};
use super::{QueueService, part_of};
use crate::dispatch::admitted;
use danube_broker_access::guard::{Caller, is_authenticated};
use danube_catalog::access::Permission;
use danube_catalog::{Catalog, is_history_topic};
use danube_core::{Delivery, Fault, FaultKind, NodeId, TopicName, TopicPattern};
use danube_wire::proto::queue::queues_server::Queues;
use danube_wire::proto::queue::{FindReadyRequest, PullRequest, PullResponse};
use danube_wire::status::{from_status, to_status};
use futures::FutureExt;
use futures::future::{join_all, select_all};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Request, Response, Status};

/// The pause after a round without messages, and between two searches of the catalog.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a pull waits for one broker before it tries the next.
const OWNER_TIMEOUT: Duration = Duration::from_secs(3);

type ByOwner = BTreeMap<NodeId, Vec<TopicName>>;

pub(super) async fn call(
    this: &QueueService,
    request: Request<PullRequest>,
) -> Result<Response<PullResponse>, Status> {
    let (deps, topic) = (&this.deps, &request.get_ref().topic);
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
    if !is_many {
        return pull::call(this, request).await;
    }
    admitted!(this, "Queues", pull, request, |admitted| {
        let caller = Caller::of(&request, admitted.claims.clone());
        ManyPull { this, caller, request }.run()
    })
    .await
}

struct ManyPull<'a> {
    this: &'a QueueService,
    caller: Caller,
    request: Request<PullRequest>,
}

impl ManyPull<'_> {
    async fn run(self) -> Result<PullResponse, Fault> {
        let deps = &self.this.deps;
        let options = PullOptions::parse(deps, self.request.get_ref())?;
        let auth = self.caller.clone().into_stream_authorization();
        loop {
            let partitions = self.partitions(&deps.catalog.view())?;
            let mut response = self.pull_available(&partitions, &options).await?;
            if response.messages.is_empty() && Instant::now() < options.deadline {
                let ready =
                    deps.wait(&auth, options.deadline, self.until_ready(&partitions)).await?;
                response = self.pull_from(ready, &options).await?;
            }
            if !response.messages.is_empty() || Instant::now() >= options.deadline {
                return Ok(response);
            }
            sleep_until(options.deadline.min(Instant::now() + RETRY_DELAY)).await;
        }
    }

    /// Returns the partitions that the caller may pull from. Those of dead brokers are left out,
    /// unless there are no others.
    fn partitions(&self, view: &Catalog) -> Result<ByOwner, Fault> {
        let (deps, text) = (&self.this.deps, &self.request.get_ref().topic);
        let mut by_owner = ByOwner::new();
        if let Some((prefix, _)) = text.split_once('*') {
            let pattern = TopicPattern::parse(text)?;
            let (prefix, namespace) = (prefix.trim_end_matches('/'), pattern.namespace());
            // A scan by prefix must start at a valid topic name.
            let candidates: Box<dyn Iterator<Item = _>> = match &namespace {
                _ if TopicName::parse(prefix).is_ok() => {
                    Box::new(view.topics_with_prefix(prefix.to_owned(), ""))
                }
                Some(namespace) => Box::new(view.topics_in(namespace)),
                None => Box::new(view.topics()),
            };
            let matching = candidates.filter(|(name, topic)| {
                topic.delivery == Delivery::Reliable
                    && pattern.matches(&name.base())
                    && !name.is_dead_letter()
                    && !is_history_topic(name)
                    && self.caller.check(&deps.access, Permission::Consume, name).is_ok()
            });
            for (count, (name, topic)) in matching.enumerate() {
                if count == PULLED_TOPICS_MAX {
                    return Err(Fault::precondition(format!(
                        "`{text}` matches more than {PULLED_TOPICS_MAX} topics; pull with narrower patterns"
                    )));
                }
                by_owner.entry(topic.owner).or_default().push(name.clone());
            }
        } else {
            for name in deps.catalog.partitions(&TopicName::parse(text)?)? {
                let Some(topic) = view.topic(&name) else { continue };
                by_owner.entry(topic.owner).or_default().push(name);
            }
        }
        if by_owner.keys().any(|owner| !view.is_declared_dead(*owner)) {
            by_owner.retain(|owner, _| !view.is_declared_dead(*owner));
        }
        Ok(by_owner)
    }

    /// Tries one owner after the other. Each pull begins elsewhere, so that no partition starves.
    async fn pull_available(
        &self,
        partitions: &ByOwner,
        options: &PullOptions,
    ) -> Result<PullResponse, Fault> {
        let (first, mut faults) =
            (self.this.deps.next_turn() as usize % partitions.len().max(1), Vec::new());
        let mut owners: Vec<_> = partitions.iter().collect();
        owners.rotate_left(first);
        for (owner, names) in owners {
            let pulled = match timeout(OWNER_TIMEOUT, self.find_ready(names, 0)).await {
                Ok(Ok(ready)) => self.pull_from(ready, options).await,
                Ok(Err(fault)) => Err(fault),
                Err(_) => Err(Fault::retry(format!(
                    "broker {owner} has not found its ready topics in time; try again"
                ))),
            };
            match pulled {
                Ok(response) if response.messages.is_empty() => {}
                Ok(response) => return Ok(response),
                Err(fault) => faults.push(fault),
            }
        }
        let have_all_failed = faults.len() == partitions.len();
        faults.pop().filter(|_| have_all_failed).map_or(Ok(PullResponse::default()), Err)
    }

    /// Waits until partitions are ready and returns them, or returns none once `partitions` is outdated.
    async fn until_ready(&self, partitions: &ByOwner) -> Result<Vec<String>, Fault> {
        let catalog = &self.this.deps.catalog;
        let outdated = async {
            // The revisions leave out the creation of a topic.
            let (mut revisions, mut created) = (catalog.watch(), catalog.meta().watch_topics());
            while self.partitions(&catalog.view()).is_ok_and(|now| now == *partitions) {
                tokio::select! {
                    Ok(()) = revisions.changed() => {}
                    Ok(()) = created.changed() => {}
                    else => break,
                }
                sleep(RETRY_DELAY).await;
            }
            Vec::new()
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

    async fn find_ready(&self, names: &[TopicName], wait_ms: u64) -> Result<Vec<String>, Fault> {
        let PullRequest { topic, subscription, must_exist, .. } = self.request.get_ref();
        let mut topics: Vec<_> = names.iter().map(ToString::to_string).collect();
        topics.rotate_left(self.this.deps.next_turn() as usize % names.len().max(1));
        let find = FindReadyRequest {
            topics,
            subscription: subscription.clone(),
            wait_ms,
            must_exist: *must_exist,
            is_pattern: topic.contains('*'),
        };
        let found = self.this.find_ready(part_of(&self.request, find)).await;
        found.map(|found| found.into_inner().topics).map_err(|status| from_status(&status))
    }

    /// Divides the pull among the `ready` partitions. An error counts only if nothing was leased.
    async fn pull_from(
        &self,
        ready: Vec<String>,
        options: &PullOptions,
    ) -> Result<PullResponse, Fault> {
        let count = options.demand.messages.min(ready.len() as u32);
        let pulls: Vec<_> = (0..count)
            .zip(ready)
            .map(|(index, topic)| {
                let (max, bytes_max) = (
                    (options.demand.messages + index) / count,
                    options.demand.bytes.div_ceil(count),
                );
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
        let (mut all, mut failure) = (PullResponse::default(), None);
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
