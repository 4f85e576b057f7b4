//! Names and values of a log generation's Valkey keys. `docs/formats/shared-storage.md` specifies
//! them.

use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use std::fmt;

/// The only stream number that this release writes. Release 5f07a24 began a stream for each
/// connection, so a reader must follow the stream counter.
pub(super) const STREAM_NUMBER: u64 = 1;

/// Valkey key names of one log generation. All generations of a log share a hash tag, so Valkey
/// Cluster keeps them on one node.
#[derive(Debug, Clone)]
pub(super) struct ValkeyKeys {
    hash_tag: String,
    pub generation: u64,
}

impl ValkeyKeys {
    pub fn new(location: &str, generation: u64) -> ValkeyKeys {
        let hash = fnv1a_64(FNV_OFFSET_BASIS, location.as_bytes());
        ValkeyKeys { hash_tag: format!("{hash:016x}"), generation }
    }

    /// Returns keys that belong to no log, for testing a server.
    pub fn trial(id: u64) -> ValkeyKeys {
        ValkeyKeys { hash_tag: "trial".to_owned(), generation: id }
    }

    /// Returns the keys of the same log's earlier generations, newest first.
    pub fn earlier(&self) -> impl Iterator<Item = ValkeyKeys> {
        (1..self.generation).rev().map(|generation| ValkeyKeys { generation, ..self.clone() })
    }

    pub fn stream_counter(&self) -> String {
        self.key("turns")
    }

    pub fn fence(&self) -> String {
        self.key("fence")
    }

    pub fn catalog_snapshot(&self) -> String {
        self.key("beside")
    }

    pub fn marker(&self) -> String {
        self.key("session")
    }

    pub fn stream(&self, stream_number: u64) -> String {
        self.key(stream_number)
    }

    fn key(&self, suffix: impl fmt::Display) -> String {
        format!("danube:{{{}}}:{}:{suffix}", self.hash_tag, self.generation)
    }
}

/// Shows that a server has received a period's writes, and how far the log must reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PeriodMarker {
    /// Number of the period within its generation.
    pub period: u64,
    /// A random number. Generation and period numbers repeat if a storage location is emptied.
    pub id: u64,
    /// No frame at or beyond this log sequence number was acknowledged when the marker was set.
    pub end: u64,
}

impl PeriodMarker {
    /// Returns the part of the encoded marker that is constant during a period.
    pub fn prefix(&self) -> String {
        format!("{} {} ", self.period, self.id)
    }

    pub fn encode(&self) -> String {
        format!("{}{}", self.prefix(), self.end)
    }

    pub fn decode(text: &str) -> Option<PeriodMarker> {
        let mut numbers = text.split(' ').map(|word| word.parse().ok());
        Some(PeriodMarker { period: numbers.next()??, id: numbers.next()??, end: numbers.next()?? })
    }
}

/// Returns the stream entry id of a WAL chunk that ends before log sequence number `end`.
pub(super) fn entry_id(end: u64) -> String {
    format!("{end}-0")
}

/// Returns the lowest entry id of a WAL chunk that has a frame at or beyond `lsn`.
pub(super) fn first_entry_id_from(lsn: u64) -> String {
    entry_id(lsn.saturating_add(1))
}

/// Returns the end of the WAL chunk with the given entry id.
pub(super) fn parse_entry_id(id: &str) -> Option<u64> {
    id.split_once('-')?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_are_those_of_the_released_format() {
        let keys = ValkeyKeys::new("a", 3);
        assert_eq!(
            [keys.stream_counter(), keys.fence(), keys.catalog_snapshot(), keys.stream(7)],
            ["turns", "fence", "beside", "7"]
                .map(|name| format!("danube:{{af63dc4c8601ec8c}}:3:{name}"))
        );
        assert_eq!(keys.earlier().map(|keys| keys.generation).collect::<Vec<_>>(), [2, 1]);
        assert_eq!(parse_entry_id(&entry_id(u64::MAX)), Some(u64::MAX));
    }

    #[test]
    fn marker_round_trips_and_damage_is_rejected() {
        let marker = PeriodMarker { period: 2, id: u64::MAX, end: 90 };
        assert_eq!(marker.encode(), "2 18446744073709551615 90");
        assert_eq!(PeriodMarker::decode(&marker.encode()), Some(marker));
        for damaged in ["", "2 7", "2 7 ", "2 x 90"] {
            assert_eq!(PeriodMarker::decode(damaged), None, "{damaged}");
        }
    }
}
