//! Round-trip tests for encoding and decoding with schemas.

use super::*;

fn schema_of(kind: &str, definition: &str) -> Schema {
    Schema::from_response(GetSchemaResponse {
        schema_id: 1,
        version: 3,
        subject: "orders".to_owned(),
        schema_type: kind.to_owned(),
        definition: Bytes::copy_from_slice(definition.as_bytes()),
        ..GetSchemaResponse::default()
    })
}

fn error_text<T: std::fmt::Debug>(outcome: Result<T, Error>) -> String {
    outcome.expect_err("the value does not match the schema").to_string()
}

#[test]
fn json_round_trips() {
    let lists = schema_of("json_schema", r#"{"type": "array", "items": {"type": "integer"}}"#);
    let payload = lists.encode(&[1, 2]).expect("a list of integers");
    assert_eq!(payload, "[1,2]");
    assert_eq!(lists.decode::<Vec<u32>>(&payload).expect("the payload decodes"), [1, 2]);
}

#[cfg(feature = "schemas")]
#[test]
fn invalid_values_fail_to_encode_and_decode() {
    let lists = schema_of("json_schema", r#"{"type": "array", "items": {"type": "integer"}}"#);
    let written = error_text(lists.encode(&["no number"]));
    assert!(written.contains("version 3 of schema `orders`"), "{written}");
    error_text(lists.decode::<Vec<String>>(br#"["no number"]"#));
    let number = error_text(schema_of("number", "").encode(&2.5));
    assert!(number.ends_with("cannot be encoded from JSON; provide the raw bytes"), "{number}");
    assert!(error_text(schema_of("avro", "{").encode(&1)).contains("version 3 of schema `orders`"));
}

#[cfg(feature = "schemas")]
#[test]
fn avro_protobuf_and_text_are_encoded() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Order {
        id: i32,
        note: String,
    }
    let order = Order { id: 7, note: "two".to_owned() };
    let avro = schema_of(
        "avro",
        r#"{"type": "record", "name": "Order", "fields": [
            {"name": "id", "type": "int"}, {"name": "note", "type": "string"}]}"#,
    );
    let payload = avro.encode(&order).expect("an order");
    assert_eq!(payload, &[14, 6, b't', b'w', b'o'][..], "a bare datum");
    assert_eq!(avro.decode::<Order>(&payload).expect("the payload decodes"), order);
    let protobuf = schema_of(
        "protobuf",
        r#"syntax = "proto3"; message Order { int32 id = 1; string note = 2; }"#,
    );
    let payload = protobuf.encode(&order).expect("an order");
    assert_eq!(payload, &[8, 7, 18, 3, b't', b'w', b'o'][..]);
    assert_eq!(protobuf.decode::<Order>(&payload).expect("the payload decodes"), order);
    let text = schema_of("string", "");
    assert_eq!(text.encode("17").expect("a text"), "17");
    assert_eq!(text.decode::<String>(b"17").expect("a text"), "17");
}

#[cfg(feature = "schemas")]
#[test]
fn the_target_type_chooses_the_form_of_a_logical_type() {
    use serde_json::{Value, json};
    use std::collections::BTreeMap;
    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Payment<Amount, At> {
        amount: Amount,
        at: Option<At>,
        days: BTreeMap<u32, Vec<At>>,
    }
    let schema = schema_of(
        "avro",
        r#"{"type": "record", "name": "Payment", "fields": [
            {"name": "amount", "type": {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}},
            {"name": "at", "type": ["null", {"type": "long", "logicalType": "timestamp-millis"}]},
            {"name": "days", "type": {"type": "map", "values":
                {"type": "array", "items": {"type": "int", "logicalType": "date"}}}}]}"#,
    );
    let natural =
        json!({"amount": "12.50", "at": "1970-01-01T00:00:01Z", "days": {"7": ["1970-01-03"]}});
    let numbers = json!({"amount": "12.50", "at": 1000, "days": {"7": [2]}});
    let payload = schema.encode(&natural).expect("fits");
    assert_eq!(payload[..3], [4, 0x04, 0xE2], "unscaled 1250");
    assert_eq!(schema.encode(&numbers).expect("fits"), payload);

    let as_numbers = Payment { amount: 12.5, at: Some(1000), days: [(7, vec![2])].into() };
    assert_eq!(schema.decode::<Payment<f64, i64>>(&payload).expect("fits"), as_numbers);
    let as_text: Payment<String, String> = schema.decode(&payload).expect("fits");
    assert_eq!(as_text, serde_json::from_str(&natural.to_string()).expect("the same shape"));
    assert_eq!(schema.decode::<Value>(&payload).expect("fits"), numbers);

    let decoded_as = |form| schema.decode_as::<Value>(&payload, form).expect("fits");
    assert_eq!(decoded_as(crate::AvroJson::Natural), natural);
    assert_eq!(decoded_as(crate::AvroJson::Underlying)["amount"], "\u{4}â");
}
