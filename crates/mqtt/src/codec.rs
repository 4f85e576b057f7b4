//! Converts between bytes and MQTT packets. Only this file uses the library `mqtt5-protocol`.
//!
//! The library checks each length before it allocates, but accepts more than MQTT allows: trailing
//! bytes, packet id 0, wildcards in topic names, invalid topic filters, misplaced properties and
//! forbidden values, any protocol level, and version 5 fields in 3.1.1. This module refuses those.
//! It encodes replies itself, without allocating.

#[cfg(test)]
mod tests;

use crate::packet::{
    Capabilities, Connect, Defect, MessageProperties, Publish, Qos, Reason, Refusal, Reply,
    Request, UNANSWERED_MAX, Version, Will,
};
use bytes::{BufMut, Bytes};
use mqtt5_protocol::encoding::decode_binary;
use mqtt5_protocol::packet::publish::PublishPacket;
use mqtt5_protocol::packet::subscribe::{SubscribePacket, TopicFilter};
use mqtt5_protocol::{
    ConnectFlags, FixedHeader, Packet, Properties, PropertyId as Id, PropertyValue as Value, QoS,
};

/// Number of bytes by which a packet may exceed `max_payload_size`, to allow for its topic name and
/// properties.
const HEADERS_LEN_MAX: usize = 64 << 10;
/// The minimum allowance for a topic name and properties in the Maximum Packet Size sent to
/// clients, in bytes.
const HEADERS_LEN_MIN: usize = 1 << 10;
/// Maximum number of user properties of a message.
pub(crate) const USER_PROPERTIES_MAX: usize = 1_000;
/// Maximum length of a client id, in bytes. The id is stored with every message.
const CLIENT_ID_LEN_MAX: usize = 1_024;
/// Maximum number of topic filters in a SUBSCRIBE or UNSUBSCRIBE, which bounds the reply's size.
const FILTERS_MAX: usize = 1_000;

const PROTOCOL_NAME: &[u8] = b"\0\x04MQTT";
const PROTOCOL_NAME_3_1: &[u8] = b"\0\x06MQIsdp";
const CONNECT: u8 = 0x10;
const PUBLISH: u8 = 0x30;
const QOS_FLAGS: u8 = 0x06;
const CONNECT_PROPERTIES: &[Id] = &[
    Id::SessionExpiryInterval,
    Id::ReceiveMaximum,
    Id::MaximumPacketSize,
    Id::TopicAliasMaximum,
    Id::RequestResponseInformation,
    Id::RequestProblemInformation,
];

fn ensure(condition: bool, otherwise: Reason) -> Result<(), Reason> {
    if condition { Ok(()) } else { Err(otherwise) }
}

/// Returns the Maximum Packet Size that the listener announces. It leaves room for a topic name and
/// properties, because a client discards a longer packet even if its payload is valid. A packet of
/// this size is accepted regardless of its payload's size, for which MQTT can announce no limit.
pub(crate) fn announced_len_max(payload_len_max: usize) -> usize {
    payload_len_max + (payload_len_max / 4).clamp(HEADERS_LEN_MIN, HEADERS_LEN_MAX)
}

/// How much of a packet to read, and how much to discard after that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) kept: usize,
    pub(crate) discarded: usize,
}

/// Returns the extent of the packet at the start of `input`, or `None` if that needs more input. A
/// PUBLISH of more than `len_max` bytes is kept up to its packet id, so that it can be answered.
pub(crate) fn extent(input: &[u8], len_max: usize) -> Result<Option<Extent>, Reason> {
    let Some(len) = packet_len(input)? else { return Ok(None) };
    if len <= len_max {
        return Ok(Some(Extent { kept: len, discarded: 0 }));
    }
    ensure(input[0] & 0xF0 == PUBLISH, Reason::TooLarge)?;
    let (header, body) = split(input)?;
    let Some((topic_len, rest)) = body.split_first_chunk::<2>() else { return Ok(None) };
    let id_len = if header.flags & QOS_FLAGS == 0 { 0 } else { 2 };
    let topic_start = input.len() - rest.len();
    let kept = len.min(topic_start + usize::from(u16::from_be_bytes(*topic_len)) + id_len);
    Ok(Some(Extent { kept, discarded: len - kept }))
}

