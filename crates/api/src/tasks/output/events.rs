//! Turns the records of a task's output into events, and decides where a reader continues. It does
//! no I/O.
//!
//! An event's id consists of its record's position in the task's output and the record's offset.
//! Offsets are never reused, so the id of a record lost in a failover cannot match a later record.
//! A copied record keeps its id. When a reader follows a task's successors, the id is prefixed with
//! the task's offset. With `include_previous`, the id of `end` is the reader's position with a
//! suffix, because the name may get another task.

use danube_broker_topics::task_logs::{LogPage, PagedEntry};
use danube_core::delivery::task_log::LogHead;
use danube_core::{Fault, Offset};
use danube_wire::proto::stream::Output;
use danube_wire::proto::task::OutputEvent;
use std::fmt;
use std::str::FromStr;

const DEFAULT_PART: &str = "main";
const ENDED_SUFFIX: &str = "-end";

/// The last event that a reader has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventId {
    /// The reader has no event yet.
    Start,
    /// The `begin` event of an output record whose chunks are still to come.
    Begin {
        position: u32,
        record: Offset,
    },
    /// The last of the events that one output record produces.
    Record {
        position: u32,
        record: Offset,
    },
    /// A `gap` event, which skips this many records at the start of the output.
    Gap {
        skipped: u32,
    },
    End,
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EventId::Start => Ok(()),
            EventId::Begin { position, record } => write!(f, "{position}-{record}-begin"),
            EventId::Record { position, record } => write!(f, "{position}-{record}"),
            EventId::Gap { skipped } => write!(f, "{skipped}-gap"),
            EventId::End => f.write_str("end"),
        }
    }
}

/// A reader's position in the output of a task and of the successor tasks that continue it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The task in the chain to which the event belongs. `None` stands for the requested task.
    pub(super) link: Option<Offset>,
    pub(super) event: EventId,
    /// Whether the reader has got `end` at this position.
    pub(super) has_ended: bool,
}

impl Cursor {
    /// The position of a reader that has passed no event id.
    pub(super) const START: Cursor = Cursor { link: None, event: EventId::Start, has_ended: false };

    fn parse(text: &str) -> Option<Cursor> {
        let (link, event) = match text.split_once('_') {
            Some((link, event)) => (Some(Offset(link.parse().ok()?)), event),
            None => (None, text),
        };
        let ended = event.strip_suffix(ENDED_SUFFIX).filter(|_| link.is_some());
        let event = EventId::parse(ended.unwrap_or(event))?;
        Some(Cursor { link, event, has_ended: ended.is_some() })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.has_ended { ENDED_SUFFIX } else { "" };
        match self.link {
            Some(link) => write!(f, "{link}_{}{suffix}", self.event),
            None => self.event.fmt(f),
        }
    }
}

/// Prefixes an output event's id with `link`, the offset of the task that wrote the output.
pub(super) fn add_link(event: &mut OutputEvent, link: Offset) {
    event.id = format!("{link}_{}", event.id);
}

impl FromStr for Cursor {
    type Err = Fault;

    fn from_str(text: &str) -> Result<Cursor, Fault> {
        Cursor::parse(text).ok_or_else(|| {
            Fault::invalid(
                "`after` or `Last-Event-ID` is not the id of an event of a task's output",
            )
        })
    }
}

/// How a client continues to read a task's output after the last event that it received.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    /// The reader has the whole output so far.
    Nothing,
    /// The output no longer has the reader's position.
    Lost,
    /// There is more output: read this log from the position [`EventId::records_read`].
    Page(LogHead),
}

impl EventId {
    fn parse(text: &str) -> Option<EventId> {
        let Some((position, rest)) = text.split_once('-') else {
            return match text {
                "" => Some(EventId::Start),
                "end" => Some(EventId::End),
                _ => None,
            };
        };
        let position: u32 = position.parse().ok()?;
        if rest == "gap" {
            return Some(EventId::Gap { skipped: position });
        }
        let begun = rest.strip_suffix("-begin");
        let record = Offset(begun.unwrap_or(rest).parse().ok().filter(|_| position > 0)?);
        Some(match begun {
            Some(_) => EventId::Begin { position, record },
            None => EventId::Record { position, record },
        })
    }

    /// Returns the number of output records that the reader has fully received or skipped.
    pub(super) fn records_read(self) -> u32 {
        match self {
            EventId::Start | EventId::End => 0,
            EventId::Begin { position, .. } => position - 1,
            EventId::Record { position, .. } | EventId::Gap { skipped: position } => position,
        }
    }

    /// Decides how a reader continues in the output that ends at `head`. `is_forgotten` says that
    /// the broker no longer knows whether the task had output.
    pub(super) fn next(self, head: Option<LogHead>, is_forgotten: bool) -> Next {
        if let Some(head) = head.filter(|head| self.records_read() < head.len) {
            return Next::Page(head);
        }
        let has_all = match self {
            EventId::Start => !is_forgotten,
            EventId::Begin { .. } => false,
            EventId::Record { position, record } => {
                head == Some(LogHead { last: record, len: position })
            }
            EventId::Gap { skipped } => skipped == head.map_or(0, |head| head.len),
            EventId::End => true,
        };
        if has_all { Next::Nothing } else { Next::Lost }
    }

