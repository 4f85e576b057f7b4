//! New versions, taken names and tables that others have changed.

use super::{add, assert_error, columns, object, rows, table};
use crate::rows::evolve::NewColumn;
use crate::rows::{check, check_version, fixed_schema};
use iceberg::spec::{NestedField, PrimitiveType, Schema, StructType, Type};
use serde_json::json;

#[test]
fn new_fields_are_added_at_any_depth_and_removed_ones_stay() {
    let version = |name: &str| {
        let inner = json!({"properties": {name: {"type": "integer"}}});
        let map = json!({"type": "object", "additionalProperties": inner});
        object(json!({"l": {"type": "array", "items": map}, name: inner}))
    };
    let old = version("x");
    let new = version("y");
    let both = table(&[&old, &new]);
    assert_eq!(columns(&both), "l [{(x long, y long)}], x (x long), y (y long)");
    let value = json!({"l": [{"k": {"y": 1}}], "y": {"y": 2}});
    assert_eq!(rows(&both, &new, &[value.to_string()])[0], value);
    assert_eq!(rows(&table(&[&old]), &new, &[value.to_string()])[0]["payload"], true);
}

#[test]
fn a_field_keeps_its_column_when_another_takes_its_name() {
    let old = object(json!({"": {}, "Topic": {}, "a.b": {}, "id": {}, "offset": {}}));
    let new = object(json!({"ID": {}, "a_b": {}, "id": {}, "offset": {}, "value_offset": {}}));
    let table = table(&[&old, &new]);
    assert_eq!(
        columns(&table).replace(" string", ""),
        "value_, value_Topic, a_b, id, value_offset, value_ID, value_a_b, value_value_offset"
    );
    assert_eq!(
        rows(&table, &new, &[r#"{"ID":1,"id":2,"offset":3,"value_offset":4}"#]),
        [json!({"value_ID": "1", "id": "2", "value_offset": "3", "value_value_offset": "4"})]
    );
}

#[test]
fn a_changed_type_is_an_error_only_for_messages_that_have_the_field() {
    let [long, double] = ["integer", "number"].map(|of| object(json!({"a": {"type": of}})));
    let narrow = table(&[&long, &double]);
    let conflict = "column `a` is long, but the schema has double";
    assert_eq!(check_version(&narrow, &double).unwrap_err().to_string(), conflict);
    let found = rows(&narrow, &double, &[r#"{"a":1.5}"#, "{}"]);
    assert_error(&found[0], conflict);
    assert_eq!(found[1], json!({}));
    assert_eq!(rows(&table(&[&double]), &long, &[r#"{"a":1}"#]), [json!({"a": 1.0})]);
}

#[test]
fn an_open_object_that_gains_fields_stays_json() {
    let old = object(json!({"a": {"type": "object"}}));
    let new = object(json!({"a": {"properties": {"x": {}}}}));
    let found = rows(&table(&[&old, &new]), &new, &[r#"{"a":{"x":1}}"#]);
    assert_eq!(found, [json!({"a": r#"{"x":1}"#})]);
}

#[test]
fn optional_columns_of_other_writers_are_null() {
    let inner = NestedField::required(0, "id", Type::Primitive(PrimitiveType::Uuid));
    let field = NestedField::optional(0, "a", Type::Struct(StructType::new(vec![inner.into()])));
    let table = add(&fixed_schema(), &[NewColumn { parent: None, field }]);
    let version = object(json!({"a": {"properties": {"id": {}}}}));
    let found = rows(&table, &version, &["{}", r#"{"a":{}}"#]);
    assert_eq!(found[0], json!({}));
    assert_error(&found[1], "`a.id` is required");
}

#[test]
fn conflicting_columns_are_named() {
    let long = |id, name| NestedField::required(id, name, PrimitiveType::Long.into()).into();
    let table = Schema::builder().with_fields([long(1, "publish_time"), long(2, "mine")]);
    let conflict = check(&table.build().unwrap()).unwrap_err().to_string();
    for part in ["`topic` (string) is missing", "`publish_time` is long", "`mine` is required"] {
        assert!(conflict.contains(part), "{conflict}");
    }
}

#[test]
fn a_field_with_a_changed_name_does_not_take_the_column_of_a_removed_field() {
    let old = object(json!({"a_b": {}}));
    let new = object(json!({"a.b": {}}));
    assert_eq!(columns(&table(&[&old, &new])), "a_b string, value_a_b string");
}
