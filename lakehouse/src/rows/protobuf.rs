//! Maps a Protobuf message type to column types, and reads the values of Protobuf payloads.

use super::scalars;
use super::shape::{Expansion, Field, JSON, Scalar, Shape};
use super::value::{Cell, EachEntry, EachItem, Fit, Misfit, Value};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _,
    SerializeOptions, Value as Reflected,
};
use serde_json::Value as Json;

pub(super) fn shape(message: &MessageDescriptor) -> Shape {
    of_kind(Kind::Message(message.clone()), &mut Expansion::new())
}

fn of_kind(kind: Kind, expansion: &mut Expansion<String>) -> Shape {
    let message = match kind {
        Kind::Message(message) => message,
        Kind::Bool => return Shape::Scalar(Scalar::Boolean),
        Kind::Float | Kind::Double => return Shape::Scalar(Scalar::Double),
        Kind::String | Kind::Enum(_) => return Shape::Scalar(Scalar::String),
        Kind::Bytes => return Shape::Scalar(Scalar::Binary),
        _ => return Shape::Scalar(Scalar::Long),
    };
    if let Some(field) = wrapped_field(&message) {
        return of_kind(field.kind(), expansion);
    }
    match message.full_name().strip_prefix("google.protobuf.") {
        Some("Timestamp") => Shape::Scalar(Scalar::Timestamp),
        Some("Struct" | "Value" | "ListValue") => JSON,
        _ => expansion.nest(message.full_name().to_owned(), message.fields().len(), |inner| {
            let fields = message.fields().map(|field| Field {
                name: field.name().to_owned(),
                shape: of_field(&field, inner),
            });
            Shape::Struct(fields.collect())
        }),
    }
}

fn of_field(field: &FieldDescriptor, expansion: &mut Expansion<String>) -> Shape {
    let name = field.full_name().to_owned();
    let kind = item_kind(field);
    if field.is_map() {
        expansion.nest(name, 2, |inner| Shape::Map(of_kind(kind, inner).into()))
    } else if field.is_list() {
        expansion.nest(name, 1, |inner| Shape::List(of_kind(kind, inner).into()))
    } else {
        of_kind(kind, expansion)
    }
}

/// Returns the type of a field, of a list's items or of a map's values.
fn item_kind(field: &FieldDescriptor) -> Kind {
    match field.kind() {
        Kind::Message(entry) if field.is_map() => entry.map_entry_value_field().kind(),
        kind => kind,
    }
}

/// Returns the only field of a wrapper such as `google.protobuf.Int32Value`.
fn wrapped_field(message: &MessageDescriptor) -> Option<FieldDescriptor> {
    message.full_name().strip_prefix("google.protobuf.")?.strip_suffix("Value")?;
    let field = message.get_field_by_name("value")?;
    (message.fields().len() == 1 && field.kind().as_message().is_none()).then_some(field)
}

/// Decodes a Protobuf payload and passes its value to `write`. Returns `false` if the payload has
/// unknown fields or extensions, which get no columns.
pub(super) fn decode(
    of: &MessageDescriptor,
    payload: &[u8],
    write: impl FnOnce(&dyn Value) -> Fit,
) -> Fit<bool> {
    let value =
        Reflected::Message(DynamicMessage::decode(of.clone(), payload).map_err(Misfit::new)?);
    write(&Decoded { value: &value, kind: &Kind::Message(of.clone()) })?;
    Ok(!has_message(&value, |of| {
        of.unknown_fields().next().is_some() || of.extensions().next().is_some()
    }))
}

/// Returns whether any Protobuf message in `value`, at any depth, passes `test`.
fn has_message(value: &Reflected, test: fn(&DynamicMessage) -> bool) -> bool {
    match value {
        Reflected::Message(message) => {
            test(message) || message.fields().any(|(_, value)| has_message(value, test))
        }
        Reflected::List(items) => items.iter().any(|item| has_message(item, test)),
        Reflected::Map(entries) => entries.values().any(|value| has_message(value, test)),
        _ => false,
    }
}

struct Decoded<'a> {
    value: &'a Reflected,
    /// The Protobuf type of `value`, or of its items or values if it is a list or a map.
    kind: &'a Kind,
}

