//! Checks the old/new schema pairs in `tests/pairs` against their expected verdicts. The script in
//! `oracle/` runs the same files through third-party tools.

use crate::{JSON_NAMES, LENIENT, STRICT, avro, check_pair, describe, json, proto};
use danube_schema::{Compatibility, CompatibilityLevels, Schema};
use serde::Deserialize;
use serde_json::Value;

const AVRO: &str = include_str!("../pairs/avro.json");
const JSON: &str = include_str!("../pairs/json.json");
const PROTOBUF: &str = include_str!("../pairs/protobuf.json");

#[derive(Deserialize)]
struct Pair {
    name: String,
    old: Value,
    new: Value,
    backward: Option<bool>,
    forward: Option<bool>,
    strict_backward: Option<bool>,
    strict_forward: Option<bool>,
    wire: Option<bool>,
    json: Option<bool>,
}

/// Collects disagreements, so that one run shows all of them.
#[derive(Default)]
struct Mismatches(Vec<String>);

impl Mismatches {
    fn expect(
        &mut self,
        name: &str,
        mode: Compatibility,
        levels: CompatibilityLevels,
        old: &Schema,
        new: &Schema,
        expected: Option<bool>,
    ) {
        let Some(expected) = expected else { return };
        let verdict = check_pair(mode, levels, old, new);
        if verdict.is_compatible() != expected {
            self.0.push(format!(
                "{name}: {mode} {levels:?}: expected {expected}, got: {}",
                describe(&verdict)
            ));
        }
        // No stored pair may be undecided.
        for found in verdict.breaks.iter().filter(|found| found.rule == "undecided") {
            self.0.push(format!("{name}: {mode} {levels:?}: {found}"));
        }
    }

    fn assert_empty(self) {
        assert!(self.0.is_empty(), "{} wrong:\n{}", self.0.len(), self.0.join("\n"));
    }
}

#[test]
fn avro_pairs() {
    let mut mismatches = Mismatches::default();
    for pair in serde_json::from_str::<Vec<Pair>>(AVRO).unwrap() {
        let old = avro(&pair.old);
        let new = avro(&pair.new);
        let both = pair.backward.zip(pair.forward).map(|(backward, forward)| backward && forward);
        for (mode, expected) in [
            (Compatibility::Backward, pair.backward),
            (Compatibility::Forward, pair.forward),
            (Compatibility::Full, both),
            (Compatibility::None, Some(true)),
        ] {
            mismatches.expect(&pair.name, mode, LENIENT, &old, &new, expected);
        }
    }
    mismatches.assert_empty();
}

#[test]
fn json_pairs() {
    let mut mismatches = Mismatches::default();
    for pair in serde_json::from_str::<Vec<Pair>>(JSON).unwrap() {
        let old = json(&pair.old);
        let new = json(&pair.new);
        for (mode, levels, expected) in [
            (Compatibility::Backward, LENIENT, pair.backward),
            (Compatibility::Forward, LENIENT, pair.forward),
            (Compatibility::Backward, STRICT, pair.strict_backward),
            (Compatibility::Forward, STRICT, pair.strict_forward),
        ] {
            mismatches.expect(&pair.name, mode, levels, &old, &new, expected);
        }
        for levels in [LENIENT, STRICT] {
            mismatches.expect(
                &pair.name,
                Compatibility::Full,
                levels,
                &old,
                &json(&pair.old),
                Some(true),
            );
        }
    }
    mismatches.assert_empty();
}

#[test]
fn protobuf_pairs() {
    let mut mismatches = Mismatches::default();
    for pair in serde_json::from_str::<Vec<Pair>>(PROTOBUF).unwrap() {
        let old = proto(pair.old.as_str().unwrap());
        let new = proto(pair.new.as_str().unwrap());
        for (mode, levels, expected) in [
            (Compatibility::Backward, LENIENT, pair.backward),
            (Compatibility::Forward, LENIENT, pair.forward),
            (Compatibility::Full, LENIENT, pair.wire),
            (Compatibility::Full, JSON_NAMES, pair.json),
        ] {
            mismatches.expect(&pair.name, mode, levels, &old, &new, expected);
        }
    }
    mismatches.assert_empty();
}
