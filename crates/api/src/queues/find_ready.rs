//! `Queues/FindReady`: finds the topics of this broker that have messages for a subscription.
//!
//! A topic that fails is skipped, so that it cannot hold up the others of a pattern. The
//! response names it, unless the failure is transient.

use super::deps::{QueueDeps, deadline};
use super::notices::Notices;
use super::pull::check_leases_max;
use super::shares::quantum;
use super::{SubscriptionOptions, pull_subscription, wire};
use danube_broker_access::guard::Caller;
use danube_broker_topics::IfMissing;
use danube_catalog::access::Permission;
use danube_core::{Fault, FaultKind, SubscriptionName, TopicId, TopicName};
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
/// How long the search waits for one topic to read its log, and before it retries a topic that
/// failed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn call(
    deps: &QueueDeps,
    caller: Caller,
    request: FindReadyRequest,
) -> Result<FindReadyResponse, Fault> {
    let subscription = &SubscriptionName::parse(&request.subscription)?;
    let deadline = deadline(request.wait_ms)?;
    check_leases_max(subscription, request.leases_max)?;
    if request.topics.len() > PULLED_TOPICS_MAX {
        return Err(Fault::invalid(format!(
            "{} topics; at most {PULLED_TOPICS_MAX} are allowed",
            request.topics.len()
        )));
    }
    let options = wire::options_of_search(&request)?;
    options.check()?;
    let notices = &Notices::default();
    let search =
        Search { deps, caller: &caller, request: &request, subscription, options, notices };
    let found = search.run(deadline).await?;
    Ok(FindReadyResponse {
        warning: notices.take_warning(),
        left_out: notices.take_left_out(),
        ..found
    })
}

struct Search<'a> {
    deps: &'a QueueDeps,
    caller: &'a Caller,
    request: &'a FindReadyRequest,
    subscription: &'a SubscriptionName,
    options: SubscriptionOptions,
    notices: &'a Notices,
}

impl Search<'_> {
    async fn run(&self, deadline: Instant) -> Result<FindReadyResponse, Fault> {
        if self.request.wait_ms == 0 {
            return self.ready_now().await;
        }
        let holder = self.caller.holder();
        let _permit = match self.deps.admit_waiting(&holder, self.request.topics.len()) {
            Ok(permit) => permit,
            Err(refusal) => {
                let ready = self.ready_now().await?;
                return if ready.topics.is_empty() { Err(refusal) } else { Ok(ready) };
            }
        };
        let auth = self.caller.clone().into_stream_authorization();
        self.deps.wait(&auth, deadline, self.first_ready()).await
    }

    /// Reports a topic that refuses the pull. A pattern outlasts such a refusal, even if the topic
    /// is its only one.
    fn leave_out(&self, topic: &str, fault: Fault) -> Result<u32, Fault> {
        if matches!(fault.kind, FaultKind::Precondition | FaultKind::Exhausted) {
            self.notices.leave_out(topic, &fault);
        }
        if self.request.is_pattern && fault.kind == FaultKind::Precondition {
            return Ok(0);
        }
        Err(fault)
    }

    /// Fails only if all topics do.
    async fn ready_now(&self) -> Result<FindReadyResponse, Fault> {
        let mut ready = FindReadyResponse::default();
        let mut outcome = None;
        let begun = Instant::now();
        let max = if self.request.max == 0 { u32::MAX } else { self.request.max };
        let (first, rest) = self.request.topics.split_at(self.first_batch_len(max));
        let mut missing = max;
        for batch in std::iter::once(first).chain(rest.chunks(BATCH_LEN)) {
            let checks: Vec<_> = batch.iter().map(|topic| self.ready_count(topic)).collect();
            for (topic, checked) in batch.iter().zip(join_all(checks).await) {
                let checked = checked.or_else(|fault| self.leave_out(topic, fault));
                if let Ok(count @ 1..) = checked {
                    ready.topics.push(topic.clone());
                    ready.counts.push(count);
                    missing = missing.saturating_sub(quantum(max, count));
                    if missing == 0 || ready.topics.len() == BATCH_LEN {
                        return Ok(ready);
                    }
                }
                outcome = outcome.filter(Result::is_ok).or(Some(checked));
            }
            if !ready.topics.is_empty() && begun.elapsed() >= CHECK_TIMEOUT {
                break;
            }
            tokio::task::consume_budget().await;
        }
        outcome.transpose().map(|_| ready)
    }

    /// Returns how many topics are likely to fill a pull of `max`, so that no others are woken.
    fn first_batch_len(&self, max: u32) -> usize {
        let mut missing = max;
        let needed = self.request.topics.iter().take(BATCH_LEN).take_while(|topic| {
            let count = TopicName::parse(topic).map_or(0, |name| self.unleased(&name));
            let is_needed = missing > 0;
            missing = missing.saturating_sub(quantum(max, count));
            is_needed
        });
        needed.count()
    }

    fn unleased(&self, name: &TopicName) -> u32 {
        let count = self.deps.topics.unleased(name, self.subscription).unwrap_or(0);
        u32::try_from(count).unwrap_or(u32::MAX)
    }

    async fn first_ready(&self) -> Result<FindReadyResponse, Fault> {
        let mut waits: FuturesUnordered<_> =
            self.request.topics.iter().map(|topic| self.until_ready(topic).boxed()).collect();
        while let Some(outcome) = waits.next().await {
            if outcome.is_ok() || waits.is_empty() {
                return outcome.map(|name| FindReadyResponse {
                    topics: vec![name.to_string()],
                    counts: vec![self.unleased(&name).max(1)],
                    ..FindReadyResponse::default()
                });
            }
        }
        Ok(FindReadyResponse::default())
    }

    /// Estimates the messages that a pull can get. Returns 0 only if the topic is not ready.
    async fn ready_count(&self, topic: &str) -> Result<u32, Fault> {
        let name = self.prepare(topic).await?;
        let topics = &self.deps.topics;
        let check = async {
            topics.check_not_held(&name, self.subscription).await?;
            topics.is_ready(&name, self.subscription, self.request.leases_max).await
        };
        let check = timeout(CHECK_TIMEOUT, check);
        let is_ready = check.await.unwrap_or(Ok(false))?;
        Ok(if is_ready { self.unleased(&name).max(1) } else { 0 })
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
        let FindReadyRequest { leases_max, is_pattern, .. } = *self.request;
        self.deps.topics.until_ready(&name, self.subscription, leases_max, !is_pattern).await?;
        Ok(name)
    }

    async fn prepare(&self, topic: &str) -> Result<TopicName, Fault> {
        let name = TopicName::parse(topic)?;
        self.caller.check(&self.deps.access, Permission::Consume, &name)?;
        self.deps.catalog.catch_up_if_missing(&name).await;
        if self.request.is_pattern && !self.request.must_exist {
            self.deps.catalog.view().check_pattern_may_join(&name, self.subscription)?;
        }
        let if_missing = self.if_missing(&name);
        let Search { deps, subscription, options, .. } = *self;
        pull_subscription::prepare(deps, &name, subscription, if_missing, options).await?;
        Ok(name)
    }

    fn if_missing(&self, name: &TopicName) -> IfMissing {
        if self.request.must_exist {
            return IfMissing::Fail;
        }
        if !self.request.is_pattern {
            return self.options.if_missing();
        }
        let first_new = self.request.first_new_topic.map(TopicId);
        let view = self.deps.catalog.view();
        view.topic(name).map_or(IfMissing::Fail, |topic| {
            self.options.if_missing_on_match(topic, self.subscription, first_new)
        })
    }
}