/// Returns the length of the packet at the start of `input`, or `None` if its fixed header is
/// incomplete.
pub(crate) fn packet_len(input: &[u8]) -> Result<Option<usize>, Reason> {
    let mut remaining = 0;
    for index in 0..4 {
        let Some(byte) = input.get(1 + index) else { return Ok(None) };
        remaining |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some(2 + index + remaining));
        }
    }
    Err(Reason::Malformed)
}

fn split(mut packet: &[u8]) -> Result<(FixedHeader, &[u8]), Reason> {
    let header = FixedHeader::decode(&mut packet).map_err(|_| Reason::Malformed)?;
    Ok((header, packet))
}

fn decode_body(header: &FixedHeader, body: &mut &[u8], version: Version) -> Result<Packet, Reason> {
    Packet::decode_from_body_with_version(header.packet_type, header, body, version as u8)
        .map_err(|_| Reason::Malformed)
}

/// Returns the protocol version that a CONNECT packet requests.
pub(crate) fn version(packet: &[u8]) -> Result<Version, Reason> {
    ensure(packet.first() == Some(&CONNECT), Reason::ProtocolError)?;
    let (_, body) = split(packet)?;
    ensure(!body.starts_with(PROTOCOL_NAME_3_1), Reason::UnsupportedVersion)?;
    match body.strip_prefix(PROTOCOL_NAME) {
        Some([4, ..]) => Ok(Version::V3),
        Some([5, ..]) => Ok(Version::V5),
        Some([_, ..]) => Err(Reason::UnsupportedVersion),
        _ => Err(Reason::Malformed),
    }
}

/// Decodes a complete CONNECT packet, which must be the first packet of a connection.
pub(crate) fn decode_connect(packet: &[u8], payload_len_max: usize) -> Result<Connect, Reason> {
    let version = version(packet)?;
    let (header, body) = split(packet)?;
    // The library refuses a password without a user name, which version 5 allows. The password is
    // the last field, so it is hidden from the library and read here.
    let mut body = body.to_vec();
    let flags = body.get_mut(PROTOCOL_NAME.len() + 1).ok_or(Reason::Malformed)?;
    let has_password = *flags & ConnectFlags::PasswordFlag as u8 != 0;
    *flags &= !(ConnectFlags::PasswordFlag as u8);
    let mut rest = body.as_slice();
    let Packet::Connect(connect) = decode_body(&header, &mut rest, version)? else {
        return Err(Reason::ProtocolError);
    };
    let password = has_password.then(|| decode_binary(&mut rest)).transpose();
    let password = password.map_err(|_| Reason::Malformed)?.map(Vec::from);
    ensure(rest.is_empty(), Reason::Malformed)?;
    ensure(
        !connect.properties.contains(Id::AuthenticationMethod),
        Reason::BadAuthenticationMethod,
    )?;
    allow_only(&connect.properties, CONNECT_PROPERTIES)?;
    ensure(connect.client_id.len() <= CLIENT_ID_LEN_MAX, Reason::InvalidClientId)?;
    if version == Version::V3 {
        ensure(!has_password || connect.username.is_some(), Reason::Malformed)?;
        ensure(connect.clean_start || !connect.client_id.is_empty(), Reason::InvalidClientId)?;
    }
    let will = match connect.will {
        Some(will) => {
            ensure(is_topic_name(&will.topic), Reason::Malformed)?;
            ensure(will.payload.len() <= payload_len_max, Reason::TooLarge)?;
            let publish = Publish {
                topic: will.topic,
                payload: Bytes::from(will.payload),
                retain: will.retain,
                is_will: true,
                properties: message_properties(&connect.will_properties, true)?,
                defect: None,
            };
            Some(Box::new(Will {
                publish,
                delay_s: will.properties.will_delay_interval.unwrap_or(0),
            }))
        }
        None => None,
    };
    let expiry_s = match version {
        Version::V3 if !connect.clean_start => u32::MAX,
        _ => number(&connect.properties, Id::SessionExpiryInterval).unwrap_or(0),
    };
    Ok(Connect {
        version,
        client_id: connect.client_id,
        password,
        clean_start: connect.clean_start,
        keep_alive_s: connect.keep_alive,
        expiry_s,
        packet_len_max: number(&connect.properties, Id::MaximumPacketSize).unwrap_or(u32::MAX),
        will,
    })
}

