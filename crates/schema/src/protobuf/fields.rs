//! Converts a message to typed JSON. Unlike in the JSON mapping, fields keep their declared names
//! and all are present: an unset one is its default, or null if it tracks presence.

use crate::error::PayloadFault;
use crate::typed;
use prost_reflect::{DynamicMessage, Kind, MapKey, ReflectMessage as _, Value as Field};
use serde_json::{Map, Value};

/// Bytes of a field name or an enum symbol that count as one more value.
const NAME_LEN_PER_VALUE: usize = 32;

pub(super) struct Converter {
    /// Defaults and names can make the output much larger than the payload.
    pub values_left: u64,
}

impl Converter {
    pub(super) fn message(&mut self, message: &DynamicMessage) -> Result<Value, PayloadFault> {
        let descriptor = message.descriptor();
        if descriptor.package_name() == "google.protobuf" {
            return serde_json::to_value(message)
                .map(typed::escape)
                .map_err(|error| PayloadFault::new("", error.to_string()));
        }
        let mut entries = Map::new();
        for field in descriptor.fields() {
            let value = if field.supports_presence() && !message.has_field(&field) {
                Value::Null
            } else {
                self.value(&message.get_field(&field), &field.kind())?
            };
            entries.insert(self.name(field.name())?, value);
        }
        Ok(Value::Object(entries))
    }

    fn value(&mut self, value: &Field, kind: &Kind) -> Result<Value, PayloadFault> {
        Ok(match value {
            Field::Bool(flag) => Value::Bool(*flag),
            Field::I32(number) => typed::integer(*number),
            Field::I64(number) => typed::integer(*number),
            Field::U32(number) => typed::integer(*number),
            Field::U64(number) => typed::integer(*number),
            Field::F32(number) => typed::float(f64::from(*number)),
            Field::F64(number) => typed::float(*number),
            Field::String(text) => text.as_str().into(),
            Field::Bytes(bytes) => typed::bytes(bytes),
            Field::EnumNumber(number) => {
                match kind.as_enum().and_then(|of| of.get_value(*number)) {
                    Some(symbol) => Value::String(self.name(symbol.name())?),
                    None => typed::integer(*number),
                }
            }
            Field::Message(message) => self.message(message)?,
            Field::List(items) => Value::Array(
                items.iter().map(|item| self.value(item, kind)).collect::<Result<_, _>>()?,
            ),
            Field::Map(map) => {
                let of = kind.as_message().map(|entry| entry.map_entry_value_field().kind());
                let mut entries = Map::new();
                for (key, item) in map {
                    entries.insert(key_text(key), self.value(item, of.as_ref().unwrap_or(kind))?);
                }
                Value::Object(entries)
            }
        })
    }

    fn name(&mut self, name: &str) -> Result<String, PayloadFault> {
        let left = self.values_left.checked_sub(1 + (name.len() / NAME_LEN_PER_VALUE) as u64);
        self.values_left = left.ok_or_else(|| {
            PayloadFault::new("", "takes more work to decode than the limit allows")
        })?;
        Ok(name.to_owned())
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(flag) => flag.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => typed::key(text),
    }
}
