//! Tests of the codec against packets that are spelled out from the specifications.

use super::*;
use Version::{V3, V5};
use proptest::prelude::*;

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    with_len(&mut out, first, |out| out.put_slice(body));
    out
}

#[test]
fn packets_that_the_library_accepts_against_the_specification_are_refused() {
    use Reason::{InvalidTopicAlias, Malformed, ProtocolError};
    let cases: [(&str, Version, u8, &[u8], Reason); 16] = [
        ("packet id 0", V3, 0x32, b"\0\x01a\0\0", Malformed),
        ("empty topic", V3, 0x30, b"\0\0", Malformed),
        ("wildcard", V3, 0x30, b"\0\x03a/+", Malformed),
        ("ping with a body", V5, 0xC0, b"\0", Malformed),
        ("reason in PUBREL", V3, 0x62, b"\0\x01\0", Malformed),
        ("reason in DISCONNECT", V3, 0xE0, b"\0", Malformed),
        ("trailing byte", V5, 0xE0, b"\0\0\0", Malformed),
        ("subscription id", V5, 0x30, b"\0\x01a\x02\x0B\x01", Malformed),
        ("payload format 2", V5, 0x30, b"\0\x01a\x02\x01\x02", Malformed),
        ("topic alias", V5, 0x30, b"\0\0\x03\x23\0\x01", InvalidTopicAlias),
        ("QoS 3 in SUBSCRIBE", V3, 0x82, b"\0\x01\0\x01a\x03", Malformed),
        ("reserved option", V3, 0x82, b"\0\x01\0\x01a\x04\0\x02bc\0", Malformed),
        ("subscription id 0", V5, 0x82, b"\0\x01\x02\x0B\0\0\x01a\0", ProtocolError),
        ("two ids", V5, 0x82, b"\0\x01\x04\x0B\x01\x0B\x02\0\x01a\0", ProtocolError),
        ("PUBACK", V5, 0x40, b"\0\x01", ProtocolError),
        ("second CONNECT", V3, 0x10, b"\0\x04MQTT\x04\x02\0\0\0\0", ProtocolError),
    ];
    for (what, version, first, body, reason) in cases {
        assert_eq!(decode(&packet(first, body), version, 100), Err(reason), "{what}");
    }
}

#[test]
fn an_invalid_subscription_fails_alone() {
    const NO_LOCAL: u8 = 0x04;
    let cases = [
        ("", 1, None),
        ("#/a", 1, None),
        ("a+", 1, None),
        ("$share//a", 1, None),
        ("$share/g", 1, None),
        ("$share/g/", 1, None),
        ("$share/+/a", 1, None),
        ("$share/g/a", NO_LOCAL, None),
        ("$share/g/+/#", 1, Some(1)),
        ("+/a/#", NO_LOCAL | 2, Some(2)),
    ];
    let mut body = vec![0, 1, 0];
    for (filter, options, _) in cases {
        body.put_u16(filter.len() as u16);
        body.put_slice(filter.as_bytes());
        body.put_u8(options);
    }
    let qos = cases.iter().map(|(_, _, qos)| *qos).collect();
    assert_eq!(decode(&packet(0x82, &body), V5, 100), Ok(Request::Subscribe { id: 1, qos }));
}

#[test]
fn a_connect_is_refused_with_its_reason() {
    let cases: [(&[u8], Reason); 12] = [
        (b"\0\x06MQIsdp\x03\x02\0\0\0\0", Reason::UnsupportedVersion),
        (b"\0\x04MQTT\x06\x02\0\0\0\0", Reason::UnsupportedVersion),
        (b"\0\x04MQTT\x04", Reason::Malformed),
        (b"\0\x04MQTT\x04\x02\0\0\0\0\0", Reason::Malformed),
        (b"\0\x04MQTT\x04\x42\0\0\0\0\0\x01p", Reason::Malformed),
        (b"\0\x04MQTT\x04\x00\0\0\0\0", Reason::InvalidClientId),
        (b"\0\x04MQTT\x04\x06\0\0\0\0\0\x01t\0\x02xy", Reason::TooLarge),
        (b"\0\x04MQTT\x05\x02\0\0\x04\x15\0\x01m\0\0", Reason::BadAuthenticationMethod),
        (b"\0\x04MQTT\x05\x02\0\0\x03\x21\0\0\0\0", Reason::ProtocolError),
        (b"\0\x04MQTT\x05\x02\0\0\x05\x27\0\0\0\0\0\0", Reason::ProtocolError),
        (b"\0\x04MQTT\x05\x02\0\0\x02\x17\x02\0\0", Reason::ProtocolError),
        (b"\0\x04MQTT\x05\x02\0\0\x02\x19\x02\0\0", Reason::ProtocolError),
    ];
    for (body, reason) in cases {
        assert_eq!(decode_connect(&packet(CONNECT, body), 1).err(), Some(reason), "{body:?}");
    }
}

#[test]
fn version_5_has_passwords_without_user_names() {
    let connect = decode_connect(&packet(CONNECT, b"\0\x04MQTT\x05\x42\0\0\0\0\0\0\x01p"), 1);
    assert_eq!(connect.unwrap().password, Some(b"p".to_vec()));
}