/// Decodes a packet that follows CONNECT. An oversized one is truncated as its [`Extent`] says. The
/// result shares no memory with `packet`.
pub(crate) fn decode(
    packet: &[u8],
    version: Version,
    payload_len_max: usize,
) -> Result<Request, Reason> {
    let (header, mut body) = split(packet)?;
    let len = packet.len() - body.len() + header.remaining_length as usize;
    let is_cut = packet.len() < len;
    // An oversized PUBLISH is truncated after its packet id. Decode it as MQTT 3.1.1, where that is
    // a valid packet with an empty payload.
    let form = if is_cut { Version::V3 } else { version };
    let Ok(decoded) = decode_body(&header, &mut body, form) else {
        return malformed_publish(packet, version, len).ok_or(Reason::Malformed);
    };
    ensure(body.is_empty(), Reason::Malformed)?;
    let check_v3_len =
        |len| ensure(version == Version::V5 || header.remaining_length == len, Reason::Malformed);
    let id = |id: u16| ensure(id != 0, Reason::Malformed).map(|()| id);
    let filters = |count: usize| ensure(count <= FILTERS_MAX, Reason::TooLarge).map(|()| count);
    Ok(match decoded {
        Packet::Publish(publish) => {
            let qos = match publish.packet_id {
                None => Qos::Zero,
                Some(given) if publish.qos == QoS::AtLeastOnce => Qos::One(id(given)?),
                Some(given) => Qos::Two(id(given)?),
            };
            let is_too_long = len > payload_len_max + HEADERS_LEN_MAX
                || (len > announced_len_max(payload_len_max)
                    && publish.payload.len() > payload_len_max);
            let defect = if is_cut {
                Some(Defect::Truncated(len as u32))
            } else {
                is_too_long.then_some(Defect::PacketLen(len as u32))
            };
            Request::Publish(qos, message(publish, defect)?)
        }
        Packet::PubRel(release) => {
            check_v3_len(2)?;
            allow_only(&release.properties, &[Id::ReasonString])?;
            Request::PubRel(id(release.packet_id)?)
        }
        Packet::Subscribe(request) => {
            allow_only(&request.properties, &[Id::SubscriptionIdentifier])?;
            filters(request.filters.len())?;
            check_subscribe(&request, packet, version)?;
            let qos = request.filters.iter().map(|filter| requested_qos(filter, version)).collect();
            Request::Subscribe { id: id(request.packet_id)?, qos }
        }
        Packet::Unsubscribe(request) => {
            allow_only(&request.properties, &[])?;
            Request::Unsubscribe {
                id: id(request.packet_id)?,
                filters: filters(request.filters.len())?,
            }
        }
        Packet::PingReq => Request::Ping,
        Packet::Disconnect(request) => {
            check_v3_len(0)?;
            let allowed = [Id::SessionExpiryInterval, Id::ReasonString, Id::ServerReference];
            allow_only(&request.properties, &allowed)?;
            Request::Disconnect {
                keeps_will: u8::from(request.reason_code) != Reason::Success as u8,
                expiry_s: number(&request.properties, Id::SessionExpiryInterval),
            }
        }
        _ => return Err(Reason::ProtocolError),
    })
}

