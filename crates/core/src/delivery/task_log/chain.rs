//! The links between the records of one task's log, which lie among those of other tasks.
//!
//! The records form a skip list: each links to the previous record, and to the latest earlier ones
//! whose numbers are multiples of 64 and of 4,096. From the newest record, any other is therefore
//! at most about 150 reads away.

use crate::fault::Fault;
use crate::ids::Offset;
use std::fmt;
use std::str::FromStr;

/// The strides of the skip list: skip links point to the records whose numbers are multiples of
/// these.
const SKIP_INTERVALS: [u32; 2] = [64, 4_096];

/// The *head* of a task's log: its newest record and its length, from which a reader can find every
/// entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogHead {
    /// The offset of the newest record.
    pub last: Offset,
    /// The number of entries.
    pub len: u32,
}

impl fmt::Display for LogHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.last, self.len)
    }
}

impl FromStr for LogHead {
    type Err = Fault;

    fn from_str(text: &str) -> Result<LogHead, Fault> {
        let head = text.split_once(':').and_then(|(last, len)| {
            Some(LogHead { last: Offset(last.parse().ok()?), len: len.parse().ok()? })
        });
        head.ok_or_else(|| Fault::invalid("the head of a task's log is malformed"))
    }
}

/// A pointer to a record of a task's log: its offset in the topic, and its position in that log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub record: Offset,
    /// The position of the record's first entry in the task's log, counted from 1.
    pub first: u32,
    /// The total size of the task's log entries before the linked record, in bytes.
    pub bytes_before: u32,
}

/// A record's position in its task's log, and its links to earlier records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordLinks {
    /// The position of this record's first entry in the task's log, counted from 1.
    pub first: u32,
    /// The total size of the task's log entries before this record, in bytes.
    pub bytes_before: u32,
    pub previous: Option<Link>,
    /// The skip links to the last earlier 64th and 4,096th record, in that order.
    pub skips: [Option<Link>; 2],
}

impl RecordLinks {
    /// Returns the links of the record that continues `chain`, or begins a log.
    pub fn after(chain: Option<&Chain>) -> RecordLinks {
        RecordLinks {
            first: chain.map_or(0, |chain| chain.len).saturating_add(1),
            bytes_before: chain.map_or(0, |chain| chain.bytes),
            previous: chain.map(|chain| chain.last),
            skips: chain.map_or([None; 2], |chain| chain.skips),
        }
    }

    /// Returns a link to this record, which is stored at `record`.
    pub fn at(&self, record: Offset) -> Link {
        Link { record, first: self.first, bytes_before: self.bytes_before }
    }

    /// Returns the record to read next in a backward search for the last record for which `is_late`
    /// is false. `is_late` must be true for all records from some point on. Records below `floor`
    /// have expired.
    pub fn toward(&self, floor: Offset, is_late: impl Fn(&Link) -> bool) -> Option<Link> {
        let is_kept = |link: &Link| floor <= link.record;
        let skip =
            self.skips.into_iter().rev().flatten().find(|link| is_kept(link) && is_late(link));
        skip.or(self.previous.filter(is_kept))
    }
}

/// All that a writer needs to continue a log that has at least one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chain {
    /// The offset of the first record.
    pub oldest: Offset,
    pub last: Link,
    pub skips: [Option<Link>; 2],
    pub records: u32,
    /// The number of entries.
    pub len: u32,
    /// The size of the entries.
    pub bytes: u32,
}

impl Chain {
    /// Returns `chain` with one more record, of this many entries and bytes.
    pub fn extended(chain: Option<&Chain>, record: Offset, entries: u32, bytes: u32) -> Chain {
        let links = RecordLinks::after(chain);
        let last = links.at(record);
        let records = chain.map_or(0, |chain| chain.records).saturating_add(1);
        let mut skips = links.skips;
        for (skip, interval) in skips.iter_mut().zip(SKIP_INTERVALS) {
            if records.is_multiple_of(interval) {
                *skip = Some(last);
            }
        }
        Chain {
            oldest: chain.map_or(record, |chain| chain.oldest),
            last,
            skips,
            records,
            len: (links.first - 1).saturating_add(entries),
            bytes: links.bytes_before.saturating_add(bytes),
        }
    }

    pub fn head(&self) -> LogHead {
        LogHead { last: self.last.record, len: self.len }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the links of a log whose record number `n` is at offset `3 * n`, and its length.
    fn build(records: u64, entries: u32) -> (Vec<RecordLinks>, u32) {
        let mut chain = None;
        let mut all = Vec::new();
        for number in 0..records {
            all.push(RecordLinks::after(chain.as_ref()));
            chain = Some(Chain::extended(chain.as_ref(), Offset(3 * number), entries, 10));
        }
        (all, chain.map_or(0, |chain| chain.len))
    }

    #[test]
    fn a_head_parses_whole_and_nothing_else_does() {
        let head = LogHead { last: Offset(7), len: 3 };
        assert_eq!(head.to_string(), "7:3");
        assert_eq!("7:3".parse(), Ok(head));
        assert!(["", "7", "7:", ":3", "7:3:1"].iter().all(|text| text.parse::<LogHead>().is_err()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn links_reach_any_position_or_the_oldest_kept_record_in_few_reads(
            records in 1_u64..13_000,
            entries in 1_u32..4,
            wanted: prop::sample::Index,
            expired: Option<prop::sample::Index>,
        ) {
            let (all, len) = build(records, entries);
            let position = wanted.index(len as usize) as u32 + 1;
            let oldest_kept = expired.map_or(0, |expired| expired.index(all.len()));
            let floor = Offset(3 * oldest_kept as u64);
            let mut current = all.len() - 1;
            let mut reads = 1;
            while all[current].first > position
                && let Some(link) = all[current].toward(floor, |link| link.first > position)
            {
                current = link.record.0 as usize / 3;
                prop_assert_eq!(all[current].at(link.record), link);
                reads += 1;
            }
            prop_assert_eq!(current, (((position - 1) / entries) as usize).max(oldest_kept));
            prop_assert!(reads <= 4 + 2 * 64, "{} reads", reads);
        }
    }
}
