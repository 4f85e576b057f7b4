//! Definitions within the length limit that could take minutes, use gigabytes or overflow the
//! stack. As in `hostile`, no time is measured: a missing limit makes the test hang.

use crate::{LENIENT, avro, check_pair, describe, json, parse_error, proto};
use danube_schema::{Compatibility, NoReferences, PayloadLimits, Schema, SchemaType};
use serde_json::{Map, Value, json as j};

fn large_patterns() -> impl Iterator<Item = String> {
    (0..256).map(|at| format!(r"^\p{{L}}{{15}}{at}$"))
}

#[test]
fn many_large_patterns_are_accepted_and_enforced() {
    let properties: Map<String, Value> = (large_patterns().enumerate())
        .map(|(at, pattern)| (format!("p{at:03}"), j!({"pattern": pattern})))
        .collect();
    let schema = json(&j!({"properties": properties}));
    let accepts = |letters: usize| {
        let payload = j!({"p255": format!("{}255", "é".repeat(letters))}).to_string();
        schema.validate(payload.as_bytes(), &PayloadLimits::default()).is_ok()
    };
    assert!(accepts(15) && !accepts(14));
}

#[test]
fn patterns_that_cannot_be_compiled_cheaply_are_refused() {
    let names: Map<String, Value> = large_patterns().map(|pattern| (pattern, j!(true))).collect();
    for (schema, reason) in [
        (j!({"patternProperties": names}), "compiled `patternProperties`"),
        (j!({"pattern": format!("[{}]", r"\p{L}".repeat(50_000))}), "character classes"),
        (j!({"pattern": format!("{}(", r"\d".repeat(50_000))}), "is not valid"),
    ] {
        let refused = parse_error(SchemaType::JsonSchema, &schema.to_string());
        assert!(refused.contains(reason) && refused.len() < 500, "{refused}");
    }
}

#[test]
fn a_json_schema_that_expands_excessively_is_refused() {
    let level = |at: u32| {
        let next = j!({"$ref": format!("#/$defs/d{}", at + 1)});
        (format!("d{at}"), j!({"allOf": [next, next]}))
    };
    let defs: Map<String, Value> = (0..40).map(level).chain([("d40".to_owned(), j!({}))]).collect();
    let many: Map<String, Value> = (0..20_000).map(|at| (format!("p{at}"), j!({}))).collect();
    for (schema, reason) in [
        (j!({"$ref": "#/$defs/d0", "$defs": defs, "unevaluatedProperties": false}), "unevaluated"),
        (j!({"properties": {"k".repeat(200_000): {"properties": many}}}), "JSON pointers"),
    ] {
        let refused = parse_error(SchemaType::JsonSchema, &schema.to_string());
        assert!(refused.contains(reason), "{refused}");
    }
}

#[test]
fn a_proto_file_with_very_many_errors_is_refused_with_the_first() {
    let fields: String = (20_000..45_000).map(|at| format!("X f{at}={at};")).collect();
    let refused =
        parse_error(SchemaType::Protobuf, &format!("syntax=\"proto3\";message M{{{fields}}}"));
    assert!(refused.contains("'X' is not defined"), "{refused}");
}

#[test]
fn comparing_a_very_wide_one_of_stops_at_the_work_limit() {
    let union =
        |from: u32| j!({"oneOf": (from..3_000).map(|at| j!({"minimum": at})).collect::<Vec<_>>()});
    let verdict = check_pair(Compatibility::Backward, LENIENT, &json(&union(0)), &json(&union(1)));
    assert!(describe(&verdict).contains("more work"), "{}", describe(&verdict));
}

#[test]
fn avro_defaults_that_take_exponential_time_to_check_are_refused() {
    let mut default = j!("fits no branch");
    for _ in 0..60 {
        default = j!({"n": default});
    }
    let definition = j!({"type": "record", "name": "A",
        "fields": [{"name": "n", "default": default, "type": [
        "A", {"type": "record", "name": "B", "fields": [{"name": "n", "type": ["A", "B"]}]}]}]});
    assert!(parse_error(SchemaType::Avro, &definition.to_string()).contains("steps to check"));
}

#[test]
fn a_huge_namespace_is_rejected_in_new_definitions_but_accepted_in_stored_ones() {
    let namespace = "n".repeat(200_000);
    let fields: Vec<Value> =
        (0..100).map(|at| j!({"name": format!("f{at}"), "type": "int"})).collect();
    let record = j!({"type": "record", "name": "R", "namespace": namespace, "fields": fields});
    let messages: String = (0..100).map(|at| format!("message M{at} {{}}")).collect();
    for (kind, definition) in [
        (SchemaType::Avro, record.to_string()),
        (SchemaType::Protobuf, format!("{messages} package {namespace};")),
    ] {
        assert!(parse_error(kind, &definition).contains("full names"), "{kind}");
        Schema::parse_stored(kind, definition.as_bytes(), &NoReferences).expect("readable");
    }
}

#[test]
fn a_chain_of_avro_records_does_not_overflow_the_stack() {
    let chain = |holder: &str| {
        let link = |at: u32| {
            let next = if at == 0 { "int".to_owned() } else { format!("R{}", at - 1) };
            j!(
                {
                    "type": "record",
                    "name": format!("R{at}"),
                    "fields": [{"name": "n", "type": next}]
                }
            )
        };
        let links: Vec<Value> = [j!("null")].into_iter().chain((0..6_000).map(link)).collect();
        avro(&j!({"type": "record", "name": "Top", "fields": [
            {"name": holder, "type": links, "default": null}, {"name": "last", "type": "R5999"}]}))
    };
    let verdict = check_pair(Compatibility::Backward, LENIENT, &chain("a"), &chain("b"));
    assert_eq!(verdict.breaks[0].rule, "undecided");
}

#[test]
fn a_chain_of_protobuf_messages_is_compared_to_its_end() {
    let chain = |last: &str| {
        let links: String =
            (0..8_000).map(|at| format!("message M{at}{{M{} n=1;}}", at + 1)).collect();
        proto(&format!("syntax=\"proto3\";{links}message M8000{{{last} n=1;}}"))
    };
    let verdict = check_pair(Compatibility::Backward, LENIENT, &chain("int32"), &chain("string"));
    assert_eq!(verdict.breaks[0].path, "M8000.1");
}

#[test]
fn many_reserved_ranges_are_compared() {
    let reserved = |from: u32| {
        let ranges: Vec<String> =
            (from..3_000).map(|at| format!("{} to {}", at * 2_000, at * 2_000 + 1_500)).collect();
        proto(&format!("syntax=\"proto3\";message M{{reserved {};}}", ranges.join(",")))
    };
    let verdict = check_pair(Compatibility::Backward, LENIENT, &reserved(20), &reserved(21));
    assert_eq!(verdict.warnings.len(), 1, "{}", describe(&verdict));
}
