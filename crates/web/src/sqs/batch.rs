//! The entries of a batch request, each of which succeeds or fails by itself.

use super::address::{SQS_NAME_LEN_MAX, is_identifier};
use super::error::{ErrorCode, SqsError};
use super::params::Params;
use serde::Serialize;
use serde_json::Value;

/// Maximum number of messages that one request sends, receives or settles.
pub(super) const SQS_BATCH_LEN_MAX: usize = 10;

/// The response to one entry, which is a JSON object, or its error.
pub(super) type Outcome<T> = Result<T, SqsError>;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct BatchResponse<T> {
    successful: Vec<SuccessfulEntry<T>>,
    failed: Vec<Value>,
}

#[derive(Serialize)]
struct SuccessfulEntry<T> {
    #[serde(rename = "Id")]
    id: String,
    #[serde(flatten)]
    fields: T,
}

/// Returns the ids and the parameters of the entries.
pub(super) fn entries(params: &mut Params) -> Result<(Vec<String>, Vec<Params>), SqsError> {
    let items = params.list("Entries")?;
    if items.is_empty() {
        return Err(ErrorCode::EmptyBatchRequest.because("the batch has no entries"));
    }
    if items.len() > SQS_BATCH_LEN_MAX {
        return Err(ErrorCode::TooManyEntriesInBatchRequest.because(format!(
            "the batch has {} entries; at most {SQS_BATCH_LEN_MAX} are allowed",
            items.len()
        )));
    }
    let mut ids = Vec::with_capacity(items.len());
    let mut entries = Vec::with_capacity(items.len());
    for item in items {
        let mut entry = Params::of("Entries", item)?;
        let id = entry.text("Id")?.unwrap_or_default();
        if !is_identifier(&id) {
            return Err(ErrorCode::InvalidBatchEntryId.because(format!(
                "`{id}` is not an entry's id; use 1 to {SQS_NAME_LEN_MAX} letters, digits, `-` and \
                 `_`"
            )));
        }
        if ids.contains(&id) {
            return Err(ErrorCode::BatchEntryIdsNotDistinct
                .because(format!("two entries have the id `{id}`")));
        }
        ids.push(id);
        entries.push(entry);
    }
    Ok((ids, entries))
}

pub(super) fn response<T>(ids: Vec<String>, outcomes: Vec<Outcome<T>>) -> BatchResponse<T> {
    let mut successful = Vec::with_capacity(ids.len());
    let mut failed = Vec::new();
    for (id, outcome) in ids.into_iter().zip(outcomes) {
        match outcome {
            Ok(fields) => successful.push(SuccessfulEntry { id, fields }),
            Err(error) => failed.push(error.into_batch_entry(&id)),
        }
    }
    BatchResponse { successful, failed }
}
