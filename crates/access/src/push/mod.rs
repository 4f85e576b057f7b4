//! Decides where webhooks may send messages. This module does no I/O.

mod endpoint;
mod hosts;

use crate::options::SecurityOptions;
use danube_catalog::access::Permission;
use danube_catalog::{Catalog, Webhook};
use danube_core::name::PrincipalName;
use danube_core::{Fault, TopicName};
pub use endpoint::{PushEndpoint, parse_secret};
pub use hosts::PushHost;
use url::Url;

/// This broker's rules for webhooks.
pub struct PushPolicy {
    hosts: Vec<PushHost>,
    /// `None` if the broker requires no tokens.
    super_admins: Option<Vec<PrincipalName>>,
}

impl PushPolicy {
    /// Builds the policy from `http.push_hosts`. An entry that is no [`PushHost`] allows nothing.
    pub fn new(hosts: &[String], security: &SecurityOptions) -> PushPolicy {
        PushPolicy {
            hosts: hosts.iter().filter_map(|host| PushHost::parse(host).ok()).collect(),
            super_admins: security.tokens.as_ref().map(|_| security.super_admins.to_vec()),
        }
    }

    /// Parses the URL of a webhook. Requests must use the result, so that the host that was checked
    /// is the one that is called.
    ///
    /// # Errors
    /// `Invalid`, or `Precondition` if the host is not on the allow-list.
    pub fn allowed_url(&self, text: &str) -> Result<Url, Fault> {
        let url = endpoint::parse_url(text)?;
        if self.hosts.iter().any(|host| host.allows(&url)) {
            return Ok(url);
        }
        Err(Fault::precondition(format!(
            "host `{}:{}` is not in `http.push_hosts`; add it to the configuration of every broker",
            url.host_str().unwrap_or_default(),
            url.port_or_known_default().unwrap_or_default()
        )))
    }

    /// Returns where the messages of `topic` are posted now.
    ///
    /// # Errors
    /// The reason why the webhook is suspended.
    pub fn endpoint(
        &self,
        view: &Catalog,
        topic: &TopicName,
        webhook: &Webhook,
    ) -> Result<PushEndpoint, Fault> {
        if let (Some(creator), Some(super_admins)) = (&webhook.creator, &self.super_admins)
            && let Some(why) =
                view.lost_permission(creator, Permission::Consume, topic, super_admins)
        {
            return Err(Fault::precondition(format!(
                "{why}; set it again with `danube ctl topics set-webhook`"
            )));
        }
        let url = self.allowed_url(webhook.url.expose())?;
        Ok(PushEndpoint { url, key: parse_secret(webhook.secret.expose())? })
    }
}
