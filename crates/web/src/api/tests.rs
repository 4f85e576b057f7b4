//! Property tests of the HTTP API's parsers and encoders.

use super::json::payload::Payload;
use super::url::{self, Query, Target, decode_path};
use super::{events, openapi, publish, settle};
use crate::body::parse_json;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use danube_broker_api::queues::{Message, Stored};
use danube_core::{Fault, FaultKind, Offset, Position, WallMs};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde_json::{Value, json};

#[test]
fn the_openapi_document_is_up_to_date() {
    expect_test::expect_file!["../../../../docs/openapi.json"].assert_eq(&openapi::document());
}

fn payloads() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![vec(any::<u8>(), 0..40), "(\n|\r|data: |.){0,12}".prop_map(String::into_bytes)]
}

fn is_ok_or_invalid<T>(result: Result<T, Fault>) -> bool {
    result.err().is_none_or(|fault| fault.kind == FaultKind::Invalid)
}

const BATCH: &str =
    r#"{"messages":[{"text":"a","key":"k","attributes":{"a":"b"}},{"base64":"/w=="}]}"#;
const SETTLE: &str = r#"{"ack":["r",{"receipt":"r","result":{"text":"a"}}],"park":[{"receipt":"r"}],
    "nack":[{"receipt":"r","delay_ms":1,"error":{"type":"E"}}],"extend":[{"receipt":"r"}],
    "emit":[{"receipt":"r","index":0,"chunks":["a",{"b":1}]}],
    "record":[{"receipt":"r","index":0,"name":"a",
    "spawn":{"topic":"","messages":[{"text":""}]}}]}"#;

