//! Pulls from the topics of this broker, whether or not they are loaded.
//!
//! These calls have no timeout. A caller that drops one has taken nothing.

use super::Topics;
use crate::scan;
use crate::topic::{PullOrigin, PulledMessage};
use danube_catalog::Topic;
use danube_catalog::change::{Change, CreateSubscription, UpdateQueue};
use danube_core::delivery::PullDemand;
use danube_core::{
    Fault, Offset, Position, SubscriptionName, SubscriptionType, TopicId, TopicName,
};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::Poll;

/// What a pull does if its subscription does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfMissing {
    Fail,
    /// Create it at the topic's default start position.
    Create,
    /// Create it at the first stored message that the topic has not inherited as a branch.
    CreateAtEarliest,
    CreateAt(Position),
}

fn no_topic(name: &TopicName) -> Fault {
    Fault::not_found(format!("topic `{name}` does not exist"))
}

fn no_subscription(name: &TopicName, subscription: &SubscriptionName) -> Fault {
    Fault::not_found(format!("topic `{name}` has no subscription `{subscription}`"))
}

impl Topics {
    /// Checks that this broker stores the messages of `name`, and that it has the subscription.
    ///
    /// # Errors
    /// `NotFound`, the errors of [`log_of`](Self::log_of), or the catalog's.
    pub async fn prepare_pull(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
        if_missing: IfMissing,
    ) -> Result<(), Fault> {
        self.prepare_pull_as(name, subscription, if_missing, SubscriptionType::Shared).await
    }

