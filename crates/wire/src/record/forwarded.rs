//! Turns stored records into the messages of a batch without decoding them, for an edge that
//! forwards its log to a cluster.

use super::{
    ATTRIBUTES, HEADER_LEN, PAYLOAD, PUBLISH_TIME, ROUTING_KEY, RecordError, SCHEMA_ID,
    SCHEMA_VERSION, VERSION,
};
use crate::protobuf::{self, Fields, Value};
use bytes::{BufMut, BytesMut};
use std::ops::Range;

/// The field `messages` of `danube.stream.v1.Batch`.
const MESSAGES: u32 = 3;
/// The placeholder message that an edge broker forwards to use up a producer sequence number. Its
/// only field is the `producer_name` `skip`, so it is invalid and never stored.
pub const SKIP_MARKER: &[u8] = b"\x2a\x04skip";

/// Appends [`SKIP_MARKER`] to the buffer of a batch.
pub fn put_skip_marker(out: &mut BytesMut) {
    protobuf::put_delimited(out, MESSAGES, SKIP_MARKER);
}

/// Appends the payload, time, attributes and key of `record` to the buffer of a batch. `schema_of`
/// gives a payload's schema id and version in the cluster.
///
/// # Errors
/// [`RecordError`] if the record is malformed. Nothing is appended then.
pub fn put(
    out: &mut BytesMut,
    record: &[u8],
    schema_of: impl FnOnce(&[u8]) -> Option<(u64, u32)>,
) -> Result<(), RecordError> {
    match record.first_chunk::<HEADER_LEN>() {
        Some([VERSION, ..]) => {}
        Some([version, ..]) => return Err(RecordError::Version(*version)),
        None => return Err(RecordError::Short(record.len())),
    }
    let mut len = 0;
    let payload = for_each_kept(record, |field| len += field.len())?;
    let tags = schema_of(&record[payload])
        .map(|(id, version)| [(SCHEMA_ID, id), (SCHEMA_VERSION, version.into())]);
    let tags = tags.into_iter().flatten();
    len += tags.clone().map(|(field, value)| protobuf::number_len(field, value)).sum::<usize>();
    protobuf::put_delimiter(out, MESSAGES, len);
    for_each_kept(record, |field| out.put_slice(field))?;
    tags.for_each(|(field, value)| protobuf::put_number(out, field, value));
    Ok(())
}

/// Visits the encoded fields that are forwarded, and returns the range of the payload.
fn for_each_kept(record: &[u8], mut visit: impl FnMut(&[u8])) -> Result<Range<usize>, RecordError> {
    let mut fields = Fields::within(record, HEADER_LEN..record.len());
    let mut start = HEADER_LEN;
    let mut payload = 0..0;
    while let Some((number, value)) = fields.next().transpose()? {
        if matches!(number, PAYLOAD | PUBLISH_TIME | ATTRIBUTES | ROUTING_KEY) {
            visit(&record[start..fields.at()]);
        }
        if let (PAYLOAD, Value::Delimited(range)) = (number, value) {
            payload = range;
        }
        start = fields.at();
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::danube::StreamMessage;
    use crate::proto::stream::{Batch, Message};
    use crate::record::{Record, encode, native};
    use danube_core::ProducerId;
    use prost::Message as _;

    #[test]
    fn a_record_loses_only_its_producer_and_local_schema() {
        let message = StreamMessage {
            request_id: 9,
            payload: b"21.5".to_vec().into(),
            publish_time: 77,
            producer_name: "sensor".into(),
            attributes: [("unit".to_owned(), "C".to_owned())].into(),
            schema_id: Some(1),
            routing_key: Some("hall".into()),
            ..StreamMessage::default()
        };
        let record = encode(ProducerId(5), &message);
        let mut out = BytesMut::new();
        assert!(put(&mut out, &record[..record.len() - 1], |_| None).is_err());
        put(&mut out, &record, |payload| Some((payload.len() as u64, 2))).unwrap();
        put_skip_marker(&mut out);
        let expected = Message {
            producer_name: String::new(),
            schema_id: Some(4),
            schema_version: Some(2),
            ..Record::parse(record).unwrap().to_native()
        };
        let marker = Message { producer_name: "skip".into(), ..Message::default() };
        assert_eq!(Batch::decode(out).unwrap().messages, [expected, marker]);
        assert!(native::check(SKIP_MARKER, 0..SKIP_MARKER.len()).is_err());
    }
}