/// Reads the topic and packet id of a PUBLISH that the library refuses, for example for a NUL or
/// invalid UTF-8 in a string, so that it can be answered. In MQTT 3.1.1, the rest is its payload.
/// `len` is the packet's length before any truncation. Returns `None` if it has no packet id.
fn malformed_publish(packet: &[u8], version: Version, len: usize) -> Option<Request> {
    let (_, mut body) = split(packet).ok()?;
    let topic = decode_binary(&mut body).ok()?;
    let (id, rest) = body.split_first_chunk()?;
    let id = u16::from_be_bytes(*id);
    let qos = match (packet[0] & 0xF0, (packet[0] & QOS_FLAGS) >> 1, id) {
        (PUBLISH, 1, 1..) => Qos::One(id),
        (PUBLISH, 2, 1..) => Qos::Two(id),
        _ => return None,
    };
    let topic = String::from_utf8_lossy(&topic).into_owned();
    let defect = if packet.len() < len { Defect::Truncated(len as u32) } else { Defect::Malformed };
    let payload = if version == Version::V3 { Bytes::copy_from_slice(rest) } else { Bytes::new() };
    let publish = Publish { topic, payload, defect: Some(defect), ..Publish::default() };
    Some(Request::Publish(qos, publish))
}

/// Converts a decoded PUBLISH, without its properties if they have a defect. A malformed one is an
/// error only at QoS 0. At a higher QoS it must be answered, or its client would keep resending it.
fn message(publish: PublishPacket, defect: Option<Defect>) -> Result<Publish, Reason> {
    let topic = publish.topic_name;
    let (properties, defect) = match message_properties(&publish.properties, false) {
        _ if matches!(defect, Some(Defect::Truncated(_))) => (None, defect),
        Err(Reason::InvalidTopicAlias) => (None, Some(Defect::TopicAlias)),
        _ if !is_topic_name(&topic) => (None, Some(Defect::Malformed)),
        Ok(properties) => (properties, defect),
        Err(Reason::TooLarge) => (None, Some(Defect::UserProperties)),
        Err(_) => (None, Some(Defect::Malformed)),
    };
    if publish.packet_id.is_none() {
        ensure(defect != Some(Defect::Malformed), Reason::Malformed)?;
        ensure(defect != Some(Defect::TopicAlias), Reason::InvalidTopicAlias)?;
    }
    let payload = publish.payload;
    Ok(Publish { topic, payload, retain: publish.retain, is_will: false, properties, defect })
}

/// Checks the properties and options of `request`, which was decoded from `packet`.
fn check_subscribe(
    request: &SubscribePacket,
    packet: &[u8],
    version: Version,
) -> Result<(), Reason> {
    let identifiers = request.properties.iter().filter(|(id, _)| *id == Id::SubscriptionIdentifier);
    ensure(identifiers.count() <= 1, Reason::ProtocolError)?;
    if version == Version::V3 {
        let mut end = packet.len();
        for subscription in request.filters.iter().rev() {
            // Check the raw subscription options byte, because the MQTT library ignores its
            // reserved bits.
            ensure(packet[end - 1] <= QoS::ExactlyOnce as u8, Reason::Malformed)?;
            // A filter has two bytes of length before it, and one of options after it.
            end -= subscription.filter.len() + 3;
        }
    }
    Ok(())
}

/// Returns the QoS that `subscription` requests, or `None` if its filter is invalid. An invalid
/// filter must not close the connection: the client would resubscribe at every reconnect, and could
/// never publish.
fn requested_qos(subscription: &TopicFilter, version: Version) -> Option<u8> {
    let filter = subscription.filter.as_str();
    let is_valid = match filter.strip_prefix("$share/") {
        Some(shared) if version == Version::V5 => {
            let (name, filter) = shared.split_once('/')?;
            is_topic_name(name) && is_topic_filter(filter) && !subscription.options.no_local
        }
        _ => is_topic_filter(filter),
    };
    is_valid.then_some(subscription.options.qos as u8)
}

