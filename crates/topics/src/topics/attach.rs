//! Attaching a consumer to a subscription, which is made if it is new; for both wires.
//!
//! Law: the catalog learns of a new subscription, and of a consumer that comes back by its id alone, before the client
//! gets that, so that it is good after a restart. It never learns of a subscription for replies.

use super::Topics;
use crate::topic::{Subscribe, TopicHandle, ephemeral};
use danube_catalog::change::{AttachConsumer, Change};
use danube_core::{ConsumerId, Fault, Offset, SubscriptionType, TopicName};

/// Key filters of one consumer, and bytes of one filter.
const FILTERS_MAX: usize = 256;
const FILTER_LEN_MAX: usize = 1024;

/// Key filters, if they are within the bounds.
///
/// # Errors
/// `Invalid`, naming the bound.
pub fn key_filters(filters: Vec<String>) -> Result<Vec<String>, Fault> {
    if filters.len() > FILTERS_MAX {
        return Err(Fault::invalid(format!(
            "{} key filters; at most {FILTERS_MAX} are allowed",
            filters.len()
        )));
    }
    match filters.iter().find(|filter| filter.len() > FILTER_LEN_MAX) {
        Some(filter) => Err(Fault::invalid(format!(
            "a key filter has {} bytes; at most {FILTER_LEN_MAX} are allowed",
            filter.len()
        ))),
        None => Ok(filters),
    }
}

impl Topics {
    /// Attaches a consumer, to a topic that is made if a template says what it is. A new subscription
    /// starts at `start`, or where the topic has new ones start.
    ///
    /// # Errors
    /// `NotFound` without such a topic, `Precondition` while another consumer is in the way, and
    /// whatever the catalog refuses.
    pub async fn attach(
        &self,
        topic: &TopicName,
        wish: Subscribe,
        start: Option<Offset>,
    ) -> Result<(TopicHandle, ConsumerId), Fault> {
        let handle = self.get_or_make(topic).await?;
        if let Some(record) = ephemeral(handle.identity(), &wish) {
            let consumer = handle.attach(wish, record).await?;
            return Ok((handle, consumer));
        }
        let end = handle.admit(wish.clone()).await?;
        let view = self.deps.catalog.view();
        // A worker that shares with others, and says who it is when it comes back, need not outlive a restart: if it
        // joins 10,000 queues, the catalog does not change.
        let is_kept = wish.by_number || wish.kind != SubscriptionType::Shared;
        let Subscribe { subscription, kind, consumer, key_filters, .. } = &wish;
        let known = view.topic(topic).is_some_and(|topic| match is_kept {
            true => topic.knows_consumer(subscription, *kind, consumer, key_filters),
            false => topic.subscriptions.get(subscription).is_some_and(|known| known.kind == *kind),
        });
        if !known {
            let change = Change::AttachConsumer(AttachConsumer {
                topic: handle.identity().id,
                subscription: wish.subscription.clone(),
                kind: wish.kind,
                start: start.or_else(|| self.start(topic)).unwrap_or(end),
                consumer: wish.consumer.clone(),
                key_filters: wish.key_filters.clone(),
            });
            self.deps.catalog.commit(change).await?;
        }
        let view = self.deps.catalog.view();
        let record = view
            .topic(topic)
            .and_then(|topic| topic.subscriptions.get(&wish.subscription))
            .cloned()
            .ok_or_else(|| {
                Fault::retry(format!(
                    "subscription `{}` of `{topic}` was removed meanwhile; subscribe again",
                    wish.subscription
                ))
            })?;
        let consumer = handle.attach(wish, record).await?;
        self.not_closing(consumer);
        Ok((handle, consumer))
    }
}