impl Decoded<'_> {
    fn cell(&self, of: Scalar, is_lossy: &mut bool) -> Option<Cell<'_>> {
        Some(match (of, self.value) {
            (Scalar::Json, value) => Cell::string(json(value, is_lossy)?.to_string()),
            (Scalar::Boolean, Reflected::Bool(value)) => Cell::Boolean(*value),
            (Scalar::Long, Reflected::I32(value)) => Cell::Long((*value).into()),
            (Scalar::Long, Reflected::U32(value)) => Cell::Long((*value).into()),
            (Scalar::Long, Reflected::I64(value)) => Cell::Long(*value),
            (Scalar::Long, Reflected::U64(value)) => Cell::Long((*value).try_into().ok()?),
            // Widen the `f32` through its text form, so that 0.1 does not become
            // 0.10000000149011612.
            (Scalar::Double, Reflected::F32(value)) => {
                Cell::Double(value.to_string().parse().ok()?)
            }
            (Scalar::Double, Reflected::F64(value)) => Cell::Double(*value),
            (Scalar::String, Reflected::String(text)) => Cell::text(text),
            (Scalar::String, Reflected::EnumNumber(number)) => {
                let symbol = self.kind.as_enum()?.get_value(*number);
                Cell::string(symbol.map_or_else(|| number.to_string(), |of| of.name().to_owned()))
            }
            (Scalar::String, Reflected::Message(union))
                if union.descriptor().full_name() == "google.protobuf.Value" =>
            {
                Cell::text(union.fields().next()?.1.as_str()?)
            }
            (Scalar::Binary, Reflected::Bytes(bytes)) => Cell::Bytes(bytes[..].into()),
            (Scalar::Timestamp, Reflected::Message(at)) => {
                let seconds = at.get_field_by_number(1)?.as_i64()?;
                let nanos = at.get_field_by_number(2)?.as_i32()?.try_into().ok()?;
                scalars::instant(seconds, nanos, is_lossy)?
            }
            (_, Reflected::Message(wrapper)) => {
                let value = wrapper.get_field(&wrapped_field(&wrapper.descriptor())?);
                Decoded { value: &value, kind: self.kind }.cell(of, is_lossy)?.into_owned()
            }
            _ => return None,
        })
    }
}

impl Value for Decoded<'_> {
    /// Always `false`: Protobuf has no null, and `entries` skips the fields that are not set.
    fn is_null(&self) -> bool {
        false
    }

    fn scalar(&self, of: Scalar, is_lossy: &mut bool) -> Fit<Cell<'_>> {
        self.cell(of, is_lossy).ok_or_else(|| Misfit::not_a(of))
    }

    fn entries(&self, each: EachEntry<'_>) -> Fit {
        if let Reflected::Map(entries) = self.value {
            let mut entries: Vec<_> = entries.iter().collect();
            entries.sort_unstable_by_key(|(key, _)| *key);
            return entries
                .into_iter()
                .try_for_each(|(key, value)| each(&key_text(key), &Decoded { value, ..*self }));
        }
        let message = self.value.as_message().ok_or_else(|| Misfit::new("is not a message"))?;
        for field in message.descriptor().fields() {
            if !field.supports_presence() || message.has_field(&field) {
                let value = message.get_field(&field);
                each(field.name(), &Decoded { value: &value, kind: &item_kind(&field) })?;
            }
        }
        Ok(())
    }

    fn items(&self, each: EachItem<'_>) -> Fit {
        let items = self.value.as_list().ok_or_else(|| Misfit::new("is not repeated"))?;
        items.iter().try_for_each(|value| each(&Decoded { value, ..*self }))
    }
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key.clone(),
    }
}

fn json(value: &Reflected, is_lossy: &mut bool) -> Option<Json> {
    Some(match value {
        Reflected::Message(message) if has_any(value) => {
            // Convert field by field, because the standard JSON mapping unpacks an `Any`, to a
            // depth that payload validation has not limited.
            let fields = message
                .fields()
                .map(|(field, value)| Some((field.name().to_owned(), json(value, is_lossy)?)));
            fields.collect::<Option<_>>()?
        }
        Reflected::Message(message) => {
            let options = SerializeOptions::new().use_proto_field_name(true);
            message.serialize_with_options(serde_json::value::Serializer, &options).ok()?
        }
        Reflected::List(items) => {
            items.iter().map(|item| json(item, is_lossy)).collect::<Option<_>>()?
        }
        Reflected::Map(entries) => {
            let entries =
                entries.iter().map(|(key, value)| Some((key_text(key), json(value, is_lossy)?)));
            entries.collect::<Option<_>>()?
        }
        Reflected::Bool(value) => (*value).into(),
        Reflected::I32(value) | Reflected::EnumNumber(value) => (*value).into(),
        Reflected::U32(value) => (*value).into(),
        Reflected::I64(value) => value.to_string().into(),
        Reflected::U64(value) => value.to_string().into(),
        Reflected::F32(value) => return json(&Reflected::F64((*value).into()), is_lossy),
        Reflected::F64(value) => {
            *is_lossy |= !value.is_finite();
            (*value).into()
        }
        Reflected::String(text) => text.as_str().into(),
        Reflected::Bytes(bytes) => STANDARD.encode(bytes).into(),
    })
}

fn has_any(value: &Reflected) -> bool {
    has_message(value, |message| message.descriptor().full_name() == "google.protobuf.Any")
}
