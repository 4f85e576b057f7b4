//! Reads HTTP request bodies, within limits on each body's size and transfer time, and on the
//! memory of all bodies together.

use axum::body::{Body, HttpBody as _};
use bytes::Bytes;
use danube_core::Fault;
use futures::StreamExt as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum size of one request body, in bytes.
const HTTP_BODY_LEN_MAX: usize = 16 << 20;
/// Maximum total size, in bytes, of the bodies of authenticated requests in progress.
const HTTP_BODIES_LEN_MAX: usize = 128 << 20;
/// Maximum number of values in a JSON body. A small value takes much more memory once it is parsed.
const JSON_VALUES_MAX: usize = 200_000;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The memory budgets for request bodies. Callers without a valid token have a separate budget, so
/// that they cannot starve authenticated callers.
pub struct BodyMemory {
    authenticated: Arc<Semaphore>,
    anonymous: Arc<Semaphore>,
}

impl Default for BodyMemory {
    fn default() -> BodyMemory {
        BodyMemory {
            authenticated: Arc::new(Semaphore::new(HTTP_BODIES_LEN_MAX)),
            anonymous: Arc::new(Semaphore::new(HTTP_BODY_LEN_MAX)),
        }
    }
}

/// A fully read request body. Its size counts against the [`BodyMemory`] budget until it is
/// dropped.
pub(crate) struct RequestBody {
    pub(crate) bytes: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl BodyMemory {
    pub(crate) async fn read(
        &self,
        body: Body,
        is_authenticated: bool,
    ) -> Result<RequestBody, Fault> {
        let pool = if is_authenticated { &self.authenticated } else { &self.anonymous };
        tokio::time::timeout(BODY_TIMEOUT, collect(pool, body)).await.unwrap_or_else(|_| {
            Err(Fault::invalid(format!("the request body did not arrive within {BODY_TIMEOUT:?}")))
        })
    }
}

/// Reads a whole body. Memory is reserved as the data arrives, so that a large `Content-Length`
/// alone reserves none.
async fn collect(pool: &Arc<Semaphore>, body: Body) -> Result<RequestBody, Fault> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut chunks = body.into_data_stream();
    let mut received = 0;
    let mut collected = check_len(announced).and_then(|()| Ok((Vec::new(), reserve(pool, 0)?)));
    // Even a refused body is drained, up to twice the size limit: a client that is still sending
    // when the connection closes sees a reset instead of the error.
    while announced.max(received) <= 2 * HTTP_BODY_LEN_MAX
        && let Some(chunk) = chunks.next().await
    {
        let chunk = chunk
            .map_err(|error| Fault::invalid(format!("the request body is incomplete: {error}")))?;
        received += chunk.len();
        collected = check_len(received).and(collected).and_then(|(mut bytes, mut memory)| {
            memory.merge(reserve(pool, chunk.len())?);
            bytes.extend_from_slice(&chunk);
            Ok((bytes, memory))
        });
    }
    collected.map(|(bytes, memory)| RequestBody { bytes: bytes.into(), _memory: memory })
}

fn check_len(len: usize) -> Result<(), Fault> {
    if len > HTTP_BODY_LEN_MAX {
        return Err(Fault::invalid(format!(
            "the request body is larger than {} MiB",
            HTTP_BODY_LEN_MAX >> 20
        )));
    }
    Ok(())
}

fn reserve(pool: &Arc<Semaphore>, len: usize) -> Result<OwnedSemaphorePermit, Fault> {
    Arc::clone(pool).try_acquire_many_owned(len.try_into().unwrap_or(u32::MAX)).map_err(|_| {
        Fault::exhausted(
            "other requests fill this broker's memory for request bodies; try again later",
        )
    })
}

impl RequestBody {
    /// Parses the body as a JSON object, whatever its `Content-Type`.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Fault> {
        parse_json(&self.bytes)
    }
}

pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    // Windows tools save files with a byte order mark.
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    check_json(bytes)?;
    serde_json::from_slice(bytes)
        .or_else(|error| {
            let mut value: Value = serde_json::from_slice(bytes).unwrap_or_default();
            if convert_whole_floats(&mut value) > 0 {
                serde_json::from_value(value)
            } else {
                Err(error)
            }
        })
        .map_err(|error| Fault::invalid(format!("the request body is invalid: {error}")))
}

/// Converts numbers such as `1500.0` to integers, because JSON Schema counts them as integers.
/// Returns how many it converted.
fn convert_whole_floats(value: &mut Value) -> usize {
    const EXACT: std::ops::Range<f64> = 0.0..1e15;
    let float = value.as_f64().filter(|_| value.is_f64());
    if let Some(whole) = float.filter(|float| EXACT.contains(float) && float.fract() == 0.0) {
        *value = Value::from(whole as u64);
        return 1;
    }
    match value {
        Value::Array(items) => items.iter_mut().map(convert_whole_floats).sum(),
        Value::Object(members) => members.values_mut().map(convert_whole_floats).sum(),
        _ => 0,
    }
}

fn check_json(bytes: &[u8]) -> Result<(), Fault> {
    if bytes.is_empty() {
        return Err(Fault::invalid("the request has no body; send a JSON object, at least `{}`"));
    }
    if !bytes.trim_ascii_start().starts_with(b"{") {
        return Err(Fault::invalid("the request body must be a JSON object in UTF-8"));
    }
    if bytes.len() > JSON_VALUES_MAX && count_values(bytes) > JSON_VALUES_MAX {
        return Err(Fault::invalid(format!(
            "the request body has more than {JSON_VALUES_MAX} JSON values; split the request"
        )));
    }
    Ok(())
}

/// Counts the members of all arrays and objects in a JSON text, without parsing it. An empty array
/// or object counts as having one member.
fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::FaultKind;
    use proptest::prelude::*;

    /// Returns a body that does not announce its length.
    fn chunked(mebibytes: usize) -> Body {
        let chunks = futures::stream::repeat(Ok::<_, Fault>(Bytes::from(vec![0; 1 << 20])));
        Body::from_stream(chunks.take(mebibytes))
    }

    fn refusal(result: Result<RequestBody, Fault>) -> Option<FaultKind> {
        result.err().map(|fault| fault.kind)
    }

    #[tokio::test]
    async fn an_oversized_body_is_refused_and_holds_no_memory() {
        let memory = BodyMemory::default();
        for body in [chunked(17), chunked(usize::MAX), vec![0; HTTP_BODY_LEN_MAX + 1].into()] {
            assert_eq!(refusal(memory.read(body, true).await), Some(FaultKind::Invalid));
            assert_eq!(memory.authenticated.available_permits(), HTTP_BODIES_LEN_MAX);
        }
    }

    #[tokio::test]
    async fn anonymous_callers_exhaust_only_their_own_memory() {
        let memory = BodyMemory::default();
        let held = memory.read(chunked(16), false).await.expect("within the limit");
        assert_eq!(refusal(memory.read(chunked(1), false).await), Some(FaultKind::Exhausted));
        assert_eq!(refusal(memory.read(chunked(1), true).await), None);
        drop(held);
        assert_eq!(refusal(memory.read(chunked(1), false).await), None);
    }

    #[test]
    fn too_many_values_are_refused_before_parsing() {
        let values = "0,".repeat(JSON_VALUES_MAX);
        assert!(check_json(format!(r#"{{"a":[{values}0]}}"#).as_bytes()).is_err());
        assert!(check_json(format!(r#"{{"a":"{values}"}}"#).as_bytes()).is_ok());
    }

    proptest! {
        #[test]
        fn text_does_not_count_as_values(
            texts in prop::collection::vec(r#"[a,\[{"\\]{0,8}"#, 1..8)
        ) {
            prop_assert_eq!(count_values(&serde_json::to_vec(&texts)?), texts.len());
        }
    }
}
