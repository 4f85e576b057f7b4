//! `Queues/FindReady`: finds the topics of this broker that have messages for a subscription.
//!
//! A topic that fails is skipped, so that it cannot hold up the others of a pattern.

use super::deps::{QueueDeps, deadline};
use danube_broker_access::guard::Caller;
use danube_broker_topics::IfMissing;
use danube_catalog::access::Permission;
use danube_core::{Fault, FaultKind, SubscriptionName, TopicName};
use danube_wire::proto::queue::{FindReadyRequest, FindReadyResponse};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of topics and partitions that one pull covers.
pub(super) const PULLED_TOPICS_MAX: usize = 10_000;
/// The number of topics that are checked concurrently. The search ends once as many are ready.
const BATCH_LEN: usize = 16;
/// How long the search waits for one topic to read its log, and before it retries a topic that failed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn call(
    deps: &QueueDeps,
    caller: Caller,
    request: FindReadyRequest,
) -> Result<FindReadyResponse, Fault> {
    let (subscription, deadline) =
        (&SubscriptionName::parse(&request.subscription)?, deadline(request.wait_ms)?);
    if request.topics.len() > PULLED_TOPICS_MAX {
        return Err(Fault::invalid(format!(
            "{} topics; at most {PULLED_TOPICS_MAX} are allowed",
            request.topics.len()
        )));
    }
    let _permit = deps.waiting.enter_many(request.wait_ms, request.topics.len())?;
    let search = Search { deps, caller: &caller, request: &request, subscription };
    if request.wait_ms == 0 {
        return Ok(FindReadyResponse { topics: search.ready_now().await? });
    }
    let auth = caller.clone().into_stream_authorization();
    Ok(FindReadyResponse { topics: deps.wait(&auth, deadline, search.first_ready()).await? })
}

struct Search<'a> {
    deps: &'a QueueDeps,
    caller: &'a Caller,
    request: &'a FindReadyRequest,
    subscription: &'a SubscriptionName,
}

impl Search<'_> {
    /// Fails only if all topics do.
    async fn ready_now(&self) -> Result<Vec<String>, Fault> {
        let (mut ready, mut outcome, begun) = (Vec::new(), None, Instant::now());
        for batch in self.request.topics.chunks(BATCH_LEN) {
            let checks: Vec<_> = batch.iter().map(|topic| self.is_ready(topic)).collect();
            for (topic, checked) in batch.iter().zip(join_all(checks).await) {
                ready.extend((checked == Ok(true)).then(|| topic.clone()));
                outcome = outcome.filter(Result::is_ok).or(Some(checked));
            }
            if ready.len() >= BATCH_LEN || (!ready.is_empty() && begun.elapsed() >= CHECK_TIMEOUT) {
                break;
            }
            tokio::task::consume_budget().await;
        }
        outcome.transpose().map(|_| ready)
    }

    async fn first_ready(&self) -> Result<Vec<String>, Fault> {
        let mut waits: FuturesUnordered<_> =
            self.request.topics.iter().map(|topic| self.until_ready(topic).boxed()).collect();
        while let Some(outcome) = waits.next().await {
            if outcome.is_ok() || waits.is_empty() {
                return outcome.map(|name| vec![name.to_string()]);
            }
        }
        Ok(Vec::new())
    }

    async fn is_ready(&self, topic: &str) -> Result<bool, Fault> {
        let name = self.prepare(topic).await?;
        timeout(CHECK_TIMEOUT, self.deps.topics.is_ready(&name, self.subscription))
            .await
            .unwrap_or(Ok(false))
    }

    async fn until_ready(&self, topic: &str) -> Result<TopicName, Fault> {
        loop {
            match self.watch(topic).await {
                Err(fault) if matches!(fault.kind, FaultKind::Retry | FaultKind::Precondition) => {
                    sleep(CHECK_TIMEOUT).await
                }
                result => return result,
            }
        }
    }

    async fn watch(&self, topic: &str) -> Result<TopicName, Fault> {
        let name = self.prepare(topic).boxed().await?;
        self.deps.topics.until_ready(&name, self.subscription, !self.request.is_pattern).await?;
        Ok(name)
    }

    async fn prepare(&self, topic: &str) -> Result<TopicName, Fault> {
        let name = TopicName::parse(topic)?;
        self.caller.check(&self.deps.access, Permission::Consume, &name)?;
        let if_missing = match (self.request.must_exist, self.request.is_pattern) {
            (true, _) => IfMissing::Fail,
            (false, true) => IfMissing::CreateAtEarliest,
            (false, false) => IfMissing::Create,
        };
        self.deps.catalog.catch_up_if_missing(&name).await;
        self.deps.topics.prepare_pull(&name, self.subscription, if_missing).await?;
        Ok(name)
    }
}
