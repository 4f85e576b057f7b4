//! The id of an event of a partitioned topic: the next offset of every partition.
//!
//! Each event carries such an id, and a client sends it back in a header, so it must be short. It
//! is `p` and the URL-safe base64 of one varint for each partition, in index order. The varint is
//! the zigzag-encoded difference from the previous partition's offset, which is small if the
//! partitions have similar loads.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use danube_catalog::change::PARTITIONS_MAX;
use danube_core::Offset;

const PREFIX: &str = "p";

/// The next offset of each partition, by index. A partition beyond the list, such as one that was
/// added later, is read from its start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Positions(Vec<u64>);

impl Positions {
    pub(super) fn offsets(&self) -> &[u64] {
        &self.0
    }

    pub(super) fn get(&self, index: usize) -> Offset {
        Offset(self.0.get(index).copied().unwrap_or(0))
    }

    pub(super) fn set(&mut self, index: usize, next: Offset) {
        if self.0.len() <= index {
            self.0.resize(index + 1, 0);
        }
        self.0[index] = next.0;
    }

    pub(super) fn to_id(&self) -> String {
        let mut bytes = Vec::with_capacity(2 * self.0.len());
        let mut previous = 0;
        for &offset in &self.0 {
            let difference = offset.wrapping_sub(previous).cast_signed();
            let mut rest = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
            while rest >= 0x80 {
                bytes.push((rest & 0x7f) as u8 | 0x80);
                rest >>= 7;
            }
            bytes.push(rest as u8);
            previous = offset;
        }
        let mut id = PREFIX.to_owned();
        URL_SAFE_NO_PAD.encode_string(bytes, &mut id);
        id
    }

    /// Returns `None` unless [`to_id`](Self::to_id) could have returned `id`.
    pub(super) fn parse(id: &str) -> Option<Positions> {
        let bytes = URL_SAFE_NO_PAD.decode(id.strip_prefix(PREFIX)?).ok()?;
        let mut offsets = Vec::new();
        let mut previous = 0_u64;
        for varint in bytes.split_inclusive(|byte| *byte < 0x80).take(PARTITIONS_MAX as usize) {
            let zigzag =
                varint.iter().rfold(0_u64, |value, byte| value << 7 | u64::from(byte & 0x7f));
            previous = previous.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
            offsets.push(previous);
        }
        Some(Positions(offsets)).filter(|parsed| !parsed.0.is_empty() && parsed.to_id() == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_id_gives_back_its_offsets(offsets in prop::collection::vec(any::<u64>(), 1..40)) {
            let positions = Positions(offsets);
            prop_assert_eq!(Positions::parse(&positions.to_id()), Some(positions));
        }
    }

    #[test]
    fn the_format_is_stable_and_other_text_is_no_id() {
        assert_eq!(Positions(vec![3, 2, 200]).to_id(), "pBgGMAw");
        let too_many = Positions(vec![0; 1_025]).to_id();
        for id in ["", "p", "17", "pBgGM", "pgAA", "p!", "p______________8B", &too_many] {
            assert_eq!(Positions::parse(id), None, "{id}");
        }
    }

    #[test]
    fn the_id_of_the_most_partitions_fits_in_a_header() {
        let len =
            |offset: fn(u64) -> u64| Positions((0..1_024).map(offset).collect()).to_id().len();
        assert!(len(|index| 1_000_000_000 + index % 50) < 1_400, "even loads");
        assert!(len(|index| index % 2 * 10_000_000_000) < 7_000, "very uneven loads");
    }
}
