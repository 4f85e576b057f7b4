//! Tests which changes stop a producer that encodes its old values with the new schema. The encoder
//! is the judge: it must refuse the sample value exactly if the comparison predicts a refusal.

use danube_schema::{NoReferences, PayloadLimits, Schema, SchemaType, refusal_of_values};
use serde_json::{Value, json};

#[track_caller]
fn assert_refusal(kind: SchemaType, old: &str, new: &str, value: &Value, why: Option<&str>) {
    let parse = |text: &str| Schema::parse(kind, text.as_bytes(), &NoReferences).expect(text);
    let old_schema = parse(old);
    let new_schema = parse(new);
    let found = refusal_of_values(&old_schema, &new_schema);
    match (&found, why) {
        (Some(found), Some(why)) => assert!(found.contains(why), "{old} to {new}: {found}"),
        _ => assert_eq!(found.as_deref(), why, "{old} to {new}"),
    }
    let limits = PayloadLimits::default();
    old_schema.encode(value, &limits).expect("the value fits the old schema");
    assert_eq!(new_schema.encode(value, &limits).is_err(), why.is_some(), "{value} for {new}");
}

fn record(fields: &Value) -> Value {
    json!({"type": "record", "name": "R", "fields": fields})
}

#[test]
fn an_avro_record_must_keep_its_fields_and_require_no_others() {
    let id = json!({"name": "id", "type": "long"});
    let name = json!({"name": "name", "type": "string"});
    let optional = json!({"name": "name", "type": "string", "default": ""});
    let renamed = json!({"name": "customer", "type": "string", "aliases": ["name"]});
    let short = json!({"id": 1});
    let long = json!({"id": 1, "name": "Ann"});
    for (old, new, value, why) in [
        (json!([id]), json!([id, optional]), &short, None),
        (json!([id, name]), json!([optional, id]), &long, None),
        (json!([id, name]), json!([id]), &long, Some("`name` is removed or renamed")),
        (json!([id, name]), json!([id, renamed]), &long, Some("`name` is removed or renamed")),
        (json!([id]), json!([id, name]), &short, Some("`name` must now be given")),
        (json!([id, optional]), json!([id, name]), &short, Some("`name` must now be given")),
    ] {
        let old = record(&old);
        let new = record(&new);
        assert_refusal(SchemaType::Avro, &old.to_string(), &new.to_string(), value, why);
        let nested = |of: &Value| json!({"type": "array", "items": ["null", of]}).to_string();
        assert_refusal(SchemaType::Avro, &nested(&old), &nested(&new), &json!([value]), why);
    }
}

#[test]
fn an_avro_field_must_keep_its_values() {
    let symbols =
        |symbols: &[&str]| json!({"type": "enum", "name": "E", "symbols": symbols, "default": "A"});
    let logical = |base: &str, name: &str| json!({"type": base, "logicalType": name});
    let decimal = |precision: u32, scale: u32| {
        let mut decimal = logical("bytes", "decimal");
        decimal["precision"] = precision.into();
        decimal["scale"] = scale.into();
        decimal
    };
    let millis = logical("long", "timestamp-millis");
    let time = json!("2026-03-01T12:30:00Z");
    let other_type = Some("field `f` has another type");
    for (old, new, value, why) in [
        (json!("int"), json!("long"), json!(7), None),
        (json!("long"), json!(["null", "double"]), json!(7), None),
        (json!("long"), json!("int"), json!(1_u64 << 40), other_type),
        (json!(["null", "long"]), json!("long"), json!(null), other_type),
        (json!("string"), json!("bytes"), json!("€"), other_type),
        (json!("string"), logical("string", "uuid"), json!("x"), other_type),
        (symbols(&["A"]), symbols(&["A", "B"]), json!("A"), None),
        (symbols(&["A"]), json!("string"), json!("A"), None),
        (symbols(&["A", "B"]), symbols(&["A"]), json!("B"), Some("can no longer be `B`")),
        (millis.clone(), logical("long", "timestamp-micros"), time.clone(), None),
        (millis, json!("long"), time, other_type),
        (decimal(4, 2), decimal(6, 3), json!("12.25"), None),
        (decimal(4, 2), decimal(4, 3), json!("12.25"), other_type),
    ] {
        let with_field = |of: Value| record(&json!([{"name": "f", "type": of}])).to_string();
        let value = json!({"f": value});
        assert_refusal(SchemaType::Avro, &with_field(old), &with_field(new), &value, why);
    }
}

#[test]
fn recursive_avro_types_are_compared() {
    let list = |of: &str| {
        let fields = json!([{"name": "next", "type": ["null", "R"]}, {"name": "n", "type": of}]);
        record(&fields).to_string()
    };
    let value = json!({"next": {"next": null, "n": 1}, "n": 2});
    assert_refusal(SchemaType::Avro, &list("int"), &list("long"), &value, None);
    assert_refusal(SchemaType::Avro, &list("int"), &list("string"), &value, Some("field `n`"));
}

#[test]
fn a_json_schema_must_accept_the_old_documents() {
    let old = r#"{"type": "object", "properties": {"id": {"type": "integer"}}}"#;
    let wider = r#"{"type": "object", "properties": {"id": {}, "note": {"type": "string"}}}"#;
    let required = r#"{"type": "object", "required": ["note"]}"#;
    let closed = r#"{"type": "object", "additionalProperties": false}"#;
    for (new, why) in [(wider, None), (required, Some("refuses {")), (closed, Some("refuses {"))] {
        assert_refusal(SchemaType::JsonSchema, old, new, &json!({"id": 1}), why);
    }
}

#[test]
fn a_protobuf_message_must_keep_its_names() {
    let file = |fields: &str, values: &str| {
        format!(
            "syntax = \"proto3\"; message Order {{ Line line = 1; Order next = 2; }} \
             message Line {{ {fields} }} enum State {{ NEW = 0; {values} }}"
        )
    };
    let old = file("int32 count = 1; State state = 2;", "PAID = 1;");
    let value = json!({"line": {"count": -1, "state": "PAID"}});
    for (fields, values, why) in [
        ("int64 count = 1; State state = 2; string note = 3;", "PAID = 1; SENT = 2;", None),
        ("reserved 1; State state = 2;", "PAID = 1;", Some("`count` is removed or renamed")),
        ("int32 amount = 1; State state = 2;", "PAID = 1;", Some("`count` is removed or renamed")),
        ("uint32 count = 1; State state = 2;", "PAID = 1;", Some("`count` has another type")),
        ("repeated int32 count = 1; State state = 2;", "PAID = 1;", Some("has another type")),
        ("int32 count = 1; State state = 2;", "SETTLED = 1;", Some("can no longer be `PAID`")),
    ] {
        assert_refusal(SchemaType::Protobuf, &old, &file(fields, values), &value, why);
    }
}
