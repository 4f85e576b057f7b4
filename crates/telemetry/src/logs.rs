//! An in-memory ring buffer of recent log lines, for operators without shell access to the machine.
//!
//! The binary's `tracing` subscriber fills the buffer; without such a subscriber it stays empty.
//! The number of lines and the length of each message and field are bounded.

use danube_core::secret::redact_urls;
use danube_core::{Fault, WallMs};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use tracing::Level;

/// Maximum number of log lines in the buffer.
const LINES_MAX: usize = 5_000;
/// Length in bytes at which a log message or field value is truncated.
const TEXT_LEN_MAX: usize = 1_000;

/// One captured `tracing` event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// Wall-clock time of the log event.
    pub at: WallMs,
    /// Severity of the log event.
    pub level: Level,
    /// The `tracing` target, usually the path of the module that logged the event.
    pub target: String,
    /// Text of the log message.
    pub message: String,
    /// Structured fields of the log event, as name and value.
    pub fields: Vec<(&'static str, String)>,
}

/// A ring buffer of recent log lines. Clones share the same buffer.
#[derive(Debug, Clone, Default)]
pub struct Logs(Arc<Mutex<VecDeque<LogLine>>>);

/// Criteria for selecting buffered log lines.
#[derive(Debug, Clone)]
pub struct LogLineFilter {
    /// Lowest severity to include.
    pub level: Level,
    /// Required prefix of the `tracing` target.
    pub target: String,
    /// Substring that the message or a field value must contain, ignoring case. Must be given in
    /// lower case.
    pub contains: String,
    pub since: WallMs,
    /// Maximum number of lines to return. The newest matches are kept.
    pub limit: usize,
}

impl Logs {
    /// Appends a log line, evicting the oldest if the buffer is full. Redacts URL credentials and
    /// truncates long text.
    pub fn push(&self, mut line: LogLine) {
        redact_and_truncate(&mut line.message);
        line.fields.iter_mut().for_each(|(_, value)| redact_and_truncate(value));
        let mut lines = self.0.lock();
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// Returns the matching log lines, oldest first, and the total number of buffered lines.
    pub fn find(&self, filter: &LogLineFilter) -> (Vec<LogLine>, usize) {
        let lines = self.0.lock();
        let found = lines.iter().rev().filter(|line| filter.matches(line)).take(filter.limit);
        let mut found: Vec<LogLine> = found.cloned().collect();
        found.reverse();
        (found, lines.len())
    }
}

impl LogLineFilter {
    fn matches(&self, line: &LogLine) -> bool {
        let has = |text: &str| text.to_lowercase().contains(&self.contains);
        line.level <= self.level
            && line.at >= self.since
            && line.target.starts_with(&self.target)
            && (self.contains.is_empty()
                || has(&line.message)
                || line.fields.iter().any(|(_, value)| has(value)))
    }
}

/// Parses a log level name, ignoring case. An empty name means `TRACE`, which includes every level.
///
/// # Errors
/// Returns `Invalid` for an unknown name; the message lists the valid names.
pub fn parse_level(name: &str) -> Result<Level, Fault> {
    let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE];
    if name.is_empty() {
        return Ok(Level::TRACE);
    }
    let parsed = levels.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(name));
    parsed.ok_or_else(|| {
        Fault::invalid(format!(
            "unknown log level `{}`; expected error, warn, info, debug or trace",
            name.escape_debug()
        ))
    })
}

/// Redacts the credentials of URLs, then truncates.
fn redact_and_truncate(text: &mut String) {
    if let Cow::Owned(redacted) = redact_urls(text) {
        *text = redacted;
    }
    if text.len() > TEXT_LEN_MAX {
        text.truncate(text.floor_char_boundary(TEXT_LEN_MAX));
        text.push('…');
        text.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(at: u64, level: Level, target: &str, message: &str) -> LogLine {
        let fields = vec![("topic", format!("/n/{at}"))];
        LogLine { at: WallMs(at), level, target: target.into(), message: message.into(), fields }
    }

    fn all() -> LogLineFilter {
        LogLineFilter {
            level: Level::TRACE,
            target: String::new(),
            contains: String::new(),
            since: WallMs(0),
            limit: usize::MAX,
        }
    }

    #[test]
    fn keeps_newest_lines_and_truncates_long_text() {
        let logs = Logs::default();
        for at in 0..LINES_MAX as u64 + 7 {
            logs.push(line(at, Level::INFO, "a", &"é".repeat(TEXT_LEN_MAX)));
        }
        let (found, total) = logs.find(&all());
        assert_eq!((found.len(), total), (LINES_MAX, LINES_MAX));
        assert_eq!(found[0].at, WallMs(7));
        assert_eq!(found[0].message.len(), TEXT_LEN_MAX + '…'.len_utf8());
    }

    #[test]
    fn filters_lines_by_each_criterion() {
        let logs = Logs::default();
        logs.push(line(1, Level::INFO, "danube_broker::topics", "Created"));
        logs.push(line(2, Level::WARN, "danube_store", "slow disk"));
        logs.push(line(3, Level::DEBUG, "danube_broker", "refused"));
        for (filter, found) in [
            (all(), vec![1, 2, 3]),
            (LogLineFilter { level: Level::INFO, ..all() }, vec![1, 2]),
            (LogLineFilter { target: "danube_broker".into(), ..all() }, vec![1, 3]),
            (LogLineFilter { contains: "created".into(), ..all() }, vec![1]),
            (LogLineFilter { contains: "/n/3".into(), ..all() }, vec![3]),
            (LogLineFilter { since: WallMs(2), ..all() }, vec![2, 3]),
            (LogLineFilter { limit: 2, ..all() }, vec![2, 3]),
        ] {
            let at: Vec<u64> = logs.find(&filter).0.iter().map(|line| line.at.0).collect();
            assert_eq!(at, found, "{filter:?}");
        }
    }

    #[test]
    fn unknown_level_error_lists_valid_levels() {
        assert_eq!(parse_level("WARN").ok(), Some(Level::WARN));
        assert_eq!(parse_level("").ok(), Some(Level::TRACE));
        let fault = parse_level("loud").expect_err("the level is unknown");
        assert!(fault.message.contains("`loud`") && fault.message.contains("warn"), "{fault}");
    }
}
