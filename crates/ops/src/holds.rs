//! Explains, for `overview` and `tasks list`, why tasks are on hold after a change to their
//! workflow code.

use crate::admin_client::AdminClient;
use crate::channel::call;
use crate::view::one_line;
use danube_core::task::StateFilter;
use danube_core::text::shell_flag;
use danube_wire::proto::task::{ListTasksRequest, ListTasksResponse};
use schemars::JsonSchema;
use serde::Serialize;
use std::cmp::Reverse;

/// The tasks that are held for one reason.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct HoldReason {
    reason: String,
    pub(crate) count: u64,
}

impl HoldReason {
    /// Returns the reasons why the listed tasks are on hold after a code change, the most frequent
    /// first.
    pub(crate) fn all_of(found: &ListTasksResponse) -> Vec<HoldReason> {
        let reasons = found.hold_reasons.iter();
        let mut all = Vec::from_iter(
            reasons.map(|(reason, &count)| HoldReason { reason: reason.clone(), count }),
        );
        all.sort_by_cached_key(|held| (Reverse(held.count), held.reason.clone()));
        all
    }

    /// Fetches the reasons why a topic's tasks are on hold after a code change. Returns `None` if
    /// its tasks cannot be listed.
    pub(crate) async fn fetch(admin: &AdminClient, topic: &str) -> Option<Vec<HoldReason>> {
        let request = ListTasksRequest {
            topic: topic.to_owned(),
            state: StateFilter::Held.as_str().to_owned(),
            limit: 1,
            ..ListTasksRequest::default()
        };
        let found = call(admin.tasks().await.ok()?.list_tasks(request)).await.ok()?;
        Some(HoldReason::all_of(&found))
    }

    pub(crate) fn summary(&self) -> String {
        format!("{} held: {}", self.count, one_line(&self.reason))
    }

    pub(crate) fn accept_command(&self, queue: &str) -> String {
        let reason = one_line(&shell_flag("reason", &self.reason));
        format!("danube ctl tasks accept --topic {queue} {reason}")
    }
}
