//! Properties over generated schemas and payloads.

use super::{binary, object, parse, rows, table};
use crate::rows::scalars;
use crate::rows::value::Cell;
use danube_schema::SchemaType;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Generates a JSON Schema and a generator of its values. Some integers do not fit a long.
fn schemas() -> impl Strategy<Value = (Value, BoxedStrategy<Value>)> {
    let integers = prop_oneof![6 => any::<i64>().prop_map(Value::from), 1 => Just(json!(u64::MAX))];
    let scalars = proptest::sample::select(vec![
        (json!({"type": "integer"}), integers.boxed()),
        (json!({"type": "number"}), (-1e30..1e30_f64).prop_map(Value::from).boxed()),
        (json!({"type": "boolean"}), any::<bool>().prop_map(Value::from).boxed()),
        (json!({"type": "string"}), ".{0,4}".prop_map(Value::from).boxed()),
    ]);
    scalars.prop_recursive(4, 24, 3, |inner| {
        let list = inner.clone().prop_map(|(of, values)| {
            (json!({"type": "array", "items": of}), vec(values, 0..3).prop_map(Value::from).boxed())
        });
        let map = inner.clone().prop_map(|(of, values)| {
            let values = btree_map(".?", values, 0..3).prop_map(Value::from_iter);
            (json!({"type": "object", "additionalProperties": of}), values.boxed())
        });
        let record = btree_map("a|key|value|element", inner, 1..4).prop_map(|fields| {
            let of: Value = fields.iter().map(|(name, (of, _))| (name, of.clone())).collect();
            let members: Vec<_> = fields
                .into_iter()
                .map(|(name, (_, values))| proptest::option::of((Just(name), values)))
                .collect();
            let values =
                members.prop_map(|members| Value::from_iter(members.into_iter().flatten()));
            (json!({"properties": of}), values.boxed())
        });
        prop_oneof![list, map, record]
    })
}

proptest! {
    #[test]
    fn rows_equal_their_payloads_and_error_rows_leave_no_trace(
        (schema, values) in schemas().prop_flat_map(|(of, values)| (Just(of), vec(values, 1..12)))
    ) {
        let version = object(json!({"a": schema}));
        let payloads: Vec<_> = values.iter().map(|a| json!({"a": a}).to_string()).collect();
        for (row, value) in rows(&table(&[&version]), &version, &payloads).iter().zip(values) {
            if value.to_string().contains(&u64::MAX.to_string()) {
                prop_assert!(row["error"].is_string());
            } else {
                prop_assert_eq!(row, &json!({"a": value}));
            }
        }
    }

    #[test]
    fn every_field_has_a_column_of_its_own_that_later_versions_do_not_move(
        names in vec(btree_set("(value[._])?(a|A|a[._]b|error|Error|)", 1..8), 1..4)
    ) {
        let versions: Vec<_> =
            names.iter().map(|of| object(of.iter().map(|name| (name, true)).collect())).collect();
        let versions: Vec<_> = versions.iter().collect();
        let last = table(&versions);
        let columns = last.as_struct().fields();
        let distinct: BTreeSet<_> = columns.iter().map(|of| of.name.to_lowercase()).collect();
        prop_assert_eq!(distinct.len(), columns.len());
        for (at, names) in names.iter().enumerate() {
            let payload = [Value::from_iter(names.iter().zip(0..)).to_string()];
            let found = rows(&last, versions[at], &payload);
            prop_assert!(found[0]["payload"].is_null());
            prop_assert_eq!(found[0].as_object().unwrap().len(), names.len());
            prop_assert_eq!(found, rows(&table(&versions[..=at]), versions[at], &payload));
        }
    }

    #[test]
    fn decimals_are_exact(unscaled in any::<i64>(), scale in 0..19_u32) {
        let text = format!("{unscaled}.00e-{scale}");
        prop_assert_eq!(scalars::decimal(&text, 19, scale), Some(Cell::Unscaled(unscaled.into())));
    }
}

#[test]
fn any_bytes_give_a_row_that_does_not_depend_on_its_neighbours() {
    let avro = binary::record(json!({"type": "array", "items": ["null", "R", "bytes", "long"]}));
    for version in [parse(SchemaType::Avro, avro), parse(SchemaType::Protobuf, binary::MESSAGE)] {
        let table = table(&[&version]);
        let byte = prop_oneof![0..7_u8, (1..12_u8).prop_map(|field| field * 8 + 2), any::<u8>()];
        proptest!(|(payloads in vec(vec(byte, 0..7), 1..8))| {
            let alone: Vec<_> =
                payloads.iter().flat_map(|of| rows(&table, &version, &[of])).collect();
            prop_assert_eq!(rows(&table, &version, &payloads), alone);
        });
    }
}
