//! A string column holds either plain strings or JSON text, whatever later versions declare.

use super::binary::record;
use super::{assert_error, object, parse, rows, table};
use crate::rows::{Version, check_version};
use danube_schema::SchemaType::{self, Avro, JsonSchema, Protobuf};
use serde_json::{Value, json};

const TEXT: &str = "t\"ea";
const CONFLICT: &str = "is string, but the schema has";
/// Lists, maps and structs around a value, from the inside.
const NESTINGS: [&str; 8] = ["", "l", "m", "s", "lm", "ml", "sl", "ls"];

fn nested_version(nesting: &str, of: &Value) -> Version {
    let of = nesting.chars().fold(of.clone(), |of, level| match level {
        'l' => json!({"type": "array", "items": of}),
        'm' => json!({"type": "object", "additionalProperties": of}),
        _ => json!({"properties": {"k": of}}),
    });
    object(json!({"a": of}))
}

fn nested(nesting: &str, value: Value) -> Value {
    let wrap =
        |value: Value, level| if level == 'l' { json!([value]) } else { json!({"k": value}) };
    json!({"a": nesting.chars().fold(value, wrap)})
}

/// Returns the row of a message of `new` in a table that was made for `old`.
fn changed(old: &Version, new: &Version, payload: impl AsRef<[u8]>) -> Value {
    rows(&table(&[old, new]), new, &[payload]).remove(0)
}

fn types_and_values() -> [(Value, Value); 9] {
    [
        (json!({"type": "string"}), json!(TEXT)),
        (json!({"type": ["string", "integer"]}), json!(TEXT)),
        (json!({"type": ["string", "integer"]}), json!(42)),
        (json!({"type": "integer"}), json!(42)),
        (json!({"type": "object"}), json!({"x": 1})),
        (json!({"properties": {"x": {}}}), json!({"x": 1})),
        (json!({"properties": {"x": {}}}), json!(TEXT)),
        (json!({"type": "array"}), json!([TEXT])),
        (json!({"type": "object", "additionalProperties": {"type": "string"}}), json!({"x": TEXT})),
    ]
}

#[test]
fn a_plain_column_takes_only_strings() {
    for nesting in NESTINGS {
        let old = nested_version(nesting, &json!({"type": "string"}));
        for (of, value) in types_and_values() {
            let new = nested_version(nesting, &of);
            let payload = nested(nesting, value.clone());
            assert_eq!(check_version(&table(&[&old]), &new).is_ok(), of["type"] == "string");
            let row = changed(&old, &new, payload.to_string());
            if value.is_string() {
                assert_eq!(row, payload);
            } else {
                assert_error(&row, CONFLICT);
            }
        }
    }
}

#[test]
fn a_json_column_takes_every_value_as_json() {
    for nesting in NESTINGS {
        let old = nested_version(nesting, &json!({"type": "object"}));
        for (of, value) in types_and_values() {
            let new = nested_version(nesting, &of);
            check_version(&table(&[&old]), &new).unwrap();
            let expected = nested(nesting, value.to_string().into());
            assert_eq!(changed(&old, &new, nested(nesting, value).to_string()), expected);
        }
    }
}

#[test]
fn avro_columns_keep_their_encoding() {
    let [plain, union, alike] = [
        json!("string"),
        json!(["string", "long", "null"]),
        json!(["string", "bytes", {"type": "enum", "name": "E", "symbols": ["x"]}]),
    ]
    .map(|of| parse(Avro, record(of)));
    assert_eq!(changed(&union, &plain, b"\x02x"), json!({"a": "\"x\""}));
    assert_eq!(changed(&plain, &union, b"\0\x02x"), json!({"a": "x"}));
    assert_eq!(changed(&plain, &union, b"\x04"), json!({}));
    assert_error(&changed(&plain, &union, b"\x02\x02"), CONFLICT);
    assert_error(&changed(&plain, &alike, b"\x02\x02x"), CONFLICT);
    assert_eq!(changed(&plain, &alike, b"\x04\0"), json!({"a": "x", "payload": true}));
}

#[test]
fn protobuf_columns_keep_their_encoding() {
    let head = r#"syntax = "proto3"; import "google/protobuf/struct.proto";"#;
    let [plain, union, recursive] = ["string", "google.protobuf.Value", "M"]
        .map(|of| parse(Protobuf, format!("{head} message M {{ {of} a = 1; }}")));
    assert_eq!(changed(&union, &plain, b"\x0a\x01x"), json!({"a": "\"x\""}));
    assert_eq!(changed(&plain, &union, b"\x0a\x03\x1a\x01x"), json!({"a": "x"}));
    assert_error(&changed(&plain, &union, b"\x0a\x02\x20\x01"), CONFLICT);
    assert_error(&changed(&plain, &recursive, b"\x0a\0"), CONFLICT);
}

#[test]
fn the_column_of_whole_payloads_keeps_its_encoding() {
    let plain = parse(SchemaType::String, "");
    let any = parse(JsonSchema, "{}");
    assert_eq!(changed(&any, &plain, "42"), json!({"value": "\"42\""}));
    assert_eq!(changed(&plain, &any, "\"42\""), json!({"value": "42"}));
    assert_error(&changed(&plain, &any, "42"), CONFLICT);
}

#[test]
fn comments_have_their_stored_format() {
    let plain = json!({"type": "string"});
    let version = object(json!({"a": plain, "b": {"type": "array"}, "error": plain, "topic": {}}));
    let table = table(&[&version]);
    let found = ["a", "b", "value_error", "value_topic"]
        .map(|name| table.field_by_name(name).unwrap().doc.as_deref().unwrap_or_default());
    assert_eq!(found, ["", "Danube JSON", "Danube field: error", "Danube JSON field: topic"]);
}
