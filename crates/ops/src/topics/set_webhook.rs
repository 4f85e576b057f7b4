//! `topics set-webhook`: sets, changes or removes the webhook of an existing subscription.

use crate::admin_client::AdminClient;
use crate::args::SubscriptionArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::secret::SecretUrl;
use crate::text_file;
use danube_catalog::access::{self, Effect};
use danube_core::Secret;
use danube_wire::proto::control::SetWebhookRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::path::PathBuf;

/// Set or remove the webhook of a subscription, which keeps its backlog
#[derive(Debug, clap::Args)]
pub struct SetWebhook {
    #[command(flatten)]
    subscription: SubscriptionArg,
    #[command(flatten)]
    push: PushArgs,
    /// Stop posting, and forget the URL and the secret
    #[arg(long, conflicts_with_all = ["push_url", "push_secret_file", "push_secret"])]
    remove: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct PushArgs {
    /// Post each message to this URL, whose host must be in the brokers' http.push_hosts
    #[arg(long, value_name = "URL")]
    push_url: Option<SecretUrl>,
    /// File with the secret that signs the requests: 24 to 64 bytes in base64
    #[arg(long, value_name = "FILE")]
    push_secret_file: Option<PathBuf>,
    /// Secret that signs the requests: 24 to 64 bytes in base64
    // For MCP and console callers, which cannot pass local files.
    #[arg(long, value_name = "TEXT", hide = true, conflicts_with = "push_secret_file")]
    push_secret: Option<Secret>,
}

impl PushArgs {
    pub(super) fn is_empty(&self) -> bool {
        self.push_url.is_none() && self.push_secret_file.is_none() && self.push_secret.is_none()
    }

    /// Reads the secret, and returns the request that sets the given values.
    pub(super) fn request(
        &self,
        subscription: &SubscriptionArg,
    ) -> Result<SetWebhookRequest, OpError> {
        let (topic, subscription) = subscription.names()?;
        // The path is not quoted, because it may be the secret itself, given by mistake.
        let from_file =
            self.push_secret_file.as_deref().map(text_file::read).transpose().map_err(|error| {
                OpError::usage(format!("cannot read the file of --push-secret-file: {error}"))
            })?;
        Ok(SetWebhookRequest {
            topic: topic.to_string(),
            subscription: subscription.to_string(),
            url: self.push_url.as_ref().map(|url| url.expose().to_owned()),
            secret: from_file
                .or_else(|| self.push_secret.as_ref().map(|secret| secret.expose().to_owned())),
            ..SetWebhookRequest::default()
        })
    }
}

/// The webhook of a subscription after a change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WebhookSet {
    topic: String,
    subscription: String,
    /// The URL, with its query redacted. Absent if the webhook was removed.
    push_url: Option<String>,
}

impl Operation for SetWebhook {
    type Output = WebhookSet;
    const SPEC: Spec = Spec {
        path: ("topics", "set-webhook"),
        access: access::of("/danube.control.v1.Control/SetWebhook"),
        effect: Effect::Write,
        example: "/default/agent-jobs -s worker-pool --push-url https://hooks.example.com/jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<WebhookSet, OpError> {
        if self.push.is_empty() && !self.remove {
            return Err(OpError::usage(
                "nothing to change; give --push-url, --push-secret-file or --remove",
            ));
        }
        let request =
            SetWebhookRequest { remove: self.remove, ..self.push.request(&self.subscription)? };
        let topic = request.topic.clone();
        let subscription = request.subscription.clone();
        let mut control = admin.control().await?;
        let response =
            call(control.set_webhook(admin.request(request))).await.map_err(|status| {
                let context = format!("webhook of `{subscription}` on `{topic}` cannot be set");
                channel::error(&context, &status)
            })?;
        Ok(WebhookSet { topic, subscription, push_url: response.url })
    }
}

impl Output for WebhookSet {
    fn text(&self) -> String {
        let state = self
            .push_url
            .as_ref()
            .map_or("has no webhook".to_owned(), |url| format!("posts to {url}"));
        format!("subscription {} of topic {} {state}", self.subscription, self.topic)
    }
}
