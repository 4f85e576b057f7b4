//! `topics pause` and `topics resume`: stop and continue delivery.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_core::position::Rfc3339;
use danube_core::text::shell_flag;
use danube_core::{SubscriptionName, WallMs};
use danube_wire::proto::control::{self, SetPausedRequest};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// Stop delivering the messages of a topic or of one subscription; publishes go on, and running
/// tasks finish
#[derive(Debug, clap::Args)]
pub struct Pause {
    #[command(flatten)]
    target: Target,
}

/// Deliver the messages of a paused topic or subscription again
#[derive(Debug, clap::Args)]
pub struct Resume {
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
struct Target {
    #[command(flatten)]
    topic: TopicArg,
    /// Only this subscription [default: the whole topic]
    #[arg(short, long, value_name = "NAME")]
    subscription: Option<String>,
}

/// What is paused on a topic.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct Pauses {
    /// When the whole topic was paused, in milliseconds since the Unix epoch; null if it is not.
    since: Option<u64>,
    /// The subscriptions that are paused by themselves, and since when.
    subscriptions: BTreeMap<String, u64>,
}

/// What is paused on a topic after the change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct PauseChanged {
    topic: String,
    pause: Pauses,
}

impl Operation for Pause {
    type Output = PauseChanged;
    const SPEC: Spec = Spec {
        path: ("topics", "pause"),
        access: access::of("/danube.control.v1.Control/SetPaused"),
        effect: Effect::Write,
        example: "/default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<PauseChanged, OpError> {
        self.target.set_paused(true, admin).await
    }
}

impl Operation for Resume {
    type Output = PauseChanged;
    const SPEC: Spec = Spec {
        path: ("topics", "resume"),
        access: access::of("/danube.control.v1.Control/SetPaused"),
        effect: Effect::Write,
        example: "/default/agent-jobs -s worker-pool",
    };

    async fn run(self, admin: &AdminClient) -> Result<PauseChanged, OpError> {
        self.target.set_paused(false, admin).await
    }
}

impl Target {
    async fn set_paused(
        self,
        is_paused: bool,
        admin: &AdminClient,
    ) -> Result<PauseChanged, OpError> {
        let topic = self.topic.name()?.to_string();
        let subscription = self.subscription.as_deref().map(SubscriptionName::parse).transpose()?;
        let subscription = subscription.map(|name| name.to_string());
        let request = SetPausedRequest { topic: topic.clone(), subscription, is_paused };
        let mut control = admin.control().await?;
        let response = call(control.set_paused(admin.request(request))).await;
        let response = response.map_err(|status| {
            let verb = if is_paused { "pause" } else { "resume" };
            channel::error(&format!("failed to {verb} `{topic}`"), &status)
        })?;
        Ok(PauseChanged { topic, pause: response.pause.map(Into::into).unwrap_or_default() })
    }
}

impl From<control::Pause> for Pauses {
    fn from(wire: control::Pause) -> Pauses {
        Pauses { since: wire.since, subscriptions: wire.subscriptions.into_iter().collect() }
    }
}

impl Pauses {
    /// Returns one line for each pause.
    pub(super) fn lines(&self) -> Vec<String> {
        let line = |what: &str, since| format!("Paused: {what}, since {}", Rfc3339(WallMs(since)));
        let mut lines = Vec::from_iter(self.since.map(|since| line("the whole topic", since)));
        for (name, since) in &self.subscriptions {
            lines.push(line(&format!("subscription {name}"), *since));
        }
        lines
    }
}

impl Output for PauseChanged {
    fn text(&self) -> String {
        let lines = self.pause.lines();
        if lines.is_empty() {
            return format!("topic {} delivers to all its subscriptions", self.topic);
        }
        format!("Topic: {}\n{}", self.topic, lines.join("\n"))
    }

    fn notes(&self) -> Vec<String> {
        let note = |name: &String| {
            let flag = shell_flag("subscription", name);
            format!("`{name}` stays paused until: danube ctl topics resume {} {flag}", self.topic)
        };
        self.pause.subscriptions.keys().map(note).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_that_stays_paused_is_named_with_its_command() {
        let pause = Pauses { since: None, subscriptions: [("workers".to_owned(), 1)].into() };
        let notes = PauseChanged { topic: "/default/jobs".to_owned(), pause }.notes();
        let command = "danube ctl topics resume /default/jobs --subscription workers";
        assert_eq!(notes, [format!("`workers` stays paused until: {command}")]);
    }
}
