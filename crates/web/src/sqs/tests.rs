//! Property tests of the parsers. `interop/sqs` tests the actions with real clients.

use super::address::{CredentialScope, arn, topic_of_arn, topic_of_name, topic_of_url};
use super::error::ErrorCode;
use super::labels::{self, LabelChange};
use super::message_attributes::{MessageAttributes, forbidden_char};
use super::params::{Params, TextMap};
use super::queue::SqsMessageId;
use super::queue_attributes::{AttributeChange, default_policy};
use super::send::SendRules;
use crate::digest::Md5Digest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use danube_catalog::TopicOverrides;
use danube_core::task::TaskOptions;
use danube_core::{TopicName, WallMs};
use danube_wire::record::header::is_reserved;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde_json::{Value, json};

fn params(value: Value) -> Params {
    Params::of("test", value).unwrap()
}

fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<i64>().prop_map(Value::from),
        (0..100).prop_map(Value::from),
        "String|Number|Binary|[a-z]{1,4}|(?s:.{0,8})".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 16, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::from),
            btree_map("DataType|StringValue|BinaryValue|.{0,3}", inner, 0..3)
                .prop_map(|fields| json!(fields)),
        ]
    })
}

fn typed_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        ("String(\\.[a-z]{1,4})?", "\\PC{1,12}")
            .prop_map(|(kind, text)| json!({ "DataType": kind, "StringValue": text })),
        any::<i64>()
            .prop_map(|number| json!({ "DataType": "Number", "StringValue": number.to_string() })),
        vec(any::<u8>(), 1..12).prop_map(
            |bytes| json!({ "DataType": "Binary.gz", "BinaryValue": BASE64.encode(bytes) })
        ),
    ]
}

#[test]
fn a_message_id_is_a_digest_in_the_form_of_a_uuid() {
    let id = SqsMessageId::of(Md5Digest::of(b"abc"));
    assert_eq!(id.as_str(), "90015098-3cd2-4fb0-8696-3f7d28e17f72");
}

