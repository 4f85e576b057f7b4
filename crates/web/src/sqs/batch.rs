//! Parses the entries of an SQS batch request, and builds its response. Each entry succeeds or
//! fails independently.

use super::address::{SQS_NAME_LEN_MAX, is_identifier};
use super::error::{ErrorCode, SqsError};
use super::params::Params;
use serde::Serialize;
use serde_json::Value;

/// Maximum number of messages that one SQS request sends, receives, deletes or changes the
/// visibility of.
pub(super) const SQS_BATCH_LEN_MAX: usize = 10;

/// The result of one entry of an SQS batch: a response that serializes as a JSON object, or an
/// error.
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

/// Validates the `Entries` list of an SQS batch request, and returns each entry's id and
/// parameters.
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