#[test]
fn a_length_is_judged_before_the_body_arrives() {
    assert_eq!(extent(b"\x30\x80", 131), Ok(None));
    assert_eq!(extent(b"\x30\x80\x01", 131), Ok(Some(Extent { kept: 131, discarded: 0 })));
    assert_eq!(extent(b"\x82\x81\x01", 131), Err(Reason::TooLarge));
    assert_eq!(extent(b"\x30\x80\x80\x80\x80", 131), Err(Reason::Malformed));
}

#[test]
fn an_oversized_publish_is_read_up_to_its_packet_id() {
    let head = b"\x32\x81\x01\0\x01t\0\x07";
    assert_eq!(extent(&head[..4], 131), Ok(None));
    assert_eq!(extent(&head[..5], 131), Ok(Some(Extent { kept: 8, discarded: 124 })));
    let defect = Some(Defect::Truncated(132));
    let publish = Publish { topic: "t".to_owned(), defect, ..Publish::default() };
    assert_eq!(decode(head, V5, 100), Ok(Request::Publish(Qos::One(7), publish)));
}

#[test]
fn an_undecodable_publish_is_answered_if_it_has_a_packet_id() {
    let expected = |payload: &'static [u8], defect| {
        let topic = "\u{FFFD}".to_owned();
        let publish =
            Publish { topic, payload: payload.into(), defect: Some(defect), ..Publish::default() };
        Ok(Request::Publish(Qos::Two(7), publish))
    };
    assert_eq!(decode(b"\x3D\x06\0\x01\xFF\0\x07x", V3, 100), expected(b"x", Defect::Malformed));
    let cut = b"\x34\x81\x01\0\x01\xFF\0\x07";
    assert_eq!(decode(cut, V5, 100), expected(b"", Defect::Truncated(132)));
}

#[test]
fn user_properties_are_limited() {
    for (count, defect) in
        [(USER_PROPERTIES_MAX, None), (USER_PROPERTIES_MAX + 1, Some(Defect::UserProperties))]
    {
        let mut body = vec![0, 1];
        with_len(&mut body, b't', |out| out.extend(b"\x26\0\0\0\0".repeat(count)));
        let request = decode(&packet(0x30, &body), V5, 0);
        assert!(matches!(request, Ok(Request::Publish(_, publish)) if publish.defect == defect));
    }
}

#[test]
fn an_explanation_is_sent_only_if_the_client_accepts_its_length() {
    let refusal = Refusal { reason: Reason::QuotaExceeded, explanation: Some("x".repeat(200)) };
    for len_max in 200..220 {
        let mut bytes = Vec::new();
        encode(&Reply::Refuse(refusal.clone().fitted_to(len_max)), V5, &mut bytes);
        assert!(bytes.len() <= len_max as usize);
        assert_eq!(bytes.len() > 200, len_max >= 212);
    }
}

proptest! {
    #[test]
    fn a_publish_is_decoded_up_to_the_payload_limit_or_the_accepted_length(
        topic in "[^+#\\x00]{1,40}",
        payload in prop::collection::vec(any::<u8>(), 1..2_000),
        (id, retain, is_v5) in (1..=u16::MAX, any::<bool>(), any::<bool>()),
        payload_len_max in 1..500_usize,
    ) {
        let mut body = Vec::new();
        body.put_u16(topic.len() as u16);
        body.put_slice(topic.as_bytes());
        body.put_u16(id);
        body.put_bytes(0, is_v5.into());
        body.put_slice(&payload);
        let bytes = packet(0x34 | u8::from(retain), &body);
        let version = if is_v5 { V5 } else { V3 };
        let fits =
            payload.len() <= payload_len_max || bytes.len() <= announced_len_max(payload_len_max);
        let defect = (!fits).then_some(Defect::PacketLen(bytes.len() as u32));
        let publish =
            Publish { topic, payload: payload.into(), retain, defect, ..Publish::default() };
        let expected = Request::Publish(Qos::Two(id), publish);
        prop_assert_eq!(decode(&bytes, version, payload_len_max), Ok(expected));
    }

    #[test]
    fn the_library_decodes_every_reply(
        id in 1..=u16::MAX, filters in 1..=FILTERS_MAX, name in "[a-z]{1,200}"
    ) {
        let capabilities = Capabilities { packet_len_max: 9, grants_subscriptions: false };
        let explanation = Some(name.clone());
        for reply in [
            Reply::Accept { session_present: true, assigned_id: Some(name), capabilities },
            Reply::Refuse(Reason::BadPassword.into()),
            Reply::Refuse(Refusal { reason: Reason::QuotaExceeded, explanation }),
            Reply::PubAck(id, Reason::InvalidPayload),
            Reply::PubRec(id, Reason::Success),
            Reply::PubComp(id, Reason::PacketIdNotFound),
            Reply::SubAck { id, codes: vec![0x80; filters] },
            Reply::UnsubAck { id, filters },
            Reply::Pong,
            Reply::Disconnect(Reason::TakenOver),
        ] {
            let mut bytes = Vec::new();
            encode(&reply, V5, &mut bytes);
            let (header, mut body) = split(&bytes).unwrap();
            prop_assert_eq!(header.remaining_length as usize, body.len());
            prop_assert!(
                decode_body(&header, &mut body, V5).is_ok() && body.is_empty(), "{:?}", reply
            );
        }
    }
}
