//! Checks that a partition's log is still consistent with the messages exported from it, which
//! detects a broker that was restored to an earlier state.
//!
//! Invariant: the result follows from the log and the table alone, so a restart cannot change it.

use super::position::Position;
use crate::error::{Error, Result};
use crate::table::{Key, Mark, NEXT};
use danube_wire::proto::queue::{ExportResponse, Stored};

#[derive(Debug, PartialEq)]
pub enum Continuity {
    Intact,
    /// The log has lost its tail, and ends before the exporter's read position. It is not yet known
    /// whether new messages will skip the lost offsets or reuse them.
    Short,
    /// The log has used exported offsets for other messages.
    Rewound,
    /// The last exported message is missing from the log, and this variant holds the last message
    /// before the gap. If the table has a row for that message, the log has only lost its tail, as
    /// in a failover. Otherwise the log was rewound before the gap arose.
    GapAfter(Box<Stored>),
}

/// Checks whether a log still contains `last`, the last exported message. If its offset is in a
/// gap, searches for the message before the gap. `read` returns the first message at or after an
/// offset.
pub async fn check<F>(last: Mark, read: impl Fn(u64) -> F) -> Result<Continuity>
where
    F: Future<Output = Result<Option<ExportResponse>>>,
{
    let (start, found) = first(last.offset, read(last.offset).await?)?;
    match found.as_ref().map(Mark::of).filter(|mark| mark.offset == last.offset) {
        Some(mark) if mark == last => return Ok(Continuity::Intact),
        Some(_) => return Ok(Continuity::Rewound),
        None => {}
    }
    // Empty if retention has removed the message, and thus all before it.
    let mut unsearched = start..last.offset;
    let mut outcome = Continuity::Intact;
    while !unsearched.is_empty() {
        let middle = unsearched.start.midpoint(unsearched.end);
        match first(middle, read(middle).await?)?.1.filter(|found| found.offset < last.offset) {
            Some(found) => {
                unsearched.start = found.offset.max(middle) + 1;
                outcome = Continuity::GapAfter(Box::new(found));
            }
            None => unsearched.end = middle,
        }
    }
    Ok(outcome)
}

/// Returns the log's start offset and the first message of a read at `from`. Fails if the read has
/// not advanced, because that does not prove a gap in the offsets.
fn first(from: u64, response: Option<ExportResponse>) -> Result<(u64, Option<Stored>)> {
    match response {
        Some(of) if of.next > from || of.start > from => {
            Ok((of.start, of.messages.into_iter().next()))
        }
        _ => Err(Error::Unavailable(format!("broker: offset {from} cannot be read now"))),
    }
}

pub fn pause(topic: &str, key: Key) -> Error {
    Error::Refused(format!(
        "topic `{topic}` ends before the table property `{NEXT}{key}`: a power loss or a restore \
         has removed exported messages. If new messages skip their offsets, the export resumes; \
         otherwise set that property to the first offset that is used again"
    ))
}

pub fn refusal(topic: &str, key: Key, position: Position) -> Error {
    Error::Refused(format!(
        "topic `{topic}` lacks messages that were exported up to offset {}: the broker was \
         restored to an earlier state. Export into a new table, or set the table property \
         `{NEXT}{key}` to the first offset that is used again",
        position.next
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::stream::Message;
    use std::future::ready;

    const JUMP: u64 = 1 << 32;

    fn stored(offset: u64, publish_time: u64) -> Stored {
        Stored { offset, message: Some(Message { publish_time, ..Message::default() }) }
    }

    /// The last exported message has offset 9 and time 1.
    async fn check_log(offsets: impl Iterator<Item = u64>, time: u64) -> Continuity {
        let log: Vec<Stored> = offsets.map(|offset| stored(offset, time)).collect();
        let read = |from| {
            let found = log.iter().find(|stored| stored.offset >= from).cloned();
            let start = log[0].offset;
            let next = found.as_ref().map_or(JUMP, |of| of.offset + 1);
            let messages = Vec::from_iter(found);
            ready(Ok(Some(ExportResponse { messages, next, start, ..Default::default() })))
        };
        check(Mark::of(&stored(9, 1)), read).await.unwrap()
    }

    #[tokio::test]
    async fn a_restored_log_is_detected_even_after_it_has_grown() {
        assert_eq!(check_log(0..20, 1).await, Continuity::Intact);
        assert_eq!(check_log(0..20, 2).await, Continuity::Rewound);
        assert_eq!(check_log(10..20, 2).await, Continuity::Intact);
    }

    #[tokio::test]
    async fn the_message_before_a_gap_is_found() {
        for kept in 1..1_u64 << 9 {
            for later in [None, Some(JUMP)] {
                let offsets = (0..9).filter(|offset| (kept >> offset) & 1 == 1).chain(later);
                let newest = Box::new(stored(kept.ilog2().into(), 2));
                assert_eq!(check_log(offsets, 2).await, Continuity::GapAfter(newest));
            }
        }
    }

    #[tokio::test]
    async fn a_message_that_is_not_readable_yet_decides_nothing() {
        let read = |next| ready(Ok(Some(ExportResponse { next, end: 20, ..Default::default() })));
        assert!(matches!(check(Mark::of(&stored(9, 1)), read).await, Err(Error::Unavailable(_))));
    }
}
