//! JSON Schema: its types, and what is lost or refused.

use super::{assert_error, columns, object, parse, row, table};
use crate::rows::Version;
use danube_schema::SchemaType::JsonSchema;
use serde_json::{Value, json};
use std::collections::BTreeMap;

#[test]
fn each_type_has_its_column() {
    let long = json!({"type": "integer"});
    let date = json!({"type": "string", "format": "date"});
    let x = json!({"properties": {"x": long}});
    let y = json!({"properties": {"y": long}});
    for (schema, column, text, value) in [
        (json!({"type": "boolean"}), "boolean", "true", json!(true)),
        (json!({"type": ["integer", "null"]}), "long", "-1.20e3", json!(-1200)),
        (long.clone(), "long", "9007199254740993.0", json!(9_007_199_254_740_993_i64)),
        (json!({"type": "number", "enum": [0]}), "double", "0", json!(0.0)),
        (json!({"type": "number"}), "double", "0.10000000000000001", json!(0.1)),
        (json!({"enum": ["é\n", null]}), "string", r#""\u00e9\n""#, json!("é\n")),
        (json!({"oneOf": [{"const": 1}, {"const": 2}]}), "long", "2", json!(2)),
        (json!({"anyOf": [date, {"type": "null"}]}), "date", r#""1969-12-31""#, json!(-1)),
        (json!({"anyOf": [date, {"type": "string"}]}), "string", r#""x""#, json!("x")),
        (
            json!({"type": "string", "format": "date-time"}),
            "timestamptz",
            r#""1970-01-01 01:00:00.5+01:00""#,
            json!(500_000),
        ),
        (
            json!({"type": "string", "contentEncoding": "base64"}),
            "binary",
            r#""/w==""#,
            json!([255]),
        ),
        (json!({"type": "array", "items": x}), "[(x long)]", "[{}, null]", json!([{}, null])),
        (
            json!({"type": "array", "prefixItems": [{}], "items": long}),
            "[string]",
            "[true,1]",
            json!(["true", "1"]),
        ),
        (
            json!({"type": "object", "additionalProperties": long}),
            "{long}",
            r#"{"k":1}"#,
            json!({"k": 1}),
        ),
        (json!({"allOf": [x, y]}), "(x long, y long)", r#"{"\u0079":1}"#, json!({"y": 1})),
        (json!({"anyOf": [x, y]}), "string", "{}", json!("{}")),
        (json!({"type": "object", "properties": {}}), "string", "{ }", json!("{ }")),
        (json!({"type": ["string", "integer"]}), "string", r#""1""#, json!("\"1\"")),
        (json!(true), "string", "1.000000000000000000001", json!("1.000000000000000000001")),
        (json!({"$ref": "#"}), "string", r#"{"a":{}}"#, json!(r#"{"a":{}}"#)),
    ] {
        let version = object(json!({"a": schema}));
        assert_eq!(columns(&table(&[&version])), format!("a {column}"), "{schema}");
        assert_eq!(row(&version, format!(" {{\"a\": {text} }}\r\n")), json!({"a": value}));
    }
}

fn mixed() -> Version {
    object(json!({
        "n": {"type": "integer"},
        "f": {"type": "number"},
        "t": {"type": "string", "format": "date-time"},
        "d": {"type": "array", "items": {"type": "string", "format": "date"}},
        "s": {"properties": {"x": {"type": "string"}}},
        "m": {"type": "object", "additionalProperties": {"type": "integer"}},
    }))
}

#[test]
fn a_row_keeps_its_payload_if_the_columns_hold_less() {
    for (payload, mut expected) in [
        (r#"{"n":1,"N":2}"#, json!({"n": 1})),
        (r#"{"s":{"y":2}}"#, json!({"s": {}})),
        (r#"{"s":{"x":"a"},"s":{}}"#, json!({"s": {}})),
        (r#"{"f":9007199254740993}"#, json!({"f": 9_007_199_254_740_992.0})),
        (r#"{"f":1.00000000000000000001}"#, json!({"f": 1.0})),
        (r#"{"f":1e-999}"#, json!({"f": 0.0})),
        (r#"{"t":"1970-01-01T00:00:00.0000011Z"}"#, json!({"t": 1})),
        (r#"{"t":"1970-01-01T00:00:00.0000010001Z"}"#, json!({"t": 1})),
        (r#"{"t":"1969-12-31T23:59:60Z"}"#, json!({"t": 0})),
    ] {
        expected["payload"] = true.into();
        assert_eq!(row(&mixed(), payload), expected);
    }
}

#[test]
fn a_payload_that_does_not_fit_has_an_error() {
    for (payload, error) in [
        ("", "is not JSON"),
        ("[1]", "is not of type"),
        (r#"{"n":"1"}"#, "`/n`"),
        (r#"{"f":1,"n":9223372036854775808,"s":{}}"#, "`/n`: does not fit the type long"),
        (r#"{"n":1.00000000000000000001}"#, "`/n`"),
        (r#"{"t":"2026-01-01T00:00:00"}"#, "UTC offset"),
        (r#"{"d":["2026-02-28","2026-02-30","x"]}"#, "`/d/1`"),
        (r#"{"d":["0000-01-01"]}"#, "years 1 to 9999"),
        (r#"{"d":["01-02-03"]}"#, "YYYY-MM-DD"),
        (r#"{"s":5}"#, "expected an object"),
        (r#"{"m":{"a":1,"b":2,"a":3}}"#, "same key twice"),
    ] {
        assert_error(&row(&mixed(), payload), error);
    }
}

#[test]
fn a_payload_without_declared_fields_is_one_column() {
    let list = parse(JsonSchema, json!({"type": ["array", "null"], "items": {"type": "integer"}}));
    assert_eq!(row(&list, "[1]"), json!({"value": [1]}));
    assert_eq!(row(&list, "null"), json!({"payload": true}));
    assert_eq!(row(&object(json!({})), r#"{"a":1}"#), json!({"value": r#"{"a":1}"#}));
}

#[test]
fn references_to_other_subjects_are_followed() {
    let other = br##"{"properties":{"x":{"$ref":"#/$defs/n"}},"$defs":{"n":{"type":"number"}}}"##;
    let references = BTreeMap::from([("point.json".to_owned(), other.to_vec())]);
    let line = br#"{"properties":{"a":{"$ref":"point.json"},"b":{"$ref":"point.json"}}}"#;
    let version = Version::parse(JsonSchema, line, &references).unwrap();
    assert_eq!(columns(&table(&[&version])), "a (x double), b (x double)");
}

#[test]
fn a_short_payload_cannot_fill_the_memory_with_nulls() {
    let wide: Value = (0..1000).map(|n| (format!("f{n}"), json!(true))).collect();
    let version = parse(JsonSchema, json!({"type": "array", "items": {"properties": wide}}));
    assert_error(&row(&version, format!("[{}{{}}]", "{},".repeat(20_000))), "128 MiB");
}
