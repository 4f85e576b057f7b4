//! `topics restore`: restores one topic from a backup into a running broker or cluster.

use crate::admin_client::AdminClient;
use crate::args::{TopicArg, pairs};
use crate::channel::{self, call_within};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::secret::{SecretOption, SecretUrl};
use crate::view::{Table, time};
use danube_catalog::access::{self, Effect};
use danube_core::TopicName;
use danube_core::input::qualified_topic;
use danube_wire::proto::control::{self, RestoreTopicRequest};
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// How long the command waits. A large topic can take many hours.
const RESTORE_TIMEOUT: Duration = Duration::from_hours(7 * 24);

/// Restore a queue or reliable topic from a backup, with its settings, subscriptions, tasks,
/// results and dead letters; work that was finished after the backup runs again
#[derive(Debug, clap::Args)]
pub struct Restore {
    #[command(flatten)]
    topic: TopicArg,
    /// Location of the backups, such as s3://bucket/prefix or file:///mnt/backups
    #[arg(long, value_name = "URL")]
    from: SecretUrl,
    /// Object store option, such as region=eu-central-1, endpoint=... or secret_key=...; repeatable
    #[arg(long = "store-option", value_name = "NAME=VALUE")]
    store_options: Vec<SecretOption>,
    /// Use this backup, as `danube tier ls` numbers them [default: the newest]
    #[arg(long, value_name = "NUMBER")]
    backup: Option<u64>,
    /// Restore under this name, and leave any topic of the original name as it is
    #[arg(long = "as", value_name = "NAME")]
    target: Option<String>,
    /// Discard an existing topic and its own dead-letter topic even if they have stored messages
    #[arg(long)]
    replace: bool,
}

/// What was restored.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Restored {
    /// The number of the backup.
    backup: u64,
    /// The topics have everything that was acknowledged before this time, in Unix milliseconds.
    begun_at_ms: u64,
    /// The topic and its dead-letter topics.
    topics: Vec<RestoredTopic>,
    /// What follows from the restore, and what differs from the backup.
    notes: Vec<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RestoredTopic {
    topic: String,
    partitions: u32,
    messages: u64,
    /// The messages that the slowest subscription has not finished.
    unfinished: u64,
    subscriptions: Vec<String>,
    schedules: Vec<String>,
    /// The subscriptions that have a webhook.
    webhooks: Vec<String>,
    /// Whether it took the place of an existing topic.
    has_replaced: bool,
}

impl From<control::RestoredTopic> for RestoredTopic {
    fn from(topic: control::RestoredTopic) -> RestoredTopic {
        RestoredTopic {
            topic: topic.name,
            partitions: topic.partitions,
            messages: topic.messages,
            unfinished: topic.unfinished,
            subscriptions: topic.subscriptions,
            schedules: topic.schedules,
            webhooks: topic.webhooks,
            has_replaced: topic.has_replaced,
        }
    }
}

impl Restore {
    /// Returns the name under which to restore the topic. A name without a namespace gets that of
    /// the original topic.
    fn target(&self) -> Result<TopicName, OpError> {
        let topic = self.topic.name()?;
        let Some(target) = &self.target else { return Ok(topic) };
        Ok(TopicName::parse(&qualified_topic(target, topic.namespace().as_str()))?)
    }
}

impl Operation for Restore {
    type Output = Restored;
    const SPEC: Spec = Spec {
        path: ("topics", "restore"),
        access: access::of("/danube.control.v1.Control/RestoreTopic"),
        effect: Effect::Destructive,
        example: "/default/agent-jobs --from file:///mnt/backups",
    };

    fn warning(&self) -> Option<String> {
        let topic = self.target().ok()?;
        let repeats = "work that was finished after the backup will run again";
        if self.replace {
            Some(format!(
                "topic `{topic}` and its dead letters will be replaced with those of the backup; \
                 newer messages are deleted, and {repeats}"
            ))
        } else {
            Some(format!("topic `{topic}` will be restored, and {repeats}"))
        }
    }

    async fn run(self, admin: &AdminClient) -> Result<Restored, OpError> {
        let topic = self.topic.name()?;
        let request = admin.request(RestoreTopicRequest {
            topic: topic.to_string(),
            url: self.from.expose().to_owned(),
            options: pairs(&SecretOption::expose_all(&self.store_options)?)?,
            backup: self.backup,
            target: Some(self.target()?.to_string()),
            replace: self.replace,
        });
        let mut control = admin.control().await?;
        let response = call_within(RESTORE_TIMEOUT, control.restore_topic(request)).await;
        let response = response.map_err(|status| {
            channel::error(&format!("topic `{topic}` cannot be restored"), &status)
        })?;
        let mut notes = response.notes;
        notes.push(
            "work that was finished or cancelled after the backup runs again, and messages that \
             were published after it are not restored"
                .to_owned(),
        );
        Ok(Restored {
            backup: response.backup,
            begun_at_ms: response.begun_at_ms,
            topics: response.topics.into_iter().map(Into::into).collect(),
            notes,
        })
    }
}

impl Output for Restored {
    fn text(&self) -> String {
        let mut table = Table::new(&[
            "TOPIC",
            "PARTITIONS",
            "MESSAGES",
            "UNFINISHED",
            "SUBSCRIPTIONS",
            "SCHEDULES",
            "WEBHOOKS",
            "REPLACED",
        ]);
        for topic in &self.topics {
            table.row([
                topic.topic.clone(),
                topic.partitions.to_string(),
                topic.messages.to_string(),
                topic.unfinished.to_string(),
                topic.subscriptions.len().to_string(),
                topic.schedules.len().to_string(),
                topic.webhooks.len().to_string(),
                if topic.has_replaced { "yes" } else { "no" }.to_owned(),
            ]);
        }
        let taken = time(self.begun_at_ms);
        format!("restored from backup {} of {taken}:\n{}", self.backup, table.render())
    }

    fn notes(&self) -> Vec<String> {
        self.notes.clone()
    }
}