/// Fails if `properties` has any that is not in `allowed`, or a value that MQTT forbids. User
/// properties are always allowed.
fn allow_only(properties: &Properties, allowed: &[Id]) -> Result<(), Reason> {
    for (id, value) in properties.iter() {
        ensure(id == Id::UserProperty || allowed.contains(&id), Reason::Malformed)?;
        let is_forbidden = matches!(
            (id, value),
            (Id::ReceiveMaximum, Value::TwoByteInteger(0))
                | (Id::MaximumPacketSize, Value::FourByteInteger(0))
                | (Id::SubscriptionIdentifier, Value::VariableByteInteger(0))
                | (
                    Id::RequestResponseInformation | Id::RequestProblemInformation,
                    Value::Byte(2..)
                )
        );
        ensure(!is_forbidden, Reason::ProtocolError)?;
    }
    Ok(())
}

fn number(properties: &Properties, id: Id) -> Option<u32> {
    match properties.get(id)? {
        Value::FourByteInteger(number) => Some(*number),
        _ => None,
    }
}

fn is_topic_name(name: &str) -> bool {
    !name.is_empty() && !name.bytes().any(|byte| matches!(byte, b'+' | b'#'))
}

/// Returns whether each `+` of `filter` is a whole level, and `#` only the whole last level.
pub(crate) fn is_topic_filter(filter: &str) -> bool {
    let is_plain = |level: &str| level == "+" || !level.contains(['+', '#', '\0']);
    let mut levels = filter.split('/');
    !filter.is_empty()
        && levels.next_back().is_some_and(|last| last == "#" || is_plain(last))
        && levels.all(is_plain)
}

fn message_properties(
    given: &Properties,
    is_will: bool,
) -> Result<Option<Box<MessageProperties>>, Reason> {
    if given.is_empty() {
        return Ok(None);
    }
    let mut kept = MessageProperties::default();
    for property in given.iter() {
        match property {
            (Id::ContentType, Value::Utf8String(text)) => kept.content_type = Some(text.clone()),
            (Id::ResponseTopic, Value::Utf8String(topic)) if is_topic_name(topic) => {
                kept.response_topic = Some(topic.clone());
            }
            (Id::CorrelationData, Value::BinaryData(data)) => {
                kept.correlation_data = Some(data.to_vec())
            }
            (Id::UserProperty, Value::Utf8StringPair(name, value)) => {
                ensure(kept.user.len() < USER_PROPERTIES_MAX, Reason::TooLarge)?;
                kept.user.push((name.clone(), value.clone()));
            }
            (Id::PayloadFormatIndicator, Value::Byte(0 | 1)) | (Id::MessageExpiryInterval, _) => {}
            (Id::WillDelayInterval, _) if is_will => {}
            // The listener's CONNACK does not offer topic aliases.
            (Id::TopicAlias, _) if !is_will => return Err(Reason::InvalidTopicAlias),
            _ => return Err(Reason::Malformed),
        }
    }
    Ok(Some(Box::new(kept)))
}

