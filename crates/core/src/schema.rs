//! Basic types of the schema registry: subjects, schema types, compatibility modes and validation
//! policies.
//!
//! Enum values are parsed case-insensitively and always written in lower case. Schema parsing and
//! compatibility checks are in `danube-schema`, and the versions of a subject are in the catalog.

use crate::choice;
use crate::fault::Fault;
use serde::{Deserialize, Serialize};
use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// Maximum length of a schema subject name, in bytes.
pub const SUBJECT_LEN_MAX: usize = 255;

/// The name under which schema versions are registered, such as `order-events`, `com.acme.Address`
/// or `https://acme.example/address.json`. One schema references another by its subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SubjectName(Arc<str>);

impl SubjectName {
    /// Parses a subject name: 1 to [`SUBJECT_LEN_MAX`] bytes without control characters or
    /// surrounding whitespace.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid), stating the violation.
    pub fn parse(text: &str) -> Result<SubjectName, Fault> {
        let refused = |why: String| {
            let shown: String = text.chars().take(64).flat_map(char::escape_debug).collect();
            Err(Fault::invalid(format!("schema subject `{shown}` {why}")))
        };
        if text.is_empty() {
            return Err(Fault::invalid("schema subject is empty; give it a name"));
        }
        if text.len() > SUBJECT_LEN_MAX {
            return refused(format!(
                "has {} bytes; at most {SUBJECT_LEN_MAX} are allowed",
                text.len()
            ));
        }
        if text.trim() != text {
            return refused("begins or ends with whitespace; remove it".to_owned());
        }
        match text.chars().find(|c| c.is_control()) {
            Some(c) => refused(format!("contains {c:?}; control characters are not allowed")),
            None => Ok(SubjectName(text.into())),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SubjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for SubjectName {
    type Error = Fault;

    fn try_from(text: String) -> Result<SubjectName, Fault> {
        SubjectName::parse(&text)
    }
}

impl From<SubjectName> for String {
    fn from(name: SubjectName) -> String {
        name.0.as_ref().into()
    }
}

/// Allows map lookups by `&str`. Subject names sort in the same order as their text.
impl Borrow<str> for SubjectName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// Builds the error for a value that is not one of `choices`.
fn unknown_value(what: &str, got: &str, choices: &str) -> Fault {
    let got: String = got.chars().take(64).flat_map(char::escape_debug).collect();
    Fault::invalid(format!("{what} `{got}` is unknown; use {choices}"))
}

/// Implements `as_str`, `Display` and `FromStr` for an enum, given each variant's spelling and
/// aliases.
macro_rules! impl_spellings {
    (
        $name:ident,
        $what:literal,
        $choices:literal,
        $($variant:ident = $word:literal $(| $alias:literal)*),
        +
    ) => {
        impl $name {
            /// Returns the canonical lower-case spelling used in the API.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word),+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl FromStr for $name {
            type Err = Fault;

            /// Parses the canonical spelling or an alias, ignoring case, `-` and `_`.
            fn from_str(text: &str) -> Result<$name, Fault> {
                match choice::canonical(text, &[$($word $(, $alias)*),+]) {
                    $($word $(| $alias)* => Ok($name::$variant),)+
                    _ => Err(unknown_value($what, text, $choices)),
                }
            }
        }
    };
}

/// The schema language of a definition, or a primitive payload type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SchemaType {
    /// An Avro schema in JSON.
    Avro,
    /// A JSON Schema, draft-06, draft-07, 2019-09 or 2020-12.
    JsonSchema,
    /// A `.proto` file.
    Protobuf,
    /// The payload is UTF-8 text. The schema definition is ignored.
    String,
    /// The payload is a number of four or eight bytes. The schema definition is ignored.
    Number,
    /// The payload is arbitrary bytes. The schema definition is ignored.
    Bytes,
}

impl_spellings!(
    SchemaType,
    "schema type",
    "avro, json_schema, protobuf, string, number or bytes",
    Avro = "avro",
    JsonSchema = "json_schema" | "jsonschema" | "json",
    Protobuf = "protobuf" | "proto",
    String = "string",
    Number = "number" | "int64" | "int" | "float" | "double",
    Bytes = "bytes"
);

/// The compatibility that a new schema version must have with the existing versions of its subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Compatibility {
    /// New schema versions are not checked for compatibility.
    None,
    /// A reader with the new schema can read data written with any earlier version.
    #[default]
    Backward,
    /// A reader with any earlier version can read data written with the new schema.
    Forward,
    /// A new schema version must be both backward and forward compatible.
    Full,
}

impl_spellings!(
    Compatibility,
    "compatibility mode",
    "none, backward, forward or full",
    None = "none",
    Backward = "backward",
    Forward = "forward",
    Full = "full"
);

/// How strictly the compatibility check treats JSON Schema objects that allow additional
/// properties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JsonLevel {
    /// Assumes that a writer does not use properties that only the reader declares, even if its
    /// schema allows additional properties. Adding or removing an optional property is then
    /// compatible.
    #[default]
    Lenient,
    /// Every document that the writer's schema allows must be valid under the reader's schema.
    Strict,
}

