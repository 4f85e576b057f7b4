//! The value that a task returns, with its content type.

use super::finite::Finite;
use crate::Error;
use crate::task_error::TaskError;
use bytes::Bytes;
use danube_core::task::{RESULT_TOO_LARGE, result_error_type};
use danube_wire::proto::stream as proto;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The return value of a task. A worker sets it with [`Task::set_result`](crate::Task::set_result),
/// and [`Client::result`](crate::Client::result) returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskResult {
    payload: Bytes,
    content_type: String,
    allow_large: bool,
}

impl TaskResult {
    pub(super) fn new(payload: impl Into<Bytes>, content_type: impl Into<String>) -> TaskResult {
        TaskResult {
            payload: payload.into(),
            content_type: content_type.into(),
            allow_large: false,
        }
    }

    /// Creates a result of the type `application/octet-stream`.
    pub fn bytes(payload: impl Into<Bytes>) -> TaskResult {
        TaskResult::new(payload, "application/octet-stream")
    }

    /// Creates a result of the type `text/plain; charset=utf-8`.
    pub fn text(text: impl Into<String>) -> TaskResult {
        let text: String = text.into();
        TaskResult::new(text, "text/plain; charset=utf-8")
    }

    /// Creates a result of the type `application/json`.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] if `value` cannot be written as JSON, as when it has a NaN or an
    /// infinity.
    pub fn json(value: &impl Serialize) -> Result<TaskResult, Error> {
        value.serialize(Finite).map_err(|error| json_error("written", &error))?;
        let payload = serde_json::to_vec(value).map_err(|error| json_error("written", &error))?;
        Ok(TaskResult::new(payload, "application/json"))
    }

    /// Raises the size limit of this result, step value or signal from 1 MiB to the maximum message
    /// size.
    #[must_use]
    pub fn allow_large(self) -> TaskResult {
        TaskResult { allow_large: true, ..self }
    }

    /// Parses the payload as JSON.
    ///
    /// # Errors
    /// Returns [`Error::Payload`] if it is not the JSON form of a `T`.
    pub fn parse_json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        serde_json::from_slice(&self.payload).map_err(|error| json_error("read", &error))
    }

    /// Returns the payload without copying it.
    pub fn payload(&self) -> Bytes {
        self.payload.clone()
    }

    /// Returns the media type of the payload.
    pub fn content_type(&self) -> &str {
        &self.content_type
    }

    pub(super) fn too_large(why: String) -> TaskResult {
        TaskResult::new(why, RESULT_TOO_LARGE)
    }

    /// Returns the error that this result stands for, if it is not the return value.
    pub(super) fn refusal(&self) -> Option<TaskError> {
        result_error_type(&self.content_type).map(|kind| {
            TaskError::new(kind, String::from_utf8_lossy(&self.payload).into_owned()).permanent()
        })
    }

    pub(super) fn from_proto(result: proto::TaskResult) -> TaskResult {
        TaskResult::new(result.payload, result.content_type)
    }

    pub(super) fn into_proto(self) -> proto::TaskResult {
        proto::TaskResult {
            payload: self.payload.into(),
            content_type: self.content_type,
            allow_large: self.allow_large,
        }
    }
}

fn json_error(doing: &'static str, error: &serde_json::Error) -> Error {
    Error::Payload { of: "a task's result".to_owned(), doing, why: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_json_lacks_is_refused() {
        let nested = |mean: f32| std::collections::BTreeMap::from([("mean", (1, [Some(mean)]))]);
        assert_eq!(TaskResult::json(&nested(0.5)).unwrap().payload(), r#"{"mean":[1,[0.5]]}"#);
        for mean in [f32::NAN, f32::INFINITY, f32::NEG_INFINITY] {
            assert!(matches!(TaskResult::json(&nested(mean)), Err(Error::Payload { .. })));
        }
    }

    #[test]
    fn what_a_python_worker_stores_in_place_of_a_result_is_an_error() {
        for (content_type, kind) in [
            ("text/plain; charset=utf-8; error=unencodable", "TypeError"),
            ("application/json; error=request-failed", "RequestFailed"),
        ] {
            let stored = TaskResult::new("why", content_type);
            assert_eq!(stored.refusal(), Some(TaskError::new(kind, "why").permanent()));
        }
        assert_eq!(TaskResult::text("error=too-large").refusal(), None);
    }
}
