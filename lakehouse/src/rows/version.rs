//! A registered schema version, with the fields that it gives a table.

use super::shape::{Field, Scalar, Shape};
use super::value::{Fit, Misfit, Value};
use super::{avro, json, json_schema, protobuf};
use danube_schema::{PayloadLimits, References, Schema, SchemaError, SchemaType};
use std::sync::Arc;

/// The field that holds a payload which is not an object with declared fields.
const VALUE: &str = "value";

/// One version of a subject. Parsing is slow, so keep it.
pub struct Version {
    schema: Schema,
    pub(super) fields: Arc<[Field]>,
    /// Whether the whole payload is stored in a single field, `value`, because the schema does not
    /// describe a struct.
    pub(super) is_wrapped: bool,
    has_ambiguous_union: bool,
}

impl Version {
    pub fn parse(
        kind: SchemaType,
        definition: &[u8],
        references: &dyn References,
    ) -> Result<Version, SchemaError> {
        let schema = Schema::parse_stored(kind, definition, references)?;
        let has_ambiguous_union = schema.avro_types().is_some_and(avro::has_ambiguous_union);
        let shape = if let Some(documents) = schema.json_documents(references) {
            Some(json_schema::shape(&documents?))
        } else if let Some(message) = schema.protobuf_descriptor() {
            Some(protobuf::shape(message))
        } else if let Some(types) = schema.avro_types() {
            Some(avro::shape(types))
        } else {
            // Of the other schema types, only strings get a column. A `number` schema states
            // neither numeric type nor byte order, so its payload is stored as raw bytes.
            (kind == SchemaType::String).then_some(Shape::Scalar(Scalar::String))
        };
        let (fields, is_wrapped) = match shape {
            Some(Shape::Struct(fields)) => (fields, false),
            Some(shape) => (vec![Field { name: VALUE.to_owned(), shape }], true),
            None => (Vec::new(), false),
        };
        Ok(Version { schema, fields: fields.into(), is_wrapped, has_ambiguous_union })
    }

    /// Validates and decodes a payload, and passes the decoded value to `write`. Returns whether
    /// that value contains all of the payload's data.
    pub(super) fn decode(
        &self,
        payload: &[u8],
        write: impl FnOnce(&dyn Value) -> Fit,
    ) -> Result<bool, Misfit> {
        let limits = PayloadLimits { faults_max: 1, ..PayloadLimits::default() };
        if matches!(self.schema.kind(), SchemaType::Avro | SchemaType::String) {
            let json = self.schema.decode_typed(payload, &limits)?;
            let datum = avro::Datum { json: &json, is_ambiguous: self.has_ambiguous_union };
            return write(&datum).map(|()| true);
        }
        self.schema.validate(payload, &limits).map_err(|faults| {
            faults.into_iter().next().map_or_else(|| Misfit::new("is not valid"), Misfit::from)
        })?;
        if let Some(message) = self.schema.protobuf_descriptor() {
            protobuf::decode(message, payload, write)
        } else if self.schema.kind() == SchemaType::JsonSchema {
            let text = std::str::from_utf8(payload).map_err(Misfit::new)?;
            write(&json::Text(text.trim_ascii())).map(|()| true)
        } else {
            Ok(false)
        }
    }
}
