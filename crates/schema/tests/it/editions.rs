//! Protobuf editions, and `.proto` files with CR or CRLF line endings.

use crate::{LENIENT, check_pair, describe, parse_error, proto};
use danube_schema::{Compatibility, NoReferences, PayloadLimits, Schema, SchemaType};
use serde_json::json as j;
use std::collections::BTreeMap;

fn edition(body: &str) -> Schema {
    proto(&format!("// A comment first.\nedition = \"2023\";\npackage shop;\n{body}"))
}

#[test]
fn both_editions_are_registered_and_enforced() {
    for year in ["2023", "2024"] {
        let schema = proto(&format!("edition = '{year}'; message M {{ int32 a = 1; }}"));
        let limits = PayloadLimits::default();
        assert_eq!(schema.encode(&j!({"a": 0}), &limits), Ok(vec![8, 0]), "presence is explicit");
        assert_eq!(schema.decode(&[8, 7], &limits), Ok(j!({"a": 7})));
        assert!(schema.validate(&[10, 0], &limits).is_err());
    }
}

#[test]
fn the_syntax_of_editions_is_parsed() {
    let text = r#"edition = "2024";
        import "google/protobuf/timestamp.proto";
        import "google/protobuf/cpp_features.proto";
        import "kind.proto";
        option features.(pb.cpp).string_type = VIEW;
        option features = { field_presence: IMPLICIT [pb.cpp] { legacy_closed_enum: true } };
        option java_package = "com.example";
        export message M {
          reserved old, older; reserved 20 to 30;
          option features.json_format = LEGACY_BEST_EFFORT;
          local enum E { option features.enum_type = CLOSED; reserved GONE; ONE = 1 [deprecated = true]; }
          E e = 1 [features.field_presence = EXPLICIT, default = ONE, json_name = "x"];
          .google.protobuf.Timestamp at = 2 [deprecated = true, features.field_presence = EXPLICIT];
          map<string, Kind> kinds = 3;
          oneof choice { string message = 4; /* ; */ M inner = 5; }
          extensions 100 to 199;
        };
        extend M { int32 extra = 100; }
        service S { rpc Get(M) returns (M); rpc Put(M) returns (M) { option deprecated = true; } }"#;
    let kind = br#"edition = "2023"; enum Kind { NONE = 0; GOOD = 1; }"#;
    let registry = BTreeMap::from([("kind.proto".to_owned(), kind.to_vec())]);
    let schema = Schema::parse(SchemaType::Protobuf, text.as_bytes(), &registry).expect("accepted");
    let value =
        j!({"x": "ONE", "at": "2026-03-01T00:00:00Z", "kinds": {"a": "GOOD"}, "message": "m"});
    let payload = schema.encode(&value, &PayloadLimits::default()).expect("fits");
    assert_eq!(schema.decode(&payload, &PayloadLimits::default()), Ok(value));
}

#[test]
fn features_decide_the_wire_format() {
    let limits = PayloadLimits::default();
    let bytes = |body: &str, value| edition(body).encode(&value, &limits).expect("fits");
    let list = || j!({"n": [1, 2]});
    assert_eq!(bytes("message M { repeated int32 n = 1; }", list()), [10, 2, 1, 2]);
    let expanded =
        "message M { repeated int32 n = 1 [features.repeated_field_encoding = EXPANDED]; }";
    assert_eq!(bytes(expanded, list()), [8, 1, 8, 2]);
    let delimited = "message M { M m = 1; int32 n = 2; map<int32, M> k = 3; }
        option features.message_encoding = DELIMITED;";
    assert_eq!(bytes(delimited, j!({"m": {"n": 1}})), [11, 16, 1, 12]);
    assert_eq!(bytes(delimited, j!({"k": {"1": {"n": 1}}})), [26, 6, 8, 1, 18, 2, 16, 1]);
    assert!(edition(delimited).validate(&[11, 16, 1, 12], &limits).is_ok());
    assert!(edition(delimited).validate(&[10, 0], &limits).is_err());
    let required =
        edition("message M { int32 n = 1 [features.field_presence = LEGACY_REQUIRED]; }");
    assert!(required.validate(&[], &limits).unwrap_err()[0].why.contains("required"));
}

#[test]
fn editions_are_compared_with_each_other_and_with_proto3() {
    let message =
        |options: &str| edition(&format!("message M {{ int32 n = 1 {options}; M m = 2; }}"));
    let proto3 = proto("syntax = \"proto3\"; package shop; message M { int32 n = 1; M m = 2; }");
    let implicit = message("[features.field_presence = IMPLICIT]");
    assert_ne!(implicit.fingerprint(), message("").fingerprint());
    assert!(check_pair(Compatibility::Full, LENIENT, &proto3, &implicit).is_compatible());
    for (new, rule) in [
        (message("[features.field_presence = LEGACY_REQUIRED]"), "required_changed"),
        (
            edition("message M { int32 n = 1; M m = 2 [features.message_encoding = DELIMITED]; }"),
            "type_changed",
        ),
        (edition("message M { string n = 1; }"), "type_changed"),
    ] {
        let verdict = check_pair(Compatibility::Backward, LENIENT, &message(""), &new);
        assert!(verdict.breaks.iter().any(|found| found.rule == rule), "{}", describe(&verdict));
    }
}

#[test]
fn an_error_in_an_editions_file_reports_its_line() {
    for (text, reason) in [
        ("edition = \"2099\";", "edition `2099` is not supported"),
        ("edition", "is not supported"),
        (
            "edition = \"2023\";\nmessage M { optional int32 a = 1; }",
            "line 2: editions have no labels",
        ),
        (
            "edition = \"2023\";\noption features.field_presence = MAYBE;",
            "line 2: `features.field_presence = MAYBE`",
        ),
        ("edition = \"2023\";\nmessage M {\n  Missing a = 1;\n}", "definition:3:"),
    ] {
        let refused = parse_error(SchemaType::Protobuf, text);
        assert!(refused.contains(reason), "{text}: {refused}");
    }
}

#[test]
fn cr_ends_a_line() {
    let text =
        "syntax = \"proto3\";\n// An order\nmessage Order {\n  int64 id = 1; // Its number\n}\n";
    for end in ["\r", "\r\n"] {
        assert_eq!(proto(&text.replace('\n', end)).fingerprint(), proto(text).fingerprint());
    }
}

#[test]
fn a_stored_definition_is_still_parsed_as_if_cr_did_not_end_a_comment() {
    let first = "syntax = \"proto3\"; message A {}";
    let rest = "\r// More\rmessage B {}\r";
    let text = format!("{first}{rest}");
    let stored = Schema::parse_stored(SchemaType::Protobuf, text.as_bytes(), &NoReferences);
    assert_eq!(stored.expect("readable").fingerprint(), proto(first).fingerprint());
    assert!(parse_error(SchemaType::Protobuf, &text).contains("LF or CRLF"));
}
