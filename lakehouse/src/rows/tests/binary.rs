//! Avro, Protobuf and the schema types without a definition.

use super::{assert_error, columns, parse, row, table};
use danube_schema::SchemaType::{self, Avro, Protobuf};
use danube_schema::{NoReferences, PayloadLimits, Schema};
use serde_json::{Value, json};

pub(super) const MESSAGE: &str = r#"syntax = "proto3";
import "google/protobuf/any.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
message M {
  uint64 big_id = 1; optional float f = 2; E e = 3; map<int32, E> m = 4; repeated bytes b = 5;
  M next = 6; google.protobuf.Timestamp t = 7; google.protobuf.StringValue w = 8;
  oneof choice { Nothing none = 9; google.protobuf.Struct s = 10; }
  google.protobuf.Any any = 11;
}
message Nothing {}
enum E { A = 0; B = 1; }"#;

fn encoded_row(kind: SchemaType, definition: &str, value: Value) -> Value {
    let schema = Schema::parse(kind, definition.as_bytes(), &NoReferences).unwrap();
    row(&parse(kind, definition), schema.encode(&value, &PayloadLimits::default()).unwrap())
}

pub(super) fn record(of: Value) -> String {
    json!({"type": "record", "name": "R", "fields": [{"name": "a", "type": of}]}).to_string()
}

fn logical(of: &str, name: &str) -> Value {
    json!({"type": of, "logicalType": name})
}

fn decimal(precision: u32) -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": 2})
}

fn empty(name: &str) -> Value {
    json!({"type": "record", "name": name, "fields": []})
}

#[test]
fn each_avro_type_has_its_column() {
    for (of, column, written, read) in [
        (json!(["null", "long"]), "long", json!(i64::MIN), json!(i64::MIN)),
        (json!("float"), "double", json!(0.1), json!(0.1)),
        (json!("bytes"), "binary", json!("\u{ff}"), json!([255])),
        (json!({"type": "enum", "name": "E", "symbols": ["X"]}), "string", json!("X"), json!("X")),
        (decimal(38), "decimal(38,2)", json!("-100.50"), json!("-100.50")),
        (decimal(39), "string", json!("1.50"), json!("1.50")),
        (logical("int", "date"), "date", json!(-3), json!(-3)),
        (logical("long", "timestamp-millis"), "timestamptz", json!(-1), json!(-1000)),
        (logical("int", "time-millis"), "string", json!(1000), json!("00:00:01")),
        (json!({"type": "array", "items": "boolean"}), "[boolean]", json!([true]), json!([true])),
        (json!({"type": "map", "values": "int"}), "{long}", json!({"$k": 1}), json!({"$k": 1})),
        (json!(["string", "long"]), "string", json!(i64::MAX), json!(i64::MAX.to_string())),
        (json!(["null", "R"]), "string", json!({"a": null}), json!(r#"{"a":null}"#)),
        (empty("E"), "string", json!({}), json!("{}")),
    ] {
        let schema = record(of);
        assert_eq!(columns(&table(&[&parse(Avro, &schema)])), format!("a {column}"));
        assert_eq!(encoded_row(Avro, &schema, json!({"a": written})), json!({"a": read}));
    }
}

#[test]
fn avro_loses_nothing() {
    let nanos = record(logical("long", "timestamp-nanos"));
    assert_eq!(encoded_row(Avro, &nanos, json!({"a": 1001})), json!({"a": 1, "payload": true}));
    let events = parse(Avro, record(json!([empty("Opened"), empty("Closed")])));
    assert_eq!(row(&events, [2]), json!({"a": "{}", "payload": true}));
    assert_error(&row(&events, [2, 0]), "left over");
    assert_error(&row(&parse(Avro, record(decimal(2))), [2, 100]), "decimal");
    let millis = record(logical("long", "timestamp-millis"));
    assert_error(&encoded_row(Avro, &millis, json!({"a": i64::MAX})), "timestamptz");
}

#[test]
fn avro_with_too_many_values_becomes_an_error_row() {
    let schema = record(json!({"type": "array", "items": "boolean"}));
    let row_of = |len: usize| encoded_row(Avro, &schema, json!({"a": vec![true; len]}));
    assert_eq!(row_of(399_000)["a"].as_array().map(Vec::len), Some(399_000));
    assert_error(&row_of(400_000), "than the limit allows");
}

#[test]
fn each_protobuf_type_has_its_column() {
    assert_eq!(
        columns(&table(&[&parse(Protobuf, MESSAGE)])),
        "big_id long, f double, e string, m {string}, b [binary], next string, t timestamptz, \
         w string, none string, s string, any (type_url string, value binary)"
    );
    let written = json!({
        "big_id": 5, "f": 0.1, "e": 7, "m": {"-1": "B"}, "b": ["/w=="], "next": {"big_id": 1},
        "t": "1970-01-01T00:00:01Z", "w": "", "s": {"k": true},
    });
    let read = json!({
        "big_id": 5, "f": 0.1, "e": "7", "m": {"-1": "B"}, "b": [[255]],
        "next": r#"{"big_id":"1"}"#, "t": 1_000_000, "w": "", "s": r#"{"k":true}"#,
    });
    assert_eq!(encoded_row(Protobuf, MESSAGE, written), read);
}

#[test]
fn protobuf_loses_nothing() {
    let version = parse(Protobuf, MESSAGE);
    assert_eq!(row(&version, []), json!({"big_id": 0, "e": "A", "m": {}, "b": []}));
    // Field 15 at the top and inside `next`, and a timestamp of one nanosecond.
    for payload in [&[0x78, 1][..], &[0x32, 2, 0x78, 1], &[0x3a, 2, 0x10, 1]] {
        let row = row(&version, payload);
        assert!(row["payload"] == true && row["e"] == "A", "{row}");
    }
    let any_in_next = [0x32, 5, 0x5a, 3, 0x12, 1, 0xff];
    assert_eq!(row(&version, any_in_next)["next"], r#"{"any":{"value":"/w=="}}"#);
    assert_error(&encoded_row(Protobuf, MESSAGE, json!({"big_id": u64::MAX})), "`/big_id`");
}

#[test]
fn types_that_multiply_give_a_bounded_number_of_columns() {
    let levels = (0..40).map(|n| format!("message M{n} {{ M{0} a = 1; M{0} b = 2; }}", n + 1));
    let text = format!("syntax = \"proto3\"; {} message M40 {{}}", levels.collect::<String>());
    assert_eq!(table(&[&parse(Protobuf, text)]).highest_field_id(), 2010);
}

#[test]
fn text_is_a_column_and_numbers_and_bytes_stay_payloads() {
    assert_eq!(row(&parse(SchemaType::String, ""), "é"), json!({"value": "é"}));
    assert_error(&row(&parse(SchemaType::String, ""), [255]), "UTF-8");
    for kind in [SchemaType::Number, SchemaType::Bytes] {
        assert_eq!(row(&parse(kind, ""), [0; 4]), json!({"payload": true}));
    }
}
