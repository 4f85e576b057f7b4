//! A table in memory, whose columns and rows the tests compare as text and JSON.

mod binary;
mod encodings;
mod evolution;
mod json;
mod properties;

use super::evolve::NewColumn;
use super::{Batch, Message, Typing, Version, fixed_schema, missing_columns, names};
use arrow_array::cast::AsArray as _;
use arrow_array::types::{
    Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType,
};
use arrow_array::{Array, StructArray};
use arrow_schema::DataType;
use danube_schema::{NoReferences, SchemaType};
use iceberg::spec::{ListType, MapType, NestedField, NestedFieldRef, Schema, StructType, Type};
use serde_json::{Value, json};

fn parse(kind: SchemaType, definition: impl ToString) -> Version {
    Version::parse(kind, definition.to_string().as_bytes(), &NoReferences).unwrap()
}

fn object(properties: Value) -> Version {
    parse(SchemaType::JsonSchema, json!({"type": "object", "properties": properties}))
}

/// Returns a table that has had the columns of these versions added in turn.
fn table(versions: &[&Version]) -> Schema {
    versions.iter().fold(fixed_schema(), |table, version| {
        let table = add(&table, &missing_columns(&table, version));
        assert!(missing_columns(&table, version).is_empty());
        table
    })
}

fn add(table: &Schema, new: &[NewColumn]) -> Schema {
    fn rebuild(
        old: &[NestedFieldRef],
        parent: Option<&str>,
        new: &[NewColumn],
        last_id: &mut i32,
    ) -> Vec<NestedFieldRef> {
        let added = new.iter().filter(|new| new.parent.as_deref() == parent).map(|new| &new.field);
        let rebuild_one = |mut field: NestedField| {
            if field.id == 0 {
                *last_id += 1;
                field.id = *last_id;
            }
            let path = names::path(parent, &field.name);
            let mut below = |old: &[NestedFieldRef]| rebuild(old, Some(&path), new, last_id);
            *field.field_type = match (*field.field_type).clone() {
                Type::Struct(of) => Type::Struct(StructType::new(below(of.fields()))),
                Type::List(of) => Type::List(ListType::new(below(&[of.element_field]).remove(0))),
                Type::Map(of) => Type::Map(MapType::new(
                    below(&[of.key_field]).remove(0),
                    below(&[of.value_field]).remove(0),
                )),
                scalar => scalar,
            };
            field.into()
        };
        old.iter().map(|field| &**field).chain(added).cloned().map(rebuild_one).collect()
    }
    let fields = rebuild(table.as_struct().fields(), None, new, &mut table.highest_field_id());
    let table = Schema::builder().with_fields(fields).build().unwrap();
    // Only what a catalog stores survives a restart.
    serde_json::from_value(serde_json::to_value(table).unwrap()).unwrap()
}

/// Describes the columns after the fixed ones.
fn columns(table: &Schema) -> String {
    fn list(fields: &[NestedFieldRef]) -> String {
        fields.iter().map(|of| format!("{} {}", of.name, show(of))).collect::<Vec<_>>().join(", ")
    }
    fn show(field: &NestedField) -> String {
        match &*field.field_type {
            Type::Struct(of) => format!("({})", list(of.fields())),
            Type::List(of) => format!("[{}]", show(&of.element_field)),
            Type::Map(of) => format!("{{{}}}", show(&of.value_field)),
            scalar => scalar.to_string().replace(' ', ""),
        }
    }
    list(&table.as_struct().fields()[super::fixed::FIXED.len()..])
}

