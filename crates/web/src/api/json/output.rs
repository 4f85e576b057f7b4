//! The JSON of the HTTP routes `:output` and `:token`. The field names are those of `task.proto`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The data of an event of a task's output. That of `gap` is empty.
#[derive(Serialize, JsonSchema)]
pub(crate) struct EventData {
    /// The part that `begin` starts anew, or that the chunks continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part: Option<String>,
    /// The JSON values of an unnamed event.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<serde_json::Value>>")]
    pub chunks: Option<Vec<Box<RawValue>>>,
    /// For `end`, the task's state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// For `end`, the type of the task's error, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_type: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TokenRequest {
    /// The token's lifetime; 15 minutes by default. It also ends with the caller's own token.
    #[schemars(range(max = 86_400_000))]
    pub ttl_ms: Option<u64>,
    /// Whether the token can also cancel the task. Needs `Consume`.
    pub may_cancel: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct TokenResponse {
    /// Empty if the broker does not authenticate its clients.
    pub token: String,
    /// When the token expires, in Unix milliseconds.
    pub expires: u64,
}
