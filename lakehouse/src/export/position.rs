//! Tracks an export's read position in one topic partition. No I/O.

use crate::table::Mark;
use danube_wire::proto::queue::ExportResponse;
use std::ops::Range;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    /// The offset of the next read. 0 means the earliest that is kept.
    pub next: u64,
    /// The last message that was read.
    pub last: Option<Mark>,
}

impl Position {
    /// Advances the read position past `response`, and drops the response's messages at or after
    /// offset `until`. Returns the offsets that the broker removed before they could be read.
    pub fn advance(&mut self, response: &mut ExportResponse, until: u64) -> Range<u64> {
        let first = response.messages.first().map_or(response.next, |stored| stored.offset);
        let removed = self.next..first.min(response.start);
        response.messages.retain(|stored| (self.next..until).contains(&stored.offset));
        self.last = response.messages.last().map(Mark::of).or(self.last);
        self.next = self.next.max(response.next.min(until));
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::queue::Stored;
    use danube_wire::proto::stream::Message;

    fn stored(offset: u64, publish_time: u64) -> Stored {
        Stored { offset, message: Some(Message { publish_time, ..Message::default() }) }
    }

    #[test]
    fn only_offsets_below_the_start_count_as_removed() {
        for (next, start, removed) in [(4, 10, 6), (4, 0, 0), (4, 12, 6), (10, 10, 0)] {
            let messages = (10..13).map(|offset| stored(offset, 0)).collect();
            let mut response = ExportResponse { messages, next: 13, start, ..Default::default() };
            let mut position = Position { next, last: None };
            assert_eq!(position.advance(&mut response, 12).count(), removed);
            assert_eq!(position, Position { next: 12, last: Some(Mark::of(&stored(11, 0))) });
            assert_eq!(response.messages.len(), 2);
        }
    }
}