proptest! {
    #[test]
    fn a_name_survives_the_path_however_it_is_joined(name in "(/[a-zé*._-]{1,5}){2,4}") {
        let encoded = utf8_percent_encode(&name, NON_ALPHANUMERIC);
        for joined in [name.clone(), format!("/{name}"), format!("/{encoded}")] {
            let path = decode_path(&format!("/v1/topics{joined}:pull"))?.into_owned();
            prop_assert_eq!(Target::parse(&path, &path), (Target::Topic("pull"), name.as_str()));
            let path = decode_path(&format!("/v1/tasks{joined}"))?.into_owned();
            prop_assert_eq!(Target::parse(&path, &path), (Target::Task, name.as_str()));
            let path = decode_path(&format!("/v1/tasks{joined}@1:steps"))?.into_owned();
            let id = format!("{name}@1");
            prop_assert_eq!(Target::parse(&path, &path), (Target::TaskVerb("steps"), id.as_str()));
        }
    }

    #[test]
    fn a_task_name_is_never_taken_for_a_verb(text in "(steps|name|[:@/%é 1]){1,6}") {
        let task = format!("/a/b@name:{text}");
        let text = utf8_percent_encode(&text, NON_ALPHANUMERIC);
        for marker in ["@name:", "%40name%3A"] {
            for (suffix, target) in [("", Target::Task), (":steps", Target::TaskVerb("steps"))] {
                let encoded = format!("/v1/tasks/a/b{marker}{text}{suffix}");
                let path = decode_path(&encoded)?;
                prop_assert_eq!(Target::parse(&path, &encoded), (target, task.as_str()));
            }
        }
    }

    #[test]
    fn a_task_name_in_the_query_is_taken_as_it_is(text in "(steps|named|[:@/%.+&é ]){1,6}") {
        let query = format!("task_name={}", utf8_percent_encode(&text, NON_ALPHANUMERIC));
        let query = Query::parse(&query, &[url::TASK_NAME])?;
        for path in ["/v1/tasks/a/b@named", "/v1/tasks/a/b@named:steps"] {
            let (target, task) = Target::parse(path, path);
            prop_assert_eq!(url::queue_of_named(target, task), Some("/a/b"));
        }
        prop_assert_eq!(url::named_task("/a/b", &query)?, format!("/a/b@name:{text}"));
        let in_path = format!("/a/b@name:{text}@named");
        prop_assert_eq!(url::queue_of_named(Target::Task, &in_path), None);
    }

    #[test]
    fn a_query_is_decoded_and_never_quoted(value in ".*", noise in "(from|[=&%a]){0,6}") {
        let query = format!("from={}", utf8_percent_encode(&value, NON_ALPHANUMERIC));
        prop_assert_eq!(Query::parse(&query, &["from"])?.text("from"), value);
        if let Err(fault) = Query::parse(&format!("{noise}SECRET{noise}"), &["from"]) {
            prop_assert!(!fault.message.contains("SECRET"));
        }
    }

    #[test]
    fn a_pulled_payload_can_be_published_again(payload in payloads()) {
        let encoded = json!({"messages": [Payload::of(payload.clone())]});
        prop_assert_eq!(encoded["messages"][0]["text"].as_str(), str::from_utf8(&payload).ok());
        let batch = parse_json(encoded.to_string().as_bytes())?;
        prop_assert_eq!(
            &publish::from_batch(batch, &HeaderMap::new())?.messages[0].payload, &payload
        );
    }

    #[test]
    fn only_attribute_headers_become_attributes(
        attributes in btree_map("[a-z_-]{1,8}", "[ -~é]*", 0..5)
    ) {
        let mut headers = HeaderMap::new();
        headers.insert("authorization", HeaderValue::from_static("Bearer secret"));
        for (name, value) in &attributes {
            let name = HeaderName::try_from(format!("Danube-Attr-{}", name.to_uppercase()))?;
            headers.insert(name, HeaderValue::from_bytes(value.as_bytes())?);
        }
        let request = publish::from_headers(&headers, Bytes::new(), WallMs(1))?;
        prop_assert_eq!(&request.messages[0].attributes, &attributes);
    }

    #[test]
    fn a_header_is_refused_when_it_is_repeated(
        name in "danube-(key|schema|delay-ms|attr-a?|x)|ce-id|idempotency-key",
        value in prop_oneof![vec(128..=255u8, 0..4), "-?[0-9]{1,22}".prop_map(String::into_bytes)],
    ) {
        let name = HeaderName::try_from(name)?;
        let value = HeaderValue::from_bytes(&value)?;
        let mut headers = HeaderMap::new();
        headers.append(&name, value.clone());
        prop_assert!(is_ok_or_invalid(publish::from_headers(&headers, Bytes::new(), WallMs(1))));
        headers.append(&name, value);
        prop_assert!(publish::from_headers(&headers, Bytes::new(), WallMs(1)).is_err());
    }

    #[test]
    fn a_damaged_body_is_parsed_or_invalid(edits in vec(any::<(usize, u8)>(), 0..3)) {
        let [batch, settle] = [BATCH, SETTLE].map(|body| {
            let mut bytes = body.as_bytes().to_vec();
            edits.iter().for_each(|(at, byte)| bytes[at % body.len()] = *byte);
            bytes
        });
        let batch =
            parse_json(&batch).and_then(|batch| publish::from_batch(batch, &HeaderMap::new()));
        let settle = parse_json(&settle).and_then(settle::settlements);
        prop_assert!(!edits.is_empty() || (batch.is_ok() && settle.is_ok()));
        prop_assert!(is_ok_or_invalid(batch) && is_ok_or_invalid(settle));
    }

    #[test]
    fn a_message_is_one_event_and_resumes_after_itself(
        payload in payloads(), offset in 0..u64::MAX
    ) {
        let message = Message { payload: payload.clone().into(), ..Message::default() };
        let event =
            events::message_events("/a/b", vec![Stored { offset: Offset(offset), message }]);
        let lines: Vec<_> = event.split(['\n', '\r']).collect();
        prop_assert_eq!(&lines[2..], ["", ""]);
        let data: Value = serde_json::from_str(&lines[1]["data: ".len()..])?;
        prop_assert_eq!(data["text"].as_str(), str::from_utf8(&payload).ok());
        let resumed = events::start(Some("earliest"), lines[0].strip_prefix("id: "))?;
        prop_assert_eq!(resumed, Position::Offset(Offset(offset + 1)));
    }

    #[test]
    fn a_position_resumes_at_itself(
        next in prop_oneof![Just(0), any::<u64>()], junk in "-?[0-9a]{0,41}"
    ) {
        let event = events::position_event(next);
        let id = event.lines().find_map(|line| line.strip_prefix("id: "));
        prop_assert_eq!(events::start(None, id)?, Position::Offset(Offset(next)));
        prop_assert!(is_ok_or_invalid(events::start(None, Some(&junk))));
    }
}