    /// Returns whether `page` follows directly on this event, the last that the reader received.
    /// Only for a page that reports no gap.
    pub(super) fn is_continued_by(self, page: &LogPage<Output>) -> bool {
        match self {
            EventId::Begin { record, .. } => {
                page.entries.first().is_some_and(|first| first.record == record)
            }
            EventId::Record { record, .. } => page.preceding_record == Some(record),
            EventId::Start | EventId::Gap { .. } | EventId::End => true,
        }
    }
}

fn event(id: EventId, kind: &str) -> OutputEvent {
    OutputEvent { id: id.to_string(), kind: kind.to_owned(), ..OutputEvent::default() }
}

/// Returns the event after which a reader gets the output from its start again.
pub(super) fn lost() -> OutputEvent {
    event(EventId::Gap { skipped: 0 }, "gap")
}

pub(super) fn is_gap(event: &OutputEvent) -> bool {
    event.kind == "gap"
}

pub(super) fn end(state: String, error_type: String) -> OutputEvent {
    OutputEvent { state, error_type, ..event(EventId::End, "end") }
}

/// Returns the events of the page that was read for the reader at `after`. There is at least one.
pub(super) fn of_page(after: EventId, head: LogHead, page: LogPage<Output>) -> Vec<OutputEvent> {
    let mut events = Vec::with_capacity(page.entries.len());
    if page.has_gap {
        let skipped = page.entries.first().map_or(head.len, |first| first.position - 1);
        events.push(event(EventId::Gap { skipped }, "gap"));
    } else if !after.is_continued_by(&page) {
        return vec![lost()];
    }
    for PagedEntry { position, record, entry } in page.entries {
        let Output { part, begin, chunks, .. } = entry;
        let part = if part.is_empty() { DEFAULT_PART.to_owned() } else { part };
        let begun = EventId::Begin { position, record };
        let whole = EventId::Record { position, record };
        if begin && chunks.is_empty() {
            events.push(OutputEvent { part, ..event(whole, "begin") });
            continue;
        }
        if begin && after != begun {
            events.push(OutputEvent { part: part.clone(), ..event(begun, "begin") });
        }
        events.push(OutputEvent { part, chunks, ..event(whole, "chunks") });
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Follows an output whose records have these offsets, and of which `expired` are gone. Each
    /// record begins a part and has a chunk. Takes one event of each response.
    fn follow(after: &str, records: &[u64], expired: usize) -> Vec<String> {
        let len = records.len() as u32;
        let head = records.last().map(|last| LogHead { last: Offset(*last), len });
        let mut after = EventId::parse(after).unwrap();
        let mut ids = Vec::new();
        loop {
            let read = after.records_read() as usize;
            let entries = (1..).zip(records).skip(read.max(expired)).map(|(position, record)| {
                let entry = Output { begin: true, chunks: vec!["1".into()], ..Output::default() };
                PagedEntry { position, record: Offset(*record), entry }
            });
            let first = match after.next(head, false) {
                Next::Nothing => return ids,
                Next::Lost => lost(),
                Next::Page(head) => {
                    let page = LogPage {
                        entries: entries.collect(),
                        has_gap: read < expired,
                        preceding_record: records[..read].last().copied().map(Offset),
                    };
                    of_page(after, head, page).remove(0)
                }
            };
            after = EventId::parse(&first.id).unwrap();
            ids.push(first.id);
        }
    }

    #[test]
    fn a_reader_resumes_after_any_event() {
        assert_eq!(follow("", &[4, 9], 0), ["1-4-begin", "1-4", "2-9-begin", "2-9"]);
    }

    #[test]
    fn a_lost_position_gives_a_gap_and_the_output_from_its_start() {
        let again = ["0-gap", "1-4-begin", "1-4", "2-70-begin", "2-70"];
        for lost in ["1-3", "1-3-begin", "2-9", "2-9-begin", "3-11", "3-11-begin", "3-gap"] {
            assert_eq!(follow(lost, &[4, 70], 0), again, "{lost}");
        }
        assert_eq!(follow("1-4", &[], 0), ["0-gap"]);
    }

    #[test]
    fn expired_records_give_one_gap_unless_the_reader_has_them() {
        assert_eq!(follow("", &[4, 9], 1), ["1-gap", "2-9-begin", "2-9"]);
        assert_eq!(follow("1-4", &[4, 9], 1), ["2-9-begin", "2-9"]);
        assert_eq!(follow("1-4", &[4, 9], 2), ["2-gap"]);
        assert_eq!(EventId::Start.next(None, true), Next::Lost);
        assert_eq!(EventId::Gap { skipped: 0 }.next(None, true), Next::Nothing);
    }

    #[test]
    fn the_id_of_an_end_keeps_the_readers_position() {
        for position in ["7_", "7_2-9", "7_0-gap"] {
            let ended = Cursor { has_ended: true, ..position.parse().unwrap() };
            assert_eq!(ended.to_string().parse::<Cursor>().unwrap(), ended);
        }
        assert!("2-9-end".parse::<Cursor>().is_err());
    }

    #[test]
    fn other_text_is_no_id() {
        for text in
            ["1", "-", "0-1", "0-1-begin", "1-x", "1-2-3", "4294967296-1", "gap", "_", "1_2_"]
        {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
    }
}
