//! Encodes, decodes and validates payloads with `danube-schema`. The broker validates with the same
//! crate, so it accepts whatever this codec encodes.

use super::by_type::ByType;
use super::{read_json, write_json};
use bytes::Bytes;
use danube_schema::{AvroJson, PayloadFault, PayloadLimits, SchemaType};
use danube_wire::proto::stream::GetSchemaResponse;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// A parsed schema definition, or the error from parsing it.
#[derive(Debug)]
pub(super) struct Codec(Result<danube_schema::Schema, String>);

impl Codec {
    pub(super) fn from_response(response: &GetSchemaResponse) -> Codec {
        let references: BTreeMap<String, Vec<u8>> = response
            .references
            .iter()
            .map(|(name, definition)| (name.clone(), definition.to_vec()))
            .collect();
        let kind = response.schema_type.parse::<SchemaType>().map_err(|fault| fault.message);
        Codec(kind.and_then(|kind| {
            danube_schema::Schema::parse_stored(kind, &response.definition, &references)
                .map_err(|error| error.to_string())
        }))
    }

    fn schema(&self) -> Result<&danube_schema::Schema, String> {
        self.0.as_ref().map_err(Clone::clone)
    }

    /// Validates a payload against the schema. If this library cannot parse the schema definition,
    /// the payload is accepted and only the broker validates it.
    pub(super) fn validate(&self, payload: &[u8]) -> Result<(), String> {
        let Ok(schema) = &self.0 else { return Ok(()) };
        schema
            .validate(payload, &PayloadLimits::default())
            .map_err(|faults| summarize_faults(&faults))
    }

    pub(super) fn encode<T: Serialize + ?Sized>(&self, value: &T) -> Result<Bytes, String> {
        self.encode_as(value, AvroJson::Natural)
    }

    pub(super) fn encode_as<T: Serialize + ?Sized>(
        &self,
        value: &T,
        form: AvroJson,
    ) -> Result<Bytes, String> {
        let schema = self.schema()?;
        let limits = PayloadLimits::default();
        match schema.kind() {
            // Serialize first and validate the bytes, which preserves number formatting and key
            // order.
            SchemaType::JsonSchema => {
                let payload = write_json(value)?;
                schema.validate(&payload, &limits).map_err(|faults| summarize_faults(&faults))?;
                Ok(payload)
            }
            _ => {
                let value = serde_json::to_value(value).map_err(|error| error.to_string())?;
                let payload = schema.encode_as(&value, form, &limits);
                payload.map(Bytes::from).map_err(|fault| fault.to_string())
            }
        }
    }

    pub(super) fn range_warning(&self, payload: &[u8]) -> Option<String> {
        let fault = self.0.as_ref().ok()?.first_out_of_range(payload, &PayloadLimits::default())?;
        Some(fault.to_string())
    }

    /// Returns whether a payload can be decoded to some type.
    pub(super) fn is_decodable(&self, payload: &[u8]) -> bool {
        self.value(None, payload, AvroJson::Natural).is_ok()
    }

    /// Decodes a payload that was written with `writer`, or else with this schema.
    pub(super) fn decode<T: DeserializeOwned>(
        &self,
        writer: Option<&Codec>,
        payload: &[u8],
    ) -> Result<T, String> {
        if !self.schema()?.has_logical_types() {
            return self.decode_as(writer, payload, AvroJson::Natural);
        }
        let value = |form| self.value(writer, payload, form);
        let natural = value(AvroJson::Natural)?;
        let underlying = value(AvroJson::Underlying)?;
        T::deserialize(ByType { natural: &natural, underlying: &underlying })
            // `#[serde(flatten)]` and untagged enums give no type hints, so retry with logical
            // types as strings.
            .or_else(|error| T::deserialize(&natural).map_err(|_| error.to_string()))
    }

    pub(super) fn decode_as<T: DeserializeOwned>(
        &self,
        writer: Option<&Codec>,
        payload: &[u8],
        form: AvroJson,
    ) -> Result<T, String> {
        let schema = self.schema()?;
        let written = writer.unwrap_or(self).schema()?;
        if schema.kind() == SchemaType::JsonSchema && written.kind() == SchemaType::JsonSchema {
            self.validate(payload)?;
            return read_json(payload);
        }
        serde_json::from_value(self.value(writer, payload, form)?)
            .map_err(|error| error.to_string())
    }

    fn value(
        &self,
        writer: Option<&Codec>,
        payload: &[u8],
        form: AvroJson,
    ) -> Result<serde_json::Value, String> {
        let schema = self.schema()?;
        let limits = PayloadLimits::default();
        let value = match writer {
            Some(writer) => schema.decode_from(writer.schema()?, payload, form, &limits),
            None => schema.decode_as(payload, form, &limits),
        };
        value.map_err(|fault| fault.to_string())
    }
}

fn summarize_faults(faults: &[PayloadFault]) -> String {
    match faults {
        [] => "the payload does not match the schema".to_owned(),
        [fault] => fault.to_string(),
        [fault, rest @ ..] => format!("{fault} (and {} more)", rest.len()),
    }
}
