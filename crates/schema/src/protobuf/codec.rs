//! Converts a schema's root message to and from JSON, using the standard Protobuf JSON mapping. An
//! unknown JSON field is an error.

use super::ProtobufSchema;
use crate::error::PayloadFault;
use crate::limits::PayloadLimits;
use prost_reflect::prost::Message as _;
use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::Value;

pub(super) fn encode(schema: &ProtobufSchema, value: &Value) -> Result<Vec<u8>, PayloadFault> {
    let message = DynamicMessage::deserialize(schema.descriptor.clone(), value)
        .map_err(|error| PayloadFault::new("", error.to_string()))?;
    Ok(message.encode_to_vec())
}

pub(super) fn read(
    schema: &ProtobufSchema,
    payload: &[u8],
    limits: &PayloadLimits,
) -> Result<DynamicMessage, PayloadFault> {
    // Validate within the limits first, so that decoding takes work proportional to the payload.
    super::payload::validate(schema, payload, limits)?;
    DynamicMessage::decode(schema.descriptor.clone(), payload)
        .map_err(|error| PayloadFault::new("", error.to_string()))
}

pub(super) fn decode(
    schema: &ProtobufSchema,
    payload: &[u8],
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    read(schema, payload, limits)?
        .serialize_with_options(serde_json::value::Serializer, &SerializeOptions::new())
        .map_err(|error| PayloadFault::new("", error.to_string()))
}
