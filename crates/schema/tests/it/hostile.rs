//! Malicious definitions and payloads: processing must terminate within the resource limits.
//!
//! No time is measured. A missing limit makes a test hang or overflow its stack, which has the same
//! size as that of a broker's worker thread.

use crate::{LENIENT, STRICT, check_pair, describe, json, parse, parse_error, proto};
use danube_schema::{Compatibility, NoReferences, PayloadLimits, Schema, SchemaType, check};
use proptest::prelude::*;
use serde_json::{Value, json as j};

fn limits() -> PayloadLimits {
    PayloadLimits { work_max: 200_000, ..PayloadLimits::default() }
}

#[test]
fn attack_35_remote_references_and_long_reference_chains_are_rejected() {
    for uri in ["http://127.0.0.1:1/other.json", "file:///etc/passwd"] {
        let refused = parse_error(SchemaType::JsonSchema, &j!({"$ref": uri}).to_string());
        assert!(refused.contains("nothing is ever fetched"), "{refused}");
    }
    let link = |at: u32| j!({"$ref": format!("#/$defs/d{at}")});
    let mut defs: serde_json::Map<_, _> =
        (0..10_000).map(|at| (format!("d{at}"), link(at + 1))).collect();
    defs.insert("d10000".into(), j!({"type": "integer"}));
    parse_error(SchemaType::JsonSchema, &j!({"$ref": "#/$defs/d0", "$defs": defs}).to_string());
}

