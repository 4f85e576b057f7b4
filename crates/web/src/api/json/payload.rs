//! Represents a payload in JSON: as the field `text` if it is UTF-8, and otherwise as `base64`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use danube_core::Fault;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::fmt::Display;

#[derive(Default)]
pub(crate) struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Base64, D::Error> {
        let text = String::deserialize(deserializer)?;
        // Accept line breaks, because the `base64` command and MIME encoders wrap their output.
        let unwrapped = |_| BASE64_STANDARD.decode(text.replace(['\r', '\n'], ""));
        let decoded = BASE64_STANDARD.decode(&text).or_else(unwrapped);
        decoded.map(Base64).map_err(|_| D::Error::custom("expected standard base64 with padding"))
    }
}

impl JsonSchema for Base64 {
    fn schema_name() -> Cow<'static, str> {
        "Base64".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!(
            {"type": "string", "format": "byte", "description": "Standard base64 with padding."}
        )
    }
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Payload {
    /// The payload as text. Present only if the payload is valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The payload in base64. Present only if the payload is not valid UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<Base64>,
}

impl Payload {
    pub(crate) fn of(bytes: Vec<u8>) -> Payload {
        match String::from_utf8(bytes) {
            Ok(text) => Payload { text: Some(text), base64: None },
            Err(error) => Payload { text: None, base64: Some(Base64(error.into_bytes())) },
        }
    }

    /// Returns the bytes of a request's payload, which must have exactly one of `text` and
    /// `base64`. `place` is its location in the request, for error messages.
    pub(crate) fn into_bytes(self, place: impl Display) -> Result<Vec<u8>, Fault> {
        match (self.text, self.base64) {
            (Some(text), None) => Ok(text.into_bytes()),
            (None, Some(Base64(bytes))) => Ok(bytes),
            _ => Err(Fault::invalid(format!(
                "`{place}`: a payload needs exactly one of `text` and `base64`"
            ))),
        }
    }
}

/// Makes a JSON schema require exactly one of `text` and `base64`, as [`Payload::into_bytes`] does.
pub(crate) fn require_one_payload(schema: &mut Schema) {
    let with = |name: &str| {
        serde_json::json!(
            {"required": [name], "properties": {name: {"type": "string"}}}
        )
    };
    schema.insert("oneOf".to_owned(), vec![with("text"), with("base64")].into());
}
