//! The webhook of a subscription: the URL to which brokers post its messages, and the signing
//! secret.

use crate::Catalog;
use crate::security::Creator;
use danube_core::secret::REDACTED;
use danube_core::{Secret, SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// The format level that adds webhooks.
pub const WEBHOOK_LEVEL: u32 = 19;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// The normalized URL. It has no user or password, but its query may hold a token.
    pub url: Secret,
    pub secret: Secret,
    /// The principal that last set the webhook, on a broker that requires tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub creator: Option<Creator>,
}

impl Webhook {
    /// Returns the URL with its query redacted.
    pub fn shown_url(&self) -> String {
        let url = self.url.expose();
        url.split_once('?').map_or(url.to_owned(), |(path, _)| format!("{path}?{REDACTED}"))
    }
}

impl Catalog {
    /// Returns the webhook of a subscription of a topic, or of the first partition that has one.
    pub fn webhook(&self, topic: &TopicName, subscription: &SubscriptionName) -> Option<&Webhook> {
        self.partitions(topic)
            .iter()
            .find_map(|name| self.topic(name)?.subscriptions.get(subscription)?.webhook.as_deref())
    }
}