proptest! {
    #[test]
    fn a_name_survives_its_url_and_its_arn(name in "[a-zA-Z0-9_-]{1,75}(\\.fifo)?") {
        let topic = topic_of_name("shop", &name).unwrap();
        prop_assert_eq!(topic.topic(), &name);
        prop_assert_eq!(
            &topic_of_url("shop", &format!("https://host:1/123/{name}")).unwrap(), &topic
        );
        prop_assert_eq!(&topic_of_arn("shop", &arn("eu-west-1", &topic)).unwrap(), &topic);
    }

    #[test]
    fn an_address_names_one_whole_topic_of_the_namespace(
        text in "(arn:aws:sqs:r:1:)?(a|/|\\.|\\*|:|-part-1|.){0,5}"
    ) {
        let parsed = [
            topic_of_name("shop", &text), topic_of_url("shop", &text), topic_of_arn("shop", &text)
        ];
        for topic in parsed.into_iter().flatten() {
            let name = topic.as_str().strip_prefix("/shop/").unwrap();
            prop_assert!(!name.contains(['/', '*']) && topic.partition().is_none());
        }
    }

    #[test]
    fn the_access_key_is_found_whole_or_not_at_all(
        key in "[a-zA-Z0-9._-]{1,300}", cut in 0..400_usize
    ) {
        let header = format!(
            "AWS4-HMAC-SHA256 Credential={key}/20260101/eu-west-1/sqs/aws4_request, Signature=0"
        );
        let scope = CredentialScope::parse(&header).unwrap();
        prop_assert_eq!((scope.access_key, scope.region), (key.as_str(), "eu-west-1"));
        let truncated = CredentialScope::parse(&header[..cut.min(header.len())]);
        prop_assert!(truncated.is_none_or(|scope| scope.access_key == key));
    }

    #[test]
    fn message_attributes_survive_storage_whatever_their_names(
        given in btree_map(
            "(x-sqs-type-|x-sqs-attr-|x-original-)?[ab]|x-danube-dedup-key", typed_value(), 0..6
        )
    ) {
        let stored = MessageAttributes::parse(params(json!(given))).unwrap().into_stored();
        prop_assert!(!stored.keys().any(|key| is_reserved(key) || key.starts_with("x-danube-")));
        prop_assert_eq!(
            MessageAttributes::load(&stored, &["All".to_owned()]).into_json(), json!(given)
        );
    }

    #[test]
    fn exactly_the_characters_outside_xml_are_forbidden(
        text in "(a|[\\x00-\\x20]|[\\x{fffc}-\\x{10001}]|.){0,4}"
    ) {
        let is_forbidden =
            |c: &char| matches!(u32::from(*c), 0..=8 | 11 | 12 | 14..=31 | 0xfffe | 0xffff);
        prop_assert_eq!(forbidden_char(&text), text.chars().find(is_forbidden));
    }

    #[test]
    fn any_entry_is_a_valid_task_or_the_fault_of_the_sender(
        is_fifo in any::<bool>(),
        field in "DelaySeconds|Message(Body|Attributes|SystemAttributes|GroupId|DeduplicationId)",
        value in any_json(),
    ) {
        let mut entry = json!(
            {
                "MessageBody": "b",
                "MessageGroupId": "g",
                "MessageDeduplicationId": is_fifo.then_some("d")
            }
        );
        entry[field] = value;
        match SendRules::new(is_fifo, &TextMap::new(), WallMs(1)).parse(params(entry.clone())) {
            Ok(parsed) => {
                prop_assert_eq!(
                    std::str::from_utf8(&parsed.message.payload).ok(), entry["MessageBody"].as_str()
                );
                prop_assert_eq!(parsed.message.routing_key.is_some(), is_fifo);
                for (name, value) in &parsed.message.attributes {
                    prop_assert!(TaskOptions::default().apply_attribute(name, value).is_ok());
                }
            }
            Err(error) => prop_assert_eq!(error.code.status().as_u16(), 400),
        }
    }

    #[test]
    fn a_batch_needs_one_to_ten_distinct_valid_ids(ids in vec("[a-z!]", 0..13)) {
        let entries: Vec<_> = ids.iter().map(|id| json!({ "Id": id })).collect();
        let is_valid = (1..=10).contains(&ids.len())
            && ids.iter().enumerate().all(|(at, id)| id != "!" && !ids[..at].contains(id));
        let parsed = super::batch::entries(&mut params(json!({ "Entries": entries })));
        prop_assert_eq!(parsed.ok().map(|(ids, _)| ids), is_valid.then_some(ids));
    }

    #[test]
    fn accepted_queue_attributes_make_a_valid_policy(
        name in "VisibilityTimeout|RedrivePolicy|FifoQueue|DelaySeconds|Policy|.{0,4}",
        value in "-?[0-9]{0,21}|0|true|\\{\\}|.{0,8}",
    ) {
        let topic = TopicName::parse("/shop/jobs")?;
        match AttributeChange::parse(&topic, default_policy(), &TextMap::from([(name, value)])) {
            Ok(change) => prop_assert!(
                change.policy.check().is_ok() && change.policy.ack_timeout_ms <= 43_200_000
            ),
            Err(error) => prop_assert_eq!(error.code.status().as_u16(), 400),
        }
    }

    #[test]
    fn a_redrive_policy_counts_the_first_delivery(
        count in prop_oneof![-2..3_i64, 998..1_003_i64], as_text in any::<bool>()
    ) {
        let value = if as_text { json!(count.to_string()) } else { json!(count) };
        let policy =
            json!({ "deadLetterTargetArn": "arn:aws:sqs:r:1:dead", "maxReceiveCount": value });
        let given = TextMap::from([("RedrivePolicy".to_owned(), policy.to_string())]);
        let parsed =
            AttributeChange::parse(&TopicName::parse("/shop/jobs")?, default_policy(), &given);
        prop_assert_eq!(
            parsed.map(
                |change| i64::from(change.policy.max_redelivery_count)
            ).map_err(|error| error.code),
            (1..=1_000).contains(&count).then_some(count - 1).ok_or(
                ErrorCode::InvalidParameterValue
            )
        );
    }

    #[test]
    fn an_attribute_is_stored_whole_or_refused(values in vec((".{0,3}", 0..6_000_usize), 1..4)) {
        let mut topic = TopicOverrides::default();
        for value in values.into_iter().map(|(text, count)| text.repeat(count)) {
            let mut change = LabelChange::default();
            change.set_attribute(&topic.labels, "Policy", &value);
            if change.check(&topic.labels).is_err() {
                prop_assert!(value.len() > 16_000);
                continue;
            }
            topic.labels.extend(change.set);
            topic.labels.retain(|key, _| !change.remove.contains(key));
            prop_assert!(topic.check().is_ok());
            prop_assert_eq!(labels::attribute(&topic.labels, "Policy").unwrap_or_default(), value);
        }
    }
}
