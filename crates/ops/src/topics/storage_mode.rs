//! `topics storage-mode`: sets a topic's persistence level by the upstream Danube project's mode
//! names.

use crate::admin_client::AdminClient;
use crate::args::TopicArg;
use crate::channel::{self, call};
use crate::choices;
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::UpdateTopicStorageModeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Set whether a topic's messages are replicated or uploaded to remote storage;
/// `topics configure --persistence` offers more levels
#[derive(Debug, clap::Args)]
pub struct StorageMode {
    #[command(flatten)]
    topic: TopicArg,
    /// Storage mode: local keeps messages only on the broker's disk (persistence level wal);
    /// cloud_tiered also uploads them (tier in a cluster, otherwise wal_shipped)
    #[arg(long, value_name = "MODE", value_parser = choices::storage_mode())]
    mode: String,
    /// Proceed even if this weakens the topic's current persistence guarantee
    #[arg(long)]
    force: bool,
}

/// A topic's storage mode after the change.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StorageModeSet {
    topic: String,
    storage_mode: String,
}

impl Operation for StorageMode {
    type Output = StorageModeSet;
    const SPEC: Spec = Spec {
        path: ("topics", "storage-mode"),
        access: access::of("/danube_admin.TopicAdmin/UpdateTopicStorageMode"),
        effect: Effect::Write,
        example: "/default/agent-jobs --mode cloud_tiered",
    };

    async fn run(self, admin: &AdminClient) -> Result<StorageModeSet, OpError> {
        let topic = self.topic.name()?.to_string();
        let request = UpdateTopicStorageModeRequest {
            topic_name: topic.clone(),
            storage_mode: self.mode.clone(),
            force: self.force,
        };
        let mut topics = admin.topics().await?;
        call(topics.update_topic_storage_mode(admin.request(request))).await.map_err(|status| {
            channel::error(&format!("storage mode of topic `{topic}` cannot be set"), &status)
        })?;
        Ok(StorageModeSet { topic, storage_mode: self.mode })
    }
}

impl Output for StorageModeSet {
    fn text(&self) -> String {
        format!("topic {} has storage mode {}", self.topic, self.storage_mode)
    }
}