/// Converts a value to JSON, leaving out the null fields of structs.
fn cell(array: &dyn Array, at: usize) -> Value {
    let all = |array: &dyn Array| (0..array.len()).map(|at| cell(array, at)).collect::<Vec<_>>();
    match array.data_type() {
        _ if array.is_null(at) => Value::Null,
        DataType::Boolean => array.as_boolean().value(at).into(),
        DataType::Int64 => array.as_primitive::<Int64Type>().value(at).into(),
        DataType::Float64 => array.as_primitive::<Float64Type>().value(at).into(),
        DataType::Date32 => array.as_primitive::<Date32Type>().value(at).into(),
        DataType::Timestamp(..) => {
            array.as_primitive::<TimestampMicrosecondType>().value(at).into()
        }
        DataType::Decimal128(..) => {
            array.as_primitive::<Decimal128Type>().value_as_string(at).into()
        }
        DataType::Utf8 => array.as_string::<i32>().value(at).into(),
        DataType::LargeBinary => array.as_binary::<i64>().value(at).into(),
        DataType::List(_) => all(&array.as_list::<i32>().value(at)).into(),
        DataType::Map(..) => all(&array.as_map().value(at))
            .iter()
            .map(|entry| (entry["key"].as_str().unwrap(), entry["value"].clone()))
            .collect(),
        _ => {
            let of = array.as_struct();
            let cells = of.columns().iter().map(|column| cell(column, at));
            of.column_names().into_iter().zip(cells).filter(|(_, cell)| !cell.is_null()).collect()
        }
    }
}

fn finish(batch: &mut Batch) -> Vec<Value> {
    let rows = StructArray::from(batch.finish().unwrap());
    rows.to_data().validate_full().unwrap();
    (0..rows.len()).map(|at| cell(&rows, at)).collect()
}

/// Returns each row's typed columns and `error`, with `"payload": true` if it kept its payload.
fn rows(table: &Schema, version: &Version, payloads: &[impl AsRef<[u8]>]) -> Vec<Value> {
    let mut batch = Batch::new(table).unwrap();
    for payload in payloads {
        batch.push(
            &Message { payload: payload.as_ref(), ..Message::default() },
            Typing::By(version),
        );
    }
    let mut rows = finish(&mut batch);
    assert_eq!(rows.len(), payloads.len());
    for (row, payload) in rows.iter_mut().zip(payloads) {
        let row = row.as_object_mut().unwrap();
        row.retain(|name, _| {
            !["topic", "offset", "publish_time", "producer_name"].contains(&&**name)
        });
        if let Some(kept) = row.get_mut("payload") {
            assert_eq!(std::mem::replace(kept, true.into()), json!(payload.as_ref()));
        }
        if row.contains_key("error") {
            assert_eq!(row.keys().collect::<Vec<_>>(), ["error", "payload"]);
        }
    }
    rows
}

fn row(version: &Version, payload: impl AsRef<[u8]>) -> Value {
    rows(&table(&[version]), version, &[payload]).remove(0)
}

#[track_caller]
fn assert_error(row: &Value, part: &str) {
    assert!(row["error"].as_str().is_some_and(|error| error.contains(part)), "{row}");
}

#[test]
fn the_fixed_columns_hold_the_message() {
    let message = Message {
        topic: "/a/b",
        offset: 7,
        publish_time_ms: 86_400_001,
        producer_name: "p",
        routing_key: Some(""),
        schema_id: Some(3),
        schema_version: Some(2),
        attributes: &[("z", "\""), ("a", "1")],
        payload: b"",
    };
    let mut batch = Batch::new(&fixed_schema()).unwrap();
    assert!(batch.push(&message, Typing::Untyped));
    assert!(batch.len() == 1 && batch.size() > 0);
    let expected = json!({
        "topic": "/a/b", "offset": 7, "publish_time": 86_400_001_000_i64, "producer_name": "p",
        "routing_key": "", "schema_id": 3, "schema_version": 2, "payload": [],
        "attributes_json": r#"{"a":"1","z":"\""}"#,
    });
    assert_eq!(finish(&mut batch), [expected]);
    assert!(batch.is_empty());

    assert!(!batch.push(&message, Typing::Failed("no version 2")));
    assert!(!batch.push(&Message { publish_time_ms: u64::MAX, ..message }, Typing::Untyped));
    assert!(!batch.push(&Message { schema_id: Some(u64::MAX), ..message }, Typing::Untyped));
    let rows = finish(&mut batch);
    assert_error(&rows[0], "no version 2");
    assert_error(&rows[1], "publish time 18446744073709551615 ms");
    assert_error(&rows[2], "schema id 18446744073709551615");
}
