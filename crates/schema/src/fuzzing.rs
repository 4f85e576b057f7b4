//! Fuzzing entry points that treat arbitrary bytes as a definition, a payload or a pair of schema
//! versions. No input may cause a panic or a hang.
//!
//! The fuzz targets in `fuzz/` call these functions, and the ordinary tests run them over the fuzz
//! corpus.

use crate::{
    AvroJson, Compatibility, CompatibilityLevels, NoReferences, PayloadLimits, Schema, SchemaType,
    check,
};

/// Low validation limits that keep each fuzz input fast.
const LIMITS: PayloadLimits =
    PayloadLimits { work_max: 50_000, depth_max: 50, unpacked_len_max: 1 << 20, faults_max: 3 };

const KINDS: [SchemaType; 6] = [
    SchemaType::Avro,
    SchemaType::JsonSchema,
    SchemaType::Protobuf,
    SchemaType::String,
    SchemaType::Number,
    SchemaType::Bytes,
];

/// The schemas that fuzzed payloads are validated against.
const SCHEMAS: [(SchemaType, &str); 8] = [
    (
        SchemaType::Avro,
        r#"{"type":"record","name":"R","fields":[
            {"name":"a","type":["null","string","long"]},
            {"name":"b","type":{"type":"array","items":["R","double","bytes"]}},
            {"name":"c","type":{"type":"map","values":{"type":"enum","name":"E","symbols":["A","B"]}}},
            {"name":"d","type":{"type":"fixed","name":"F","size":3}}]}"#,
    ),
    (SchemaType::Avro, r#"{"type":"array","items":"null"}"#),
    (
        SchemaType::JsonSchema,
        r##"{"type":"object","properties":{"k":{"$ref":"#"},"s":{"pattern":"^(a|b)+$"}},
            "additionalProperties":{"anyOf":[{"multipleOf":0.1},{"uniqueItems":true},
            {"$ref":"#"}]}}"##,
    ),
    (
        SchemaType::JsonSchema,
        r##"{"unevaluatedProperties":{"$ref":"#"},"oneOf":[{"minimum":1},{"items":{"$ref":"#"}}]}"##,
    ),
    (
        SchemaType::Protobuf,
        r#"syntax = "proto3"; message M { M m = 1; repeated sint64 n = 2; map<string, M> k = 3;
            oneof o { string s = 4; bytes b = 5; } fixed32 f = 6; E e = 7; enum E { Z = 0; Y = 1; } }"#,
    ),
    (SchemaType::String, ""),
    (SchemaType::Number, ""),
    (SchemaType::Bytes, ""),
];

/// Fuzzes definition parsing. The first byte selects the schema type; the rest is the definition.
pub fn definition(bytes: &[u8]) {
    let Some((kind, text)) = bytes.split_first() else { return };
    let kind = KINDS[usize::from(*kind) % KINDS.len()];
    let Ok(schema) = Schema::parse(kind, text, &NoReferences) else { return };
    let again = Schema::parse(kind, text, &NoReferences).expect("it parsed before");
    assert_eq!(schema.fingerprint(), again.fingerprint());
    for payload in [b"".as_slice(), b"{}", b"\x00\x02", text] {
        let _ = schema.validate(payload, &LIMITS);
        let _ = schema.decode(payload, &LIMITS);
    }
}

/// Fuzzes payload validation, decoding and encoding. The first byte selects a built-in schema; the
/// rest is the payload.
pub fn payload(bytes: &[u8]) {
    let Some((which, payload)) = bytes.split_first() else { return };
    let (kind, text) = SCHEMAS[usize::from(*which) % SCHEMAS.len()];
    let schema = Schema::parse(kind, text.as_bytes(), &NoReferences).expect("our own definition");
    let valid = schema.validate(payload, &LIMITS).is_ok();
    let Ok(value) = schema.decode(payload, &LIMITS) else { return };
    // Avro decoding ignores declared block sizes, whereas validation checks them.
    assert!(valid || kind == SchemaType::Avro, "{kind}: decoded, but not valid");
    if let Ok(encoded) = schema.encode(&value, &LIMITS) {
        assert!(
            schema.validate(&encoded, &LIMITS).is_ok(),
            "{kind}: {value} encodes to an invalid payload"
        );
    }
}

/// Fuzzes compatibility checks. The first byte selects the schema type; the rest is two definitions
/// separated by a zero byte.
pub fn pair(bytes: &[u8]) {
    let Some((kind, texts)) = bytes.split_first() else { return };
    let kind = KINDS[usize::from(*kind) % 3];
    let Some(middle) = texts.iter().position(|byte| *byte == 0) else { return };
    let parse = |text: &[u8]| Schema::parse(kind, text, &NoReferences).ok();
    let (Some(old), Some(new)) = (parse(&texts[..middle]), parse(&texts[middle + 1..])) else {
        return;
    };
    let levels = CompatibilityLevels::default();
    let full = check(Compatibility::Full, levels, &[(1, &old)], &new);
    let backward = check(Compatibility::Backward, levels, &[(1, &old)], &new);
    let forward = check(Compatibility::Forward, levels, &[(1, &old)], &new);
    assert!(
        full.is_compatible() == (backward.is_compatible() && forward.is_compatible())
            || [&full, &backward, &forward]
                .iter()
                .any(|verdict| verdict.breaks.iter().any(|found| found.rule == "undecided"))
    );
    for payload in [b"".as_slice(), b"\x00", b"\x02\x02\x00", b"\x02\x02\x02\x00\x00"] {
        let _ = new.decode_from(&old, payload, AvroJson::Natural, &LIMITS);
    }
    let _ = full.breaks.iter().map(ToString::to_string).count();
}
