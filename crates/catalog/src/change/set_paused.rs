//! Pauses or resumes the delivery of a topic or of one subscription.

use super::{Outcome, Stamp, TopicRef};
use crate::Catalog;
use danube_core::{Delivery, Fault, SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "paused",
    "resumed",
    "unknown topic: not_found",
    "unknown subscription: not_found",
    "one partition: invalid",
    "not reliable: precondition",
    "whole topic is paused: precondition",
];

/// Pauses or resumes delivery on all partitions of a topic. Repeating it changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetPaused {
    pub topic: TopicName,
    /// The subscription to pause or resume, or `None` for the whole topic.
    pub subscription: Option<SubscriptionName>,
    pub is_paused: bool,
}

impl SetPaused {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let topics = self.check(catalog)?;
        let mut pause = catalog.pause(&self.topic).cloned().unwrap_or_default();
        match &self.subscription {
            None => {
                pause.since = self.is_paused.then_some(pause.since.unwrap_or(stamp.at));
                pause.schedules &= self.is_paused;
            }
            Some(name) if self.is_paused => {
                pause.subscriptions.entry(name.clone()).or_insert(stamp.at);
            }
            Some(name) => {
                if pause.subscriptions.remove(name).is_none() && pause.since.is_some() {
                    return Err(Fault::precondition(format!(
                        "all of topic `{}` is paused, so `{name}` cannot be resumed alone; resume \
                         the topic",
                        self.topic
                    )));
                }
            }
        }
        catalog.set_pause(&self.topic, pause);
        Ok(Outcome::DispatchConfigSet { topics })
    }

    /// Checks the topic and the subscription, and returns the partitions.
    fn check(&self, catalog: &Catalog) -> Result<Vec<TopicRef>, Fault> {
        let base = &self.topic;
        if let Some((whole, _)) = base.partition() {
            return Err(Fault::invalid(format!(
                "a pause covers all partitions; name the topic `{whole}`"
            )));
        }
        let mut topics = Vec::new();
        for name in catalog.partitions(base) {
            let topic = catalog.topic(&name).expect("the catalog listed it");
            if self.is_paused && topic.delivery == Delivery::NonReliable {
                return Err(Fault::precondition(format!(
                    "topic `{base}` is NonReliable and keeps no messages, so a pause would lose \
                     them; stop its consumers or its producers instead"
                )));
            }
            topics.push(TopicRef { name, id: topic.id });
        }
        if topics.is_empty() {
            return Err(Fault::not_found(format!("topic `{base}` does not exist")));
        }
        match &self.subscription {
            Some(name) if !catalog.has_subscription(base, name) => {
                Err(Fault::not_found(format!("topic `{base}` has no subscription `{name}`")))
            }
            _ => Ok(topics),
        }
    }
}
