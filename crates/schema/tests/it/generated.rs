//! JSON Schemas as generators and older tools write them: draft-04, look-around, recursive tagged
//! unions and `unevaluatedProperties`.

use crate::{LENIENT, STRICT, check_pair, describe, json, parse_error};
use danube_schema::{Compatibility, PayloadLimits, Schema, SchemaType};
use serde_json::{Value, json as j};
use std::collections::BTreeMap;

const DRAFT_04: &str = "http://json-schema.org/draft-04/schema#";
const DRAFT_07: &str = "http://json-schema.org/draft-07/schema#";

fn accepts(schema: &Schema, value: &Value) -> bool {
    schema.validate(value.to_string().as_bytes(), &PayloadLimits::default()).is_ok()
}

#[track_caller]
fn assert_compatible(old: &Value, new: &Value) {
    let verdict = check_pair(Compatibility::Backward, STRICT, &json(old), &json(new));
    assert!(verdict.is_compatible(), "{}", describe(&verdict));
}

/// Returns a document that is valid under `old` but not under `new`. Panics if none is reported.
#[track_caller]
fn witness(old: &Value, new: &Value) -> Value {
    let verdict = check_pair(Compatibility::Backward, STRICT, &json(old), &json(new));
    let witness = verdict.breaks.iter().find_map(|found| found.witness.clone());
    witness.unwrap_or_else(|| panic!("no witness: {}", describe(&verdict)))
}

#[test]
fn draft_04_is_registered_enforced_and_compared() {
    let price = |exclusive: bool| {
        j!({"$schema": DRAFT_04, "id": "http://example.com/price.json", "$ref": "#/definitions/top",
        "definitions": {
            "top": {"allOf": [{"$ref": "#amount"}], "const": "is not a keyword yet"},
            "amount": {
                "id": "#amount", "type": "integer", "minimum": 0, "exclusiveMinimum": exclusive
            }}})
    };
    assert!(accepts(&json(&price(true)), &j!(1)) && !accepts(&json(&price(true)), &j!(0)));
    assert_compatible(&price(true), &price(false));
    assert_eq!(witness(&price(false), &price(true)), j!(0));

    let later = j!({"type": "integer", "exclusiveMinimum": 0});
    let verdict = check_pair(Compatibility::Full, STRICT, &json(&price(true)), &json(&later));
    assert!(verdict.is_compatible(), "{}", describe(&verdict));
    assert_eq!(verdict.warnings[0].rule, "draft_04_integer");

    let undeclared = r#"{"minimum": 0, "exclusiveMinimum": true}"#;
    assert!(parse_error(SchemaType::JsonSchema, undeclared).contains(DRAFT_04));
}