/// Encodes `reply` and appends it to `out`. Appends nothing if `version` has no such packet.
pub(crate) fn encode(reply: &Reply, version: Version, out: &mut Vec<u8>) {
    let is_v5 = version == Version::V5;
    let mut ack = |kind: u8, id: u16, reason: Reason| {
        let [high, low] = id.to_be_bytes();
        if is_v5 && reason != Reason::Success {
            out.put_slice(&[kind, 4, high, low, reason as u8, 0])
        } else {
            out.put_slice(&[kind, 2, high, low])
        }
    };
    match *reply {
        Reply::PubAck(id, reason) => ack(0x40, id, reason),
        Reply::PubRec(id, reason) => ack(0x50, id, reason),
        Reply::PubComp(id, reason) => ack(0x70, id, reason),
        Reply::Accept { session_present, ref assigned_id, capabilities } => {
            with_len(out, 0x20, |out| {
                out.put_u8(session_present.into());
                if is_v5 {
                    with_len(out, Reason::Success as u8, |out| {
                        put_connack_properties(out, assigned_id.as_deref(), capabilities);
                    })
                } else {
                    out.put_u8(Reason::Success as u8)
                }
            });
        }
        Reply::Refuse(Refusal { reason, ref explanation }) if is_v5 => with_len(out, 0x20, |out| {
            out.put_u8(0);
            with_len(out, reason as u8, |out| {
                put_text(out, Id::ReasonString, explanation.as_deref())
            });
        }),
        Reply::Refuse(Refusal { reason, .. }) => {
            out.extend(return_code(reason).into_iter().flat_map(|code| [0x20, 2, 0, code]))
        }
        Reply::SubAck { id, ref codes } => with_len(out, 0x90, |out| {
            out.put_u16(id);
            out.extend(is_v5.then_some(0_u8));
            out.put_slice(codes);
        }),
        Reply::UnsubAck { id, filters } => with_len(out, 0xB0, |out| {
            out.put_u16(id);
            if is_v5 {
                out.put_u8(0);
                out.put_bytes(Reason::NoSubscriptionExisted as u8, filters);
            }
        }),
        Reply::Pong => out.put_slice(&[0xD0, 0]),
        Reply::Disconnect(reason) if is_v5 => out.put_slice(&[0xE0, 2, reason as u8, 0]),
        Reply::Disconnect(_) => {}
    }
}

/// Appends the byte `first` and then the output of `write`, prefixed with its length as an MQTT
/// variable byte integer.
fn with_len(out: &mut Vec<u8>, first: u8, write: impl FnOnce(&mut Vec<u8>)) {
    out.put_u8(first);
    let mut at = out.len();
    write(out);
    let mut len = out.len() - at;
    while len > 0x7F {
        out.insert(at, len as u8 | 0x80);
        at += 1;
        len >>= 7;
    }
    out.insert(at, len as u8);
}

/// Appends the properties of an accepting CONNACK. A feature that they leave out counts as
/// available. Retain Available is left out, because a client that sees 0 must not send the retain
/// flag, which the listener stores as an attribute.
fn put_connack_properties(
    out: &mut Vec<u8>,
    assigned_id: Option<&str>,
    capabilities: Capabilities,
) {
    out.put_u8(Id::ReceiveMaximum as u8);
    out.put_u16(UNANSWERED_MAX);
    out.put_u8(Id::MaximumPacketSize as u8);
    out.put_u32(capabilities.packet_len_max);
    if !capabilities.grants_subscriptions {
        out.put_slice(&[Id::WildcardSubscriptionAvailable as u8, 0]);
        out.put_slice(&[Id::SubscriptionIdentifierAvailable as u8, 0]);
        out.put_slice(&[Id::SharedSubscriptionAvailable as u8, 0]);
    }
    put_text(out, Id::AssignedClientIdentifier, assigned_id);
}

fn put_text(out: &mut Vec<u8>, id: Id, text: Option<&str>) {
    if let Some(text) = text {
        out.put_u8(id as u8);
        out.put_u16(text.len() as u16);
        out.put_slice(text.as_bytes());
    }
}

/// Returns the MQTT 3.1.1 CONNACK return code for `reason`. If there is none, the connection is
/// closed without a CONNACK.
fn return_code(reason: Reason) -> Option<u8> {
    match reason {
        Reason::UnsupportedVersion => Some(1),
        Reason::InvalidClientId => Some(2),
        Reason::Unavailable | Reason::QuotaExceeded => Some(3),
        Reason::BadPassword => Some(4),
        Reason::NotAuthorized => Some(5),
        _ => None,
    }
}
