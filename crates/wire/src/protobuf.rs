//! Minimal protobuf primitives for writing fields and iterating over them without decoding a
//! message.
//!
//! This follows the encoding chapter of the protobuf documentation: varints are little-endian, and
//! a tag is `number << 3 | wire type`. Groups, which are deprecated, are rejected.
//!
//! Invariant: iterating over arbitrary bytes terminates, never panics and never allocates.

use bytes::BufMut;
use std::ops::Range;

const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// Maximum length of a varint in bytes: 64 bits at seven bits per byte.
const VARINT_LEN_MAX: usize = 10;

/// Returns the encoded length of `value` as a varint, in bytes.
pub(crate) const fn varint_len(value: u64) -> usize {
    // Each byte holds seven bits. Zero takes one byte.
    if value < 0x80 { 1 } else { value.ilog2() as usize / 7 + 1 }
}

/// Writes `value` as a varint.
pub(crate) fn put_varint(out: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value.to_le_bytes()[0] | 0x80);
        value >>= 7;
    }
    out.put_u8(value.to_le_bytes()[0]);
}

/// Returns the number of bytes that [`put_number`] writes.
pub(crate) const fn number_len(field: u32, value: u64) -> usize {
    varint_len((field as u64) << 3) + varint_len(value)
}

/// Writes a varint field, even if its value is 0.
pub(crate) fn put_number(out: &mut impl BufMut, field: u32, value: u64) {
    put_varint(out, u64::from(field) << 3 | VARINT);
    put_varint(out, value);
}

/// Returns the encoded size of a length-delimited field with `len` bytes of content.
pub(crate) const fn delimited_len(field: u32, len: usize) -> usize {
    varint_len((field as u64) << 3) + varint_len(len as u64) + len
}

/// Writes the tag and length of a length-delimited field with `len` bytes of content.
#[inline]
pub(crate) fn put_delimiter(out: &mut impl BufMut, field: u32, len: usize) {
    put_varint(out, u64::from(field) << 3 | DELIMITED);
    put_varint(out, len as u64);
}

/// Writes a string or bytes field, even if it is empty.
pub(crate) fn put_delimited(out: &mut impl BufMut, field: u32, content: &[u8]) {
    put_delimiter(out, field, content.len());
    out.put_slice(content);
}

/// The value of a protobuf field, as far as its wire type describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    /// The value of a varint field.
    Number(u64),
    /// The byte range of a string, bytes or embedded message field.
    Delimited(Range<usize>),
    /// A 32-bit or 64-bit fixed-width protobuf value. Its content is skipped, because Danube's
    /// messages have no such field.
    Fixed,
}

/// The part of a protobuf field that follows its tag and determines the length of its content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldHeader {
    /// The value of a varint field, which has no further content.
    Number(u64),
    /// The length in bytes of the string, bytes or embedded message that follows.
    Delimited(u64),
    /// The length in bytes of the fixed-width value that follows.
    Fixed(u64),
}

/// Maximum encoded size of a field's tag and its [`FieldHeader`], in bytes.
pub(crate) const FIELD_HEADER_LEN_MAX: usize = 2 * VARINT_LEN_MAX;

/// Parses the start of the first field in `bytes`. Returns the field number, the header and the
/// number of bytes consumed.
pub(crate) fn parse_field_header(
    bytes: &[u8],
) -> Result<(u32, FieldHeader, usize), MalformedProtobuf> {
    let mut fields = Fields::within(bytes, 0..bytes.len());
    fields.read_header().map(|(number, header)| (number, header, fields.at))
}

/// A protobuf decoding error: the byte position and a description of the problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MalformedProtobuf {
    pub(crate) at: usize,
    pub(crate) what: &'static str,
}

/// Parses the varint at the start of `bytes`. Returns its value and its length, or what is wrong.
fn parse_varint(bytes: &[u8]) -> Result<(u64, usize), &'static str> {
    let mut value = 0_u64;
    for (index, byte) in bytes.iter().take(VARINT_LEN_MAX).enumerate() {
        // Only the lowest bit of the tenth byte fits in a `u64`.
        if index == VARINT_LEN_MAX - 1 && *byte > 1 {
            return Err("a varint that exceeds 64 bits");
        }
        value |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            return Ok((value, index + 1));
        }
    }
    Err("a truncated varint")
}

