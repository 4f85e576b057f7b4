//! `topics explain`: shows every effective setting, its origin and the resulting guarantees.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view::Table;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{self, ExplainTopicRequest};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// Show every effective setting of a topic and its subscriptions, and where each is set
#[derive(Debug, clap::Args)]
pub struct Explain {
    #[command(flatten)]
    topic: TopicArg,
}

/// The effective settings and durability guarantees of a topic.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Explanation {
    topic: String,
    /// Number of partitions, which all have these settings; 0 if the topic is not partitioned.
    partitions: u32,
    /// The failures that an acknowledged publish survives.
    publish: String,
    /// The failures that a consumer's ack survives once the broker has confirmed it.
    ack: String,
    /// What happens to published messages while the topic has no subscription; absent if it has
    /// one.
    unheard: Option<String>,
    settings: Vec<Setting>,
    subscriptions: BTreeMap<String, SubscriptionExplanation>,
}

/// The effective settings of a subscription.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct SubscriptionExplanation {
    /// True if the subscription does not exist yet and its policy was set in advance.
    is_awaited: bool,
    /// What happens to a message whose delivery fails.
    failures: Option<String>,
    settings: Vec<Setting>,
}

/// The effective value of one setting, and where it is set.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Setting {
    pub(crate) name: String,
    pub(crate) value: String,
    /// The unit of a numeric value; empty for other values.
    pub(crate) unit: String,
    /// Where the value is set: `broker default`, `namespace policy`, `intent`, `template` or
    /// `override`.
    pub(crate) origin: String,
}

impl From<control::ExplainedSetting> for Setting {
    fn from(wire: control::ExplainedSetting) -> Setting {
        Setting { name: wire.name, value: wire.value, unit: wire.unit, origin: wire.origin }
    }
}

impl Operation for Explain {
    type Output = Explanation;
    const SPEC: Spec = Spec {
        path: ("topics", "explain"),
        access: access::of("/danube.control.v1.Control/ExplainTopic"),
        effect: Effect::Read,
        example: "/default/agent-jobs",
    };

    async fn run(self, admin: &AdminClient) -> Result<Explanation, OpError> {
        let topic = self.topic.name()?;
        let mut control = admin.control().await?;
        let request = ExplainTopicRequest { name: topic.to_string() };
        let response = call(control.explain_topic(request)).await.map_err(|status| {
            channel::error(&format!("topic `{topic}` cannot be explained"), &status)
        })?;
        let mut settings = Vec::new();
        let mut subscriptions: BTreeMap<String, SubscriptionExplanation> = BTreeMap::new();
        for mut setting in response.settings {
            match setting.subscription.take() {
                None => settings.push(setting.into()),
                Some(name) => subscriptions.entry(name).or_default().settings.push(setting.into()),
            }
        }
        for (name, failures) in response.failures {
            subscriptions.entry(name).or_default().failures = Some(failures);
        }
        for name in response.awaited {
            subscriptions.entry(name).or_default().is_awaited = true;
        }
        Ok(Explanation {
            topic: topic.to_string(),
            partitions: response.partitions,
            publish: response.publish,
            ack: response.ack,
            unheard: response.unheard,
            settings,
            subscriptions,
        })
    }
}

/// Renders settings as a table of name, value and origin.
pub(crate) fn settings_table(settings: &[Setting]) -> String {
    let mut table = Table::new(&["SETTING", "VALUE", "FROM"]);
    for Setting { name, value, unit, origin } in settings {
        let is_number = value.bytes().all(|byte| byte.is_ascii_digit());
        // The names of duration settings already end in `_ms`.
        let shown = if is_number && !unit.is_empty() && unit != "ms" {
            format!("{value} {unit}")
        } else {
            value.clone()
        };
        table.row([name.clone(), shown, origin.clone()]);
    }
    table.render()
}

impl Output for Explanation {
    fn text(&self) -> String {
        let partition_suffix = match self.partitions {
            0 => String::new(),
            count => format!(" ({count} partitions)"),
        };
        let mut text = format!(
            "Topic: {}{partition_suffix}\n\n{}",
            self.topic,
            settings_table(&self.settings)
        );
        for (name, explained) in &self.subscriptions {
            let suffix = if explained.is_awaited { ", which does not exist yet" } else { "" };
            text += &format!(
                "\n\nSubscription: {name}{suffix}\n\n{}",
                settings_table(&explained.settings)
            );
            if let Some(failures) = &explained.failures {
                text += &format!("\n\nFailures: {failures}");
            }
        }
        text += &format!("\n\nPublish: {}\nAck: {}", self.publish, self.ack);
        if let Some(unheard) = &self.unheard {
            text += &format!("\nSubscribers: {unheard}");
        }
        text
    }
}
