//! Operations on topics and their subscriptions: one file per verb.

mod branch;
mod codec;
mod configure;
mod configure_schema;
mod create;
mod create_subscription;
mod delete;
mod describe;
mod discard;
mod explain;
mod failure_policy;
mod force_move;
mod get_dispatch_config;
mod get_failure_policy;
mod get_schema_config;
mod infer_schema;
mod list;
mod pause;
mod peek;
mod publish;
mod purge;
mod replay_dlq;
mod restore;
mod schema_change;
mod seek;
mod set_dispatch_config;
mod set_failure_policy;
mod set_validation_policy;
mod set_webhook;
mod storage_mode;
mod subscriptions;
mod unload;
mod unsubscribe;
mod why;

pub use branch::Branch;
pub use configure::Configure;
pub use configure_schema::ConfigureSchema;
pub use create::Create;
pub use create_subscription::CreateSubscription;
pub use delete::Delete;
pub use describe::Describe;
pub use discard::Discard;
pub use explain::Explain;
pub(crate) use explain::{Setting, settings_table};
pub use force_move::ForceMove;
pub use get_dispatch_config::GetDispatchConfig;
pub use get_failure_policy::GetFailurePolicy;
pub use get_schema_config::GetSchemaConfig;
pub use infer_schema::InferSchema;
pub use list::List;
pub use pause::{Pause, Resume};
pub use peek::Peek;
pub(crate) use publish::Destination;
pub use publish::Publish;
pub use purge::Purge;
pub use replay_dlq::ReplayDlq;
pub use restore::Restore;
pub use seek::Seek;
pub use set_dispatch_config::SetDispatchConfig;
pub use set_failure_policy::SetFailurePolicy;
pub use set_validation_policy::SetValidationPolicy;
pub use set_webhook::SetWebhook;
pub use storage_mode::StorageMode;
pub use subscriptions::Subscriptions;
pub use unload::Unload;
pub use unsubscribe::Unsubscribe;
pub use why::Why;

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_core::intent::Persistence;
use danube_core::{TopicName, WalSyncMode};
use danube_wire::proto::control::{DescribeTopicRequest, DescribeTopicResponse};

pub(crate) const SURVIVES_NOTHING: &str = "nothing: the topic is NonReliable";

/// Says which failures a message of `topic` survives, to follow the word "survives".
fn survives(topic: &DescribeTopicResponse) -> String {
    let level = Persistence::parse(&topic.persistence).unwrap_or(Persistence::Wal);
    match topic.delivery.as_str() {
        "Reliable" => WalSyncMode::parse(&topic.wal_sync_mode)
            .map_or_else(|_| String::new(), |mode| level.survives(mode)),
        _ => SURVIVES_NOTHING.to_owned(),
    }
}

/// Fetches a topic's full description from the broker.
pub(crate) async fn describe_topic(
    topic: &TopicName,
    admin: &AdminClient,
) -> Result<DescribeTopicResponse, OpError> {
    let mut control = admin.control().await?;
    let request = DescribeTopicRequest { name: topic.to_string() };
    call(control.describe_topic(request))
        .await
        .map_err(|status| channel::error(&format!("topic `{topic}` cannot be described"), &status))
}