#[test]
fn a_referenced_document_follows_its_own_draft() {
    let positive = j!({"$schema": DRAFT_04, "minimum": 0, "exclusiveMinimum": true});
    let registry =
        BTreeMap::from([("positive.json".to_owned(), positive.to_string().into_bytes())]);
    let schema = Schema::parse(SchemaType::JsonSchema, br#"{"$ref": "positive.json"}"#, &registry);
    let schema = schema.expect("accepted");
    assert!(accepts(&schema, &j!(1)) && !accepts(&schema, &j!(0)));
}

#[test]
fn keywords_are_compared_exactly_where_they_are_enforced() {
    let draft_06 = "http://json-schema.org/draft-06/schema#";
    let ignored = j!({"$schema": draft_06, "type": "integer", "if": true, "then": {"minimum": 1}});
    witness(&ignored, &j!({"minimum": 1}));
    witness(&j!({"type": "object"}), &j!({"dependencies": {"a": ["b"]}}));
}

#[test]
fn look_around_is_enforced_and_equal_patterns_are_equal() {
    let order = |pattern: &str, required: &[&str]| {
        j!({"type": "object", "required": required,
            "properties": {"total": {"type": "string", "pattern": pattern}},
            "patternProperties": {r"^(?!total$)\w+$": {"type": "integer"}}})
    };
    let number = "^(?![.]*$)[0-9.]+$";
    let schema = json(&order(number, &[]));
    assert!(accepts(&schema, &j!({"total": "1.5", "count": 1, "é": "not a word"})));
    assert!(!accepts(&schema, &j!({"count": "1"})));
    let fault = &schema.validate(br#"{"total": ".."}"#, &PayloadLimits::default()).unwrap_err()[0];
    assert!(fault.path == "/total" && fault.why.contains(number), "{fault}");

    assert_compatible(&order(number, &["total"]), &order(number, &[]));
    assert_compatible(&order(number, &[]), &order("^[0-9.]+$", &[]));
    assert_eq!(witness(&order("^[0-9.]+$", &[]), &order(number, &[])), j!({"total": "."}));
    witness(&order(number, &["total"]), &order(number, &["total", "count"]));
}

#[test]
fn backtracking_is_bounded_for_the_whole_payload() {
    let slow = r"^(a+)+\1b";
    let limits = PayloadLimits { work_max: 200_000, ..PayloadLimits::default() };
    let name = "a".repeat(40);
    for (schema, payload) in [
        (j!({"items": {"not": {"pattern": slow}}}), j!(vec!["a".repeat(8); 1_000])),
        (j!({"not": {"pattern": slow}}), j!(name)),
        (j!({"propertyNames": {"pattern": slow}}), j!({&name: 1})),
        (j!({"patternProperties": {slow: false}}), j!({&name: 1})),
    ] {
        let faults = json(&schema).validate(payload.to_string().as_bytes(), &limits).unwrap_err();
        assert!(faults[0].why.contains("more work"), "{schema}: {}", faults[0]);
    }
}

#[test]
fn references_reach_keys_with_special_characters() {
    let schema = json(&j!({"$schema": DRAFT_07,
        "definitions": {"List<Order> 1": {"type": "array"}},
        "patternProperties": {r"^\d$": {"type": "integer"}, "^[0-9]$": {"minimum": 1}},
        "properties": {
            "orders": {"$ref": "#/definitions/List<Order> 1"},
            "name": {"pattern": r"^[^[\]]+[\w-.]$"}},
        "additionalProperties": {"$ref": "#/properties/name"}}));
    assert!(accepts(&schema, &j!({"orders": [], "1": 1, "name": "ab"})));
    for wrong in [j!({"orders": 1}), j!({"1": 0}), j!({"1": 1.5}), j!({"other": "[a"})] {
        assert!(!accepts(&schema, &wrong), "{wrong}");
    }
    let schema = json(&j!({"patternProperties": {r"^\d$": {"type": "integer"}},
        "items": {"$ref": "#/patternProperties/%5E%5Cd$"}}));
    assert!(accepts(&schema, &j!([1])) && !accepts(&schema, &j!(["1"])));
}

/// A closed object whose `rule` is a recursive union of seven tagged branches.
fn policy() -> Value {
    let branch = |op: &str| {
        j!({"type": "object", "additionalProperties": false, "required": ["op"], "properties": {
            "op": {"const": op},
            "value": {"$ref": "#/$defs/value"},
            "rules": {"type": "array", "items": {"$ref": "#/$defs/rule"}}}})
    };
    let branches = ["all", "any", "not", "eq", "lt", "gt", "in"].map(branch);
    j!({"type": "object", "additionalProperties": false,
        "properties": {"rule": {"$ref": "#/$defs/rule"}},
        "$defs": {"rule": {"oneOf": branches}, "value": {"type": "number"}}})
}

fn with(mut schema: Value, pointer: &str, key: &str, value: Value) -> Value {
    schema.pointer_mut(pointer).expect("the pointer resolves")[key] = value;
    schema
}

#[test]
fn a_recursive_part_that_did_not_change_needs_no_proof() {
    assert_compatible(&policy(), &with(policy(), "/properties", "note", j!({"type": "string"})));
    // The new property refers into the middle of the cycle and is visited before `rule`.
    let entry = j!({"$ref": "#/$defs/rule/oneOf/2"});
    assert_compatible(&policy(), &with(policy(), "/properties", "negation", entry));
    // An unchanged part is compatible even if it uses keywords that cannot be compared.
    let opaque = j!({"contains": {"pattern": r"(a)\1"}, "maxContains": 2});
    let old = with(policy(), "/$defs", "value", opaque);
    assert_compatible(&old, &with(old.clone(), "/properties", "note", j!({"type": "string"})));
}

#[test]
fn name_patterns_that_did_not_change_need_no_proof() {
    let patterns: serde_json::Map<String, Value> =
        (0..20).map(|at| (format!("^p{at}_"), j!({"minimum": at}))).collect();
    let old = j!({"patternProperties": patterns, "properties": {}, "additionalProperties": false});
    assert_compatible(&old, &with(old.clone(), "/properties", "note", j!({"type": "string"})));
}

#[test]
fn a_change_inside_a_recursive_union_is_decided() {
    let wider = with(policy(), "/$defs/rule/oneOf/3/properties", "note", j!({"type": "string"}));
    assert_compatible(&policy(), &wider);
    assert!(witness(&wider, &policy()).to_string().contains("note"));
}

#[test]
fn the_same_text_with_a_changed_target_is_a_change() {
    let narrower = with(policy(), "/$defs", "value", j!({"type": "integer"}));
    witness(&policy(), &narrower);
    assert_compatible(&narrower, &policy());
    // The change is in a second cycle, which the unchanged cycle only refers to.
    let list = |of: &str| {
        j!(
            {"type": "array", "items": {"anyOf": [{"type": of}, {"$ref": "#/$defs/value"}]}}
        )
    };
    let lists = |of: &str| with(policy(), "/$defs", "value", list(of));
    witness(&lists("number"), &lists("integer"));
}

#[test]
fn unevaluated_properties_are_compared_together_with_combinators() {
    let order = j!({"unevaluatedProperties": false, "type": "object",
        "allOf": [{"$ref": "#/$defs/base"}, {"properties": {"total": {"type": "number"}}}],
        "oneOf": [
            {"required": ["card"], "properties": {"card": {"type": "string"}}},
            {"required": ["iban"], "properties": {"iban": {"type": "string"}, "bic": true}}],
        "$defs": {"base": {"properties": {"id": {"type": "integer"}}}}});
    for pointer in ["/allOf/1/properties", "/$defs/base/properties", "/oneOf/0/properties"] {
        let wider = with(order.clone(), pointer, "note", j!({"type": "string"}));
        assert_compatible(&order, &wider);
        assert!(witness(&wider, &order).get("note").is_some(), "{pointer}");
    }
    // `bic` is evaluated only where the second branch holds.
    let always = with(order.clone(), "/allOf/1/properties", "bic", j!(true));
    assert!(witness(&always, &order).get("card").is_some());
    // `true` constrains nothing, but it evaluates every property.
    let open = with(order.clone(), "/$defs/base", "additionalProperties", j!(true));
    let verdict = check_pair(Compatibility::Backward, LENIENT, &json(&open), &json(&order));
    assert!(!verdict.is_compatible());
}

#[test]
fn definitions_accepted_by_earlier_releases_stay_readable() {
    for definition in [
        j!({"$schema": DRAFT_07, "$id": "https://example.com/order#v1"}),
        j!({"$schema": DRAFT_07, "pattern": "[[]"}),
        j!({"pattern": r"[\w--z][a-z--b][&&]"}),
        j!({"patternProperties": {"[[]": {}}, "allOf": [{}], "unevaluatedProperties": false}),
        j!({"dependencies": {"a": {"$ref": "#"}}}),
    ] {
        let text = definition.to_string();
        let stored =
            Schema::parse_stored(SchemaType::JsonSchema, text.as_bytes(), &BTreeMap::new());
        assert!(stored.is_ok(), "{text}: {stored:?}");
    }
}