    /// Like [`prepare_pull`](Self::prepare_pull), but gives a new subscription the type `kind`.
    pub async fn prepare_pull_as(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
        if_missing: IfMissing,
        kind: SubscriptionType,
    ) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let topic = view.topic(name).ok_or_else(|| no_topic(name))?;
        let log = self.log_of(name, topic)?;
        if topic.subscriptions.contains_key(subscription) {
            return Ok(());
        }
        // Another broker may have just created it.
        self.deps.catalog.catch_up().await;
        if self.backlog(name, subscription).is_ok() {
            return Ok(());
        }
        if if_missing != IfMissing::Fail {
            self.deps.catalog.view().check_not_retired(name, subscription)?;
        }
        let start = match if_missing {
            IfMissing::Fail => return Err(no_subscription(name, subscription)),
            IfMissing::Create => view
                .start_on_added_partition(name, subscription)
                .or_else(|| self.start(name))
                .unwrap_or(Offset(0)),
            IfMissing::CreateAtEarliest => log.bounds().start.max(topic.inherited_end()),
            IfMissing::CreateAt(position) => {
                let bounds = log.bounds();
                scan::locate(&log, position).await?.clamp(bounds.start, bounds.next)
            }
        };
        if topic.has_names {
            self.get(name).await?.check_second_runner(subscription).await?;
        }
        view.check_subscription_count(name, subscription, self.deps.catalog.defaults())?;
        let subscription = subscription.clone();
        let create: Change = if kind == SubscriptionType::Shared {
            UpdateQueue::Subscribe { topic: topic.id, subscription, start }.into()
        } else {
            let starts = BTreeMap::from([(name.clone(), start)]);
            CreateSubscription { topic: name.clone(), subscription, kind, starts }.into()
        };
        self.deps.catalog.commit(create).await.map(drop)
    }

    /// Fails if an exclusive consumer holds the subscription. Unlike a pull, it does not load the
    /// topic, and does not count as a consumer.
    pub async fn check_not_held(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<(), Fault> {
        let view = self.deps.catalog.view();
        let topic = view.topic(name).ok_or_else(|| no_topic(name))?;
        let kind = topic.subscriptions.get(subscription).map(|record| record.kind);
        if kind != Some(SubscriptionType::Exclusive) {
            return Ok(());
        }
        let Some(handle) = self.if_loaded(topic.id) else { return Ok(()) };
        let described = handle.describe().await?.subscriptions;
        let own = described.iter().filter(|described| described.name == *subscription);
        let mut consumers = own.flat_map(|described| &described.consumers);
        match consumers.find(|consumer| consumer.connected && !consumer.pulls) {
            Some(holder) => Err(Fault::precondition(format!(
                "cannot pull from `{subscription}` of `{name}`: it is exclusive, and the consumer \
                 `{}` holds it",
                holder.name
            ))),
            None => Ok(()),
        }
    }

    /// Leases messages, and returns them once their leases are journaled. If `waits` is set, waits
    /// for at least one message.
    ///
    /// # Errors
    /// `NotFound`, `Precondition` if an exclusive consumer holds the subscription, or `Retry`.
    pub async fn pull(
        &self,
        origin: &PullOrigin,
        name: &TopicName,
        subscription: &SubscriptionName,
        demand: PullDemand,
        waits: bool,
    ) -> Result<Vec<PulledMessage>, Fault> {
        loop {
            let handle = self.get(name).await?;
            let Ok(response) = handle
                .begin_pull(Some(origin.clone()), subscription.clone(), demand, waits)
                .await?
                .await
            else {
                continue;
            };
            let Some(batch) = response? else { return Ok(Vec::new()) };
            return handle.accept_pulled(batch).await;
        }
    }

    /// Returns whether a pull with this [`leases_max`](PullDemand::leases_max) is likely to get a
    /// message. Does not load a topic without a backlog.
    ///
    /// # Errors
    /// As [`pull`](Self::pull).
    pub async fn is_ready(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
        leases_max: u32,
    ) -> Result<bool, Fault> {
        Ok(self.backlog(name, subscription)? > 0
            && self.ask_if_ready(name, subscription, leases_max, false).await?)
    }

    /// Waits until [`is_ready`](Self::is_ready) holds. The topic can be unloaded meanwhile, and can
    /// expire unless the client has asked for it by name.
    ///
    /// # Errors
    /// As [`pull`](Self::pull).
    pub async fn until_ready(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
        leases_max: u32,
        is_named: bool,
    ) -> Result<(), Fault> {
        loop {
            let id = self.id_of(name)?;
            if self.backlog(name, subscription)? == 0 && self.if_loaded(id).is_none() {
                self.while_dormant(id, is_named).await;
            } else if self.ask_if_ready(name, subscription, leases_max, true).await? {
                return Ok(());
            }
        }
    }

    async fn ask_if_ready(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
        leases_max: u32,
        waits: bool,
    ) -> Result<bool, Fault> {
        let demand = PullDemand { leases_max, ..PullDemand::default() };
        let pending =
            self.get(name).await?.begin_pull(None, subscription.clone(), demand, waits).await?;
        Ok(pending.await.unwrap_or(Ok(None))?.is_some())
    }

    /// Waits until the topic may have been loaded, moved or deleted.
    async fn while_dormant(&self, id: TopicId, is_named: bool) {
        let mut registration = None;
        poll_fn(|cx| {
            if registration.is_some() {
                return Poll::Ready(());
            }
            let (_, is_needed) =
                registration.insert(self.register_dormant(id, cx.waker().clone(), is_named));
            if *is_needed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Returns the number of unfinished messages, without loading the topic.
    pub fn backlog(&self, name: &TopicName, subscription: &SubscriptionName) -> Result<u64, Fault> {
        let view = self.deps.catalog.view();
        let topic = view.topic(name).ok_or_else(|| no_topic(name))?;
        Ok(self.backlog_and_leases(name, topic, subscription)?.0)
    }

    /// Like [`backlog`](Self::backlog), without the messages that have a journaled lease.
    pub fn unleased(
        &self,
        name: &TopicName,
        subscription: &SubscriptionName,
    ) -> Result<u64, Fault> {
        let view = self.deps.catalog.view();
        let topic = view.topic(name).ok_or_else(|| no_topic(name))?;
        let (backlog, leases) = self.backlog_and_leases(name, topic, subscription)?;
        Ok(backlog.saturating_sub(leases))
    }

    /// Returns whether the subscription exists at this broker and has no backlog.
    pub fn is_drained(
        &self,
        name: &TopicName,
        topic: &Topic,
        subscription: &SubscriptionName,
    ) -> bool {
        matches!(self.backlog_and_leases(name, topic, subscription), Ok((0, _)))
    }

    fn backlog_and_leases(
        &self,
        name: &TopicName,
        topic: &Topic,
        subscription: &SubscriptionName,
    ) -> Result<(u64, u64), Fault> {
        let record = topic
            .subscriptions
            .get(subscription)
            .ok_or_else(|| no_subscription(name, subscription))?;
        let log = self.log_of(name, topic)?;
        let end = log.end();
        Ok(log.read_subscription(record.id, record.start, |progress| {
            (progress.backlog(end), progress.tasks().leases.len() as u64)
        }))
    }
}