impl_spellings!(
    JsonLevel,
    "JSON Schema compatibility level",
    "lenient or strict",
    Lenient = "lenient",
    Strict = "strict"
);

/// Which encodings the compatibility check of a Protobuf schema protects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProtobufLevel {
    /// Checks the binary encoding only: field numbers and types.
    #[default]
    Wire,
    /// Also checks the JSON encoding: the names of fields and enum values.
    Json,
}

impl_spellings!(
    ProtobufLevel,
    "Protobuf compatibility level",
    "wire or json",
    Wire = "wire",
    Json = "json"
);

/// Per-subject settings for how strict the schema compatibility check is, for JSON Schema and for
/// Protobuf.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct CompatibilityLevels {
    #[serde(default)]
    pub json: JsonLevel,
    #[serde(default)]
    pub protobuf: ProtobufLevel,
}

/// What a topic does with a published message that does not conform to its schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ValidationPolicy {
    /// Accept messages without validating them.
    None,
    /// Accept an invalid message, but count it and log a warning.
    #[default]
    Warn,
    /// Reject an invalid message.
    Enforce,
}

impl_spellings!(
    ValidationPolicy,
    "validation policy",
    "none, warn or enforce",
    None = "none",
    Warn = "warn",
    Enforce = "enforce"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aliases_parse_and_canonical_names_round_trip() {
        for (spelling, kind) in [
            ("avro", SchemaType::Avro),
            ("AVRO", SchemaType::Avro),
            ("json", SchemaType::JsonSchema),
            ("Json-Schema", SchemaType::JsonSchema),
            ("json_schema", SchemaType::JsonSchema),
            ("proto", SchemaType::Protobuf),
            ("protobuf", SchemaType::Protobuf),
            ("String", SchemaType::String),
            ("int64", SchemaType::Number),
            ("int", SchemaType::Number),
            ("float", SchemaType::Number),
            ("double", SchemaType::Number),
            ("number", SchemaType::Number),
            ("bytes", SchemaType::Bytes),
        ] {
            assert_eq!(spelling.parse::<SchemaType>().unwrap(), kind, "{spelling}");
            assert_eq!(kind.as_str().parse::<SchemaType>().unwrap(), kind);
        }
        let error = "thrift".parse::<SchemaType>().unwrap_err().to_string();
        assert!(error.contains("`thrift`") && error.contains("json_schema"), "{error}");
        assert_eq!(" Backward ".parse::<Compatibility>(), Ok(Compatibility::Backward));
        assert_eq!("ENFORCE".parse::<ValidationPolicy>(), Ok(ValidationPolicy::Enforce));
        assert!("backwards".parse::<Compatibility>().is_err());
        assert!("strict\u{7}".parse::<JsonLevel>().is_err());
    }

    #[test]
    fn a_subject_is_any_printable_text() {
        for text in
            ["orders", "com.acme.Address", "https://acme/a.json", "größe mit raum", "a/b.proto"]
        {
            assert_eq!(SubjectName::parse(text).expect(text).as_str(), text);
        }
        for text in ["", " a", "a ", "a\nb", &"x".repeat(256)] {
            assert!(SubjectName::parse(text).is_err(), "{text:?}");
        }
    }
}