#[test]
fn attack_35_deep_definitions_are_refused() {
    for (kind, open, close) in [
        (SchemaType::Avro, r#"{"type":"array","items":"#, "}"),
        (SchemaType::JsonSchema, r#"{"items":"#, "}"),
        (SchemaType::JsonSchema, "[", ""),
        (SchemaType::Protobuf, "syntax=\"proto3\"; message M { ", "}"),
        (SchemaType::Protobuf, "syntax=\"proto3\"; option (x) = { a: ", "}"),
        (SchemaType::Protobuf, "message M { map<", ">"),
        (SchemaType::Protobuf, "(", ")"),
    ] {
        let text = format!("{}\"int\"{}", open.repeat(5_000), close.repeat(5_000));
        let refused = parse_error(kind, &text);
        assert!(refused.contains("nesting"), "{kind}: {refused}");
    }
    let long = "x".repeat(600 * 1024);
    for kind in [SchemaType::Avro, SchemaType::JsonSchema, SchemaType::Protobuf, SchemaType::String]
    {
        assert!(parse_error(kind, &long).contains("the limit is 524288"));
    }
}

#[test]
fn nesting_just_within_the_limit_is_accepted() {
    let deep = |open: &str, close: &str, times: usize| {
        format!("{}\"int\"{}", open.repeat(times), close.repeat(times))
    };
    parse(SchemaType::Avro, &deep(r#"{"type":"array","items":"#, "}", 98));
    let schema = deep(r#"{"items":"#, "}", 98).replace("\"int\"", r#"{"type":"integer"}"#);
    let a = parse(SchemaType::JsonSchema, &schema);
    let b = schema.replace("integer", "number");
    let verdict =
        check_pair(Compatibility::Backward, STRICT, &a, &parse(SchemaType::JsonSchema, &b));
    // The comparison has a lower depth limit, so the result is undecided and gives that reason.
    assert!(
        !verdict.is_compatible() && describe(&verdict).contains("nest too deeply"),
        "{}",
        describe(&verdict)
    );
}

#[test]
fn exponentially_many_reference_paths_stop_at_the_work_limit() {
    // 2^40 paths through 40 definitions.
    let mut defs = serde_json::Map::new();
    for at in 0..40 {
        let next = j!({"$ref": format!("#/$defs/d{}", at + 1)});
        defs.insert(
            format!("d{at}"),
            j!({"allOf": [next, next], "properties": {"p": next, "q": next}}),
        );
    }
    defs.insert("d40".into(), j!({"type": ["object", "integer"]}));
    let mut new = defs.clone();
    new.insert("d40".into(), j!({"type": ["object", "number"]}));
    let old = json(&j!({"$ref": "#/$defs/d0", "$defs": defs}));
    let new = json(&j!({"$ref": "#/$defs/d0", "$defs": new}));
    for mode in [Compatibility::Backward, Compatibility::Forward] {
        check_pair(mode, STRICT, &old, &new);
    }
    let mut value = j!(1);
    for _ in 0..30 {
        value = j!({"p": value, "q": 2});
    }
    let faults = old.validate(value.to_string().as_bytes(), &limits()).unwrap_err();
    assert!(faults[0].to_string().contains("more work"), "{}", faults[0]);
}

#[test]
fn reference_cycles_and_long_chains_are_rejected() {
    for schema in [
        j!({"$ref": "#"}),
        j!({"allOf": [{"$ref": "#"}]}),
        j!(
            {
                "$ref": "#/$defs/a",
                "$defs": {"a": {"$ref": "#/$defs/b"}, "b": {"anyOf": [{"$ref": "#/$defs/a"}]}}
            }
        ),
        j!(
            {
                "properties": {"x": {"$ref": "#/$defs/c"}},
                "allOf": [{"$ref": "#/$defs/c"}],
                "$defs": {"c": {"not": {"$ref": "#"}}}
            }
        ),
    ] {
        let refused = parse_error(SchemaType::JsonSchema, &schema.to_string());
        assert!(refused.contains("back to itself"), "{refused}");
    }
    let chain: serde_json::Map<String, Value> = (0..5_000)
        .map(|at| (format!("d{at}"), j!({"$ref": format!("#/$defs/d{}", at + 1)})))
        .chain([("d5000".to_owned(), j!(true))])
        .collect();
    let refused = parse_error(
        SchemaType::JsonSchema,
        &j!({"$ref": "#/$defs/d0", "$defs": chain}).to_string(),
    );
    assert!(refused.contains("nesting"), "{refused}");
}

#[test]
fn exponential_recursion_on_a_deep_payload_stops_at_the_work_limit() {
    let schema = json(&j!({"anyOf": [
        {"properties": {"l": {"$ref": "#"}, "k": {"const": 1}}, "required": ["k"]},
        {"properties": {"l": {"$ref": "#"}, "k": {"const": 2}}, "required": ["k"]},
        {"type": "integer"}]}));
    let mut value = j!("no");
    for _ in 0..45 {
        value = j!({"l": value, "k": 3});
    }
    let faults = schema.validate(value.to_string().as_bytes(), &limits()).unwrap_err();
    assert!(faults[0].to_string().contains("more work"), "{}", faults[0]);
}

#[test]
fn exponential_combinators_are_not_reported_as_compatible() {
    let cases = |offset: u32| -> Value {
        let one = |at: u32| {
            j!(
                {
                    "oneOf": (0..12).map(
                        |case| j!({"multipleOf": at + case + offset, "minimum": case})
                    ).collect::<Vec<_>>()
                }
            )
        };
        j!({"allOf": (2..14).map(one).collect::<Vec<_>>()})
    };
    let old = json(&cases(0));
    let new = json(&cases(1));
    // The work limit applies to the whole check, not to the comparison with each version.
    let existing: Vec<(u32, &Schema)> = (1..=60).map(|version| (version, &old)).collect();
    let verdict = check(Compatibility::Full, STRICT, &existing, &new);
    let mut versions: Vec<u32> = verdict.breaks.iter().map(|found| found.version).collect();
    versions.dedup();
    assert!(verdict.truncated || versions.len() == 60, "unchecked versions must not pass");
    let alternatives = |at: u32| {
        j!(
            {"anyOf": [{"required": [format!("a{at}")]}, {"required": [format!("b{at}")]}]}
        )
    };
    let old = j!({"allOf": (0..30).map(alternatives).collect::<Vec<_>>()});
    let new = j!({"allOf": (0..30).map(|at| alternatives(at + 1)).collect::<Vec<_>>()});
    let verdict = check_pair(Compatibility::Backward, STRICT, &json(&old), &json(&new));
    assert!(!verdict.is_compatible());
}

#[test]
fn pathological_patterns_terminate_and_invalid_ones_are_rejected() {
    for pattern in ["(a+)+$", "(a|a)*b", "^(([a-z])+.)+[A-Z]([a-z])+$"] {
        let schema = json(&j!({"type": "string", "pattern": pattern}));
        let text = Value::from("a".repeat(100_000)).to_string();
        let _ = schema.validate(text.as_bytes(), &PayloadLimits::default());
    }
    for pattern in [r"(a)\2", "(?=(?>a))", "[b-a]", r"\q", "("] {
        let refused = parse_error(SchemaType::JsonSchema, &j!({"pattern": pattern}).to_string());
        assert!(refused.contains("pattern"), "{refused}");
    }
    let old = json(&j!({"pattern": "^(a|b)*a(a|b){12}$"}));
    let new = json(&j!({"pattern": "^(a|b)*b(a|b){12}$"}));
    assert!(!check_pair(Compatibility::Backward, STRICT, &old, &new).is_compatible());
}

#[test]
fn large_enums_and_wide_objects() {
    let values: Vec<String> = (0..20_000).map(|at| format!("v{at}")).collect();
    let mut more = values.clone();
    more.push("w".into());
    let old = json(&j!({"enum": values}));
    let new = json(&j!({"enum": more}));
    assert!(check_pair(Compatibility::Backward, STRICT, &old, &new).is_compatible());
    let forward = check_pair(Compatibility::Forward, STRICT, &old, &new);
    assert_eq!(forward.breaks[0].witness, Some(j!("w")));
    let avro = |symbols: &[String]| {
        parse(SchemaType::Avro, &j!({"type": "enum", "name": "E", "symbols": symbols}).to_string())
    };
    assert!(
        check_pair(Compatibility::Backward, LENIENT, &avro(&values), &avro(&more)).is_compatible()
    );
    let wide = |of: &str| {
        json(&j!(
            {
                "type": "object",
                "properties": (0..4_000).map(
                    |at| (format!("p{at}"), j!({"type": of}))
                ).collect::<serde_json::Map<_, _>>()
            }
        ))
    };
    let verdict = check_pair(Compatibility::Backward, LENIENT, &wide("integer"), &wide("string"));
    assert_eq!((verdict.breaks.len(), verdict.truncated), (danube_schema::FAULTS_MAX, false));
}

#[test]
fn avro_payloads_with_excessive_lengths_or_depth_are_rejected() {
    let nulls = parse(SchemaType::Avro, r#"{"type":"array","items":"null"}"#);
    let huge = [&[0xFE, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0xFF, 0x7F][..], &[0]].concat();
    assert!(nulls.validate(&huge, &limits()).unwrap_err()[0].why.contains("more work"));
    let list = parse(
        SchemaType::Avro,
        r#"{"type":"record","name":"L","fields":[{"name":"next","type":["null","L"]}]}"#,
    );
    let deep = vec![2; 1_000_000];
    assert!(list.validate(&deep, &limits()).unwrap_err()[0].why.contains("nested deeper"));
    let bytes = parse(SchemaType::Avro, "bytes");
    assert!(bytes.validate(&huge, &limits()).is_err());
    // A container file whose blocks each declare many nulls, which take no bytes.
    let endless = parse(SchemaType::Avro, "null");
    let mut file = b"Obj\x01\x02\x16avro.schema\x0c\"null\"\x00".to_vec();
    file.extend([7; 16]);
    for _ in 0..50 {
        file.extend(b"\x80\x89\x0f\x00");
        file.extend([7; 16]);
    }
    assert!(endless.validate(&file, &limits()).is_err());
}

#[test]
fn deeply_nested_protobuf_payloads_are_rejected() {
    let schema = proto("syntax=\"proto3\"; message M { M m = 1; }");
    let mut payload = Vec::new();
    for _ in 0..2_000 {
        let mut outer = vec![0x0A];
        let mut len = payload.len();
        loop {
            let byte = u8::try_from(len & 0x7F).unwrap();
            len >>= 7;
            outer.push(if len == 0 { byte } else { byte | 0x80 });
            if len == 0 {
                break;
            }
        }
        outer.extend(payload);
        payload = outer;
    }
    assert!(schema.validate(&payload, &limits()).unwrap_err()[0].why.contains("nested deeper"));
    let groups = vec![0x13; 100_000];
    assert!(schema.validate(&groups, &limits()).unwrap_err()[0].why.contains("nested deeper"));
}

proptest! {
    #![
        proptest_config(
            ProptestConfig { cases: 600, failure_persistence: None, ..ProptestConfig::default() }
        )
    ]

    #[test]
    fn parsing_random_bytes_never_panics(
        bytes in prop::collection::vec(any::<u8>(), 0..200), at in 0..6_usize
    ) {
        let kinds = [
            SchemaType::Avro,
            SchemaType::JsonSchema,
            SchemaType::Protobuf,
            SchemaType::String,
            SchemaType::Number,
            SchemaType::Bytes
        ];
        let _ = Schema::parse(kinds[at], &bytes, &NoReferences);
    }

    #[test]
    fn parsing_random_tokens_never_panics(words in prop::collection::vec(prop::sample::select(vec![
        "{",
        "}",
        "[",
        "]",
        "\"type\"",
        ":",
        ",",
        "\"record\"",
        "\"name\"",
        "\"fields\"",
        "\"int\"",
        "\"R\"",
        "\"$ref\"",
        "\"#\"",
        "\"items\"",
        "\"enum\"",
        "\"symbols\"",
        "message",
        "M",
        "=",
        "1",
        ";",
        "string",
        "a",
        "reserved",
        "to",
        "max",
        "oneof",
        "enum",
        "-1",
        "\"\"",
        "1e999",
        "null",
        "syntax",
        "\"proto3\"",
        "option",
        "(",
        ")",
    ]), 0..40)) {
        let text = words.join(" ");
        for kind in [SchemaType::Avro, SchemaType::JsonSchema, SchemaType::Protobuf] {
            let _ = Schema::parse(kind, text.as_bytes(), &NoReferences);
        }
    }

    #[test]
    fn validating_random_payloads_never_panics(
        payload in prop::collection::vec(any::<u8>(), 0..120), container in any::<bool>()
    ) {
        let mut bytes = if container { b"Obj\x01".to_vec() } else { Vec::new() };
        bytes.extend(payload);
        thread_local!(static SCHEMAS: Vec<Schema> = vec![
            parse(SchemaType::Avro, r#"{"type":"record","name":"R","fields":[{"name":"a","type":["null","R","string"]},{"name":"b","type":{"type":"map","values":{"type":"array","items":"double"}}}]}"#),
            json(&j!({"items": {"$ref": "#"}})),
            proto(
                "syntax=\"proto2\"; message M { optional M m = 1; repeated sint64 n = 2; optional \
                 string s = 3; optional group G = 4 { optional M m = 1; } }"
            ),
        ]);
        SCHEMAS.with(|schemas| for schema in schemas {
            let _ = schema.validate(&bytes, &limits());
        });
    }
}
