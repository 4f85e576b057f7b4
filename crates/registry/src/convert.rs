//! Converts between JSON and a schema's encoding, for clients that have no schema library.

use crate::Schemas;
use danube_broker_access::guard::Caller;
use danube_core::{Fault, SchemaId, SchemaType};
use danube_schema::{PayloadLimits, Schema};
use danube_wire::limit::MESSAGE_LEN_MAX;
use std::time::Duration;

/// Maximum number of steps to convert one payload.
const STEPS_MAX: u64 = 2_000_000;
/// A call converts no further payload once its output has this many bytes.
const OUTPUT_LEN_MAX: usize = 8 << 20;
/// Nor after this time, so that other schema work gets its turn.
const TIME_SLICE: Duration = Duration::from_millis(100);

pub(crate) const LIMITS: PayloadLimits = PayloadLimits {
    work_max: STEPS_MAX,
    depth_max: 100,
    unpacked_len_max: 4 * MESSAGE_LEN_MAX as usize,
    faults_max: 1,
};

#[derive(Debug, Clone, Copy)]
pub enum Conversion {
    /// From JSON to the schema's encoding.
    Encode,
    /// From the schema's encoding to typed JSON, as `reader_version` reads it if that is given.
    Decode { reader_version: Option<u32> },
}

#[derive(Debug)]
pub struct Converted {
    pub bytes: Vec<u8>,
    /// Describes an encoded value that some readers cannot decode.
    pub warning: Option<String>,
}

/// Converts the first of `inputs`, and as many more as the limits allow. It checks no rights.
///
/// # Errors
/// `NotFound` if there is no such schema, and `Exhausted` if the queue of schema work is full.
pub async fn convert(
    schemas: &Schemas,
    caller: &Caller,
    id: u64,
    version: u32,
    conversion: Conversion,
    inputs: Vec<Vec<u8>>,
) -> Result<Vec<Result<Converted, Fault>>, Fault> {
    let view = schemas.catalog.view();
    let clock = schemas.clock;
    schemas
        .work(caller, move |compiled| {
            let (name, subject) = view.subject_by_id(SchemaId(id)).ok_or_else(|| {
                Fault::not_found(format!("schema id `{id}` not found in this registry"))
            })?;
            let schema = compiled.get(&view, name.as_str(), subject, version)?;
            let mut reader = None;
            let mut refusal =
                format!("the data does not match version {version} of schema `{name}`");
            if let Conversion::Decode { reader_version: Some(wanted) } = conversion {
                reader = Some(compiled.get(&view, name.as_str(), subject, wanted)?);
                refusal = format!(
                    "the data of version {version} cannot be read as version {wanted} of schema \
                     `{name}`"
                );
            }
            let mut outputs = Vec::new();
            let mut len = 0;
            let deadline = clock.elapsed() + TIME_SLICE;
            for input in inputs {
                let output = match conversion {
                    Conversion::Encode => encode(&schema, input),
                    Conversion::Decode { .. } => decode(&schema, reader.as_deref(), &input),
                };
                len += output.as_ref().map_or_else(String::len, |output| output.bytes.len());
                outputs.push(output.map_err(|why| Fault::invalid(format!("{refusal}: {why}"))));
                if len >= OUTPUT_LEN_MAX || clock.elapsed() >= deadline {
                    break;
                }
            }
            Ok(outputs)
        })
        .await
}

fn encode(schema: &Schema, json: Vec<u8>) -> Result<Converted, String> {
    let value: serde_json::Value =
        serde_json::from_slice(&json).map_err(|error| format!("it is not JSON: {error}"))?;
    let payload = schema.encode_typed(&value, &LIMITS).map_err(|fault| fault.to_string())?;
    let warning = schema.first_out_of_range(&payload, &LIMITS).map(|fault| fault.to_string());
    // The caller's text keeps its key order and its digits.
    let bytes = if schema.kind() == SchemaType::JsonSchema { json } else { payload };
    Ok(Converted { bytes, warning })
}

fn decode(schema: &Schema, reader: Option<&Schema>, payload: &[u8]) -> Result<Converted, String> {
    if payload.len() > MESSAGE_LEN_MAX as usize {
        return Err(format!("it has more than {MESSAGE_LEN_MAX} bytes"));
    }
    let value = match reader {
        Some(reader) => reader.decode_typed_from(schema, payload, &LIMITS),
        None => schema.decode_typed(payload, &LIMITS),
    };
    let bytes = value.map_err(|fault| fault.to_string())?.to_string().into_bytes();
    Ok(Converted { bytes, warning: None })
}