/// An iterator over the fields of one encoded message. Ranges are relative to the whole buffer.
///
/// The iterator's parsing methods are always inlined. As calls, which return their results in
/// memory, they cost several times as much as the parsing.
pub(crate) struct Fields<'a> {
    /// The buffer, up to the end of the message.
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Fields<'a> {
    /// Iterates over the fields of the message at `range`, which is clamped to the length of
    /// `bytes`.
    pub(crate) fn within(bytes: &'a [u8], range: Range<usize>) -> Fields<'a> {
        let end = range.end.min(bytes.len());
        Fields { bytes: &bytes[..end], at: range.start.min(end) }
    }

    /// Returns the position at which the next field starts.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<u64, MalformedProtobuf> {
        let at = self.at;
        // Tags and most values fit in one byte, and most lengths in two.
        let (value, len) = match self.bytes.get(at..).unwrap_or_default() {
            [only @ ..0x80, ..] => (u64::from(*only), 1),
            [low, high @ ..0x80, ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, 2),
            rest => parse_varint(rest).map_err(|what| MalformedProtobuf { at, what })?,
        };
        self.at = at + len;
        Ok(value)
    }

    #[inline(always)]
    fn skip(&mut self, len: u64) -> Result<Range<usize>, MalformedProtobuf> {
        let start = self.at;
        match usize::try_from(len).ok().and_then(|len| start.checked_add(len)) {
            Some(end) if end <= self.bytes.len() => {
                self.at = end;
                Ok(start..end)
            }
            _ => Err(MalformedProtobuf { at: start, what: "a truncated field" }),
        }
    }

    /// Reads the number and header of the next field, and advances to its content.
    #[inline(always)]
    fn read_header(&mut self) -> Result<(u32, FieldHeader), MalformedProtobuf> {
        let start = self.at;
        let tag = self.varint()?;
        let number = match u32::try_from(tag >> 3) {
            Ok(number) if (1..1 << 29).contains(&number) => number,
            _ => return Err(MalformedProtobuf { at: start, what: "an invalid field number" }),
        };
        let header = match tag & 7 {
            VARINT => FieldHeader::Number(self.varint()?),
            DELIMITED => FieldHeader::Delimited(self.varint()?),
            FIXED_64 => FieldHeader::Fixed(8),
            FIXED_32 => FieldHeader::Fixed(4),
            _ => return Err(MalformedProtobuf { at: start, what: "an invalid wire type" }),
        };
        Ok((number, header))
    }

    #[inline(always)]
    fn field(&mut self) -> Result<(u32, Value), MalformedProtobuf> {
        let (number, header) = self.read_header()?;
        let value = match header {
            FieldHeader::Number(value) => Value::Number(value),
            FieldHeader::Delimited(len) => Value::Delimited(self.skip(len)?),
            FieldHeader::Fixed(len) => self.skip(len).map(|_| Value::Fixed)?,
        };
        Ok((number, value))
    }
}

impl Iterator for Fields<'_> {
    type Item = Result<(u32, Value), MalformedProtobuf>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.bytes.len() {
            return None;
        }
        let field = self.field();
        if field.is_err() {
            // Stop iterating after the first error.
            self.at = self.bytes.len();
        }
        Some(field)
    }
}

/// Counts the length-delimited fields of a message, and those within each field whose number
/// `is_nested` accepts. Decoding allocates for each of them.
pub(crate) fn count_entries(
    bytes: &[u8],
    is_nested: fn(u32) -> bool,
) -> Result<usize, MalformedProtobuf> {
    let mut count = 0;
    for field in Fields::within(bytes, 0..bytes.len()) {
        let (number, Value::Delimited(range)) = field? else { continue };
        count += 1;
        if is_nested(number) {
            for inner in Fields::within(bytes, range) {
                count += usize::from(matches!(inner?, (_, Value::Delimited(_))));
            }
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn walk(bytes: &[u8]) -> Vec<Result<(u32, Value), MalformedProtobuf>> {
        Fields::within(bytes, 0..bytes.len()).collect()
    }

    proptest! {
        #[test]
        fn varint_field_round_trips(
            value in any::<u64>(), shift in 0_u32..64, field in 1_u32..1 << 29
        ) {
            let value = value >> shift;
            let mut bytes = Vec::new();
            put_number(&mut bytes, field, value);
            prop_assert_eq!(bytes.len(), number_len(field, value));
            prop_assert_eq!(walk(&bytes), vec![Ok((field, Value::Number(value)))]);
        }

        #[test]
        fn iteration_terminates_on_arbitrary_bytes(
            bytes in prop::collection::vec(any::<u8>(), 0..200)
        ) {
            let steps = walk(&bytes);
            prop_assert!(steps.len() <= bytes.len());
            for (number, value) in steps.into_iter().flatten() {
                prop_assert!(number > 0);
                if let Value::Delimited(range) = value {
                    prop_assert!(range.start <= range.end && range.end <= bytes.len());
                }
            }
        }
    }

    #[test]
    fn a_varint_does_not_continue_beyond_its_message() {
        let bytes = [0x08, 0x81, 0x01];
        let truncated = MalformedProtobuf { at: 1, what: "a truncated varint" };
        assert_eq!(Fields::within(&bytes, 0..2).collect::<Vec<_>>(), [Err(truncated)]);
        assert_eq!(walk(&bytes), [Ok((1, Value::Number(129)))]);
    }

    #[test]
    fn malformed_encodings_are_described() {
        for (bytes, what) in [
            (&[0x08][..], "a truncated varint"),
            (&[0x08, 0x80], "a truncated varint"),
            (
                &[0x08, 255, 255, 255, 255, 255, 255, 255, 255, 255, 2],
                "a varint that exceeds 64 bits",
            ),
            (&[0x08, 0x80, 0x80], "a truncated varint"),
            (&[0x12, 5, 1, 2], "a truncated field"),
            (&[0x12, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1], "a truncated field"),
            (&[0x00, 1], "an invalid field number"),
            (&[0x0b], "an invalid wire type"),
            (&[0x0d, 1, 2, 3], "a truncated field"),
        ] {
            let last = walk(bytes).pop().expect("something").expect_err(what);
            assert_eq!(last.what, what, "{bytes:?}");
        }
    }
}
