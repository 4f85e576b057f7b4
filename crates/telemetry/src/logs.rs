//! The last lines of the log, for those who have no way to the machine.
//!
//! Whoever makes the subscriber fills it (the binary does); a broker that is handed none has an empty
//! one. What is left to others: which lines there are, and where else they go.
//!
//! Law: bounded in lines and in what one line may hold; whoever logs waits for a short lock at most.

use danube_core::secret::redact_urls;
use danube_core::{Fault, WallMs};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;
use tracing::Level;

/// Lines that are kept.
const LINES_MAX: usize = 5_000;
/// Bytes of a message, or of one field, that are kept.
const TEXT_LEN_MAX: usize = 1_000;

/// One line of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// When it was written.
    pub at: WallMs,
    /// How severe it is.
    pub level: Level,
    /// The module that speaks.
    pub target: String,
    /// What it says.
    pub message: String,
    /// What it says it about.
    pub fields: Vec<(&'static str, String)>,
}

/// The last lines, shared by those who write and those who read.
#[derive(Debug, Clone, Default)]
pub struct Logs(Arc<Mutex<VecDeque<LogLine>>>);

/// Which lines somebody wants.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// The least severe.
    pub level: Level,
    /// What the target begins with.
    pub target: String,
    /// In the message or a field, in lower case.
    pub contains: String,
    pub since: WallMs,
    /// The latest so many.
    pub limit: usize,
}

impl Logs {
    /// Takes in a line.
    pub fn push(&self, mut line: LogLine) {
        cut(&mut line.message);
        line.fields.iter_mut().for_each(|(_, value)| cut(value));
        let mut lines = self.0.lock();
        if lines.len() == LINES_MAX {
            lines.pop_front();
        }
        lines.push_back(line);
    }

    /// The lines that are wanted, in their order, and how many there are in all.
    pub fn find(&self, wanted: &Wanted) -> (Vec<LogLine>, usize) {
        let lines = self.0.lock();
        let found = lines.iter().rev().filter(|line| wanted.takes(line)).take(wanted.limit);
        let mut found: Vec<LogLine> = found.cloned().collect();
        found.reverse();
        (found, lines.len())
    }
}

impl Wanted {
    fn takes(&self, line: &LogLine) -> bool {
        let has = |text: &str| text.to_lowercase().contains(&self.contains);
        line.level <= self.level
            && line.at >= self.since
            && line.target.starts_with(&self.target)
            && (self.contains.is_empty()
                || has(&line.message)
                || line.fields.iter().any(|(_, value)| has(value)))
    }
}

/// A level by its name; empty is all of them.
///
/// # Errors
/// `Invalid`, with those that there are.
pub fn level(name: &str) -> Result<Level, Fault> {
    let levels = [Level::ERROR, Level::WARN, Level::INFO, Level::DEBUG, Level::TRACE];
    if name.is_empty() {
        return Ok(Level::TRACE);
    }
    let known = levels.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(name));
    known.ok_or_else(|| {
        Fault::invalid(format!(
            "`{}` is no level of the log; say error, warn, info, debug or trace",
            name.escape_debug()
        ))
    })
}

/// Redacts the credentials of URLs, then truncates.
fn cut(text: &mut String) {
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

    fn all() -> Wanted {
        Wanted {
            level: Level::TRACE,
            target: String::new(),
            contains: String::new(),
            since: WallMs(0),
            limit: usize::MAX,
        }
    }

    #[test]
    fn the_latest_lines_stay_and_none_is_long() {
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
    fn lines_are_found_by_what_they_are() {
        let logs = Logs::default();
        logs.push(line(1, Level::INFO, "danube_broker::topics", "Created"));
        logs.push(line(2, Level::WARN, "danube_store", "slow disk"));
        logs.push(line(3, Level::DEBUG, "danube_broker", "refused"));
        for (wanted, found) in [
            (all(), vec![1, 2, 3]),
            (Wanted { level: Level::INFO, ..all() }, vec![1, 2]),
            (Wanted { target: "danube_broker".into(), ..all() }, vec![1, 3]),
            (Wanted { contains: "created".into(), ..all() }, vec![1]),
            (Wanted { contains: "/n/3".into(), ..all() }, vec![3]),
            (Wanted { since: WallMs(2), ..all() }, vec![2, 3]),
            (Wanted { limit: 2, ..all() }, vec![2, 3]),
        ] {
            let at: Vec<u64> = logs.find(&wanted).0.iter().map(|line| line.at.0).collect();
            assert_eq!(at, found, "{wanted:?}");
        }
    }

    #[test]
    fn a_level_is_known_or_refused_with_those_that_are() {
        assert_eq!(level("WARN").ok(), Some(Level::WARN));
        assert_eq!(level("").ok(), Some(Level::TRACE));
        let fault = level("loud").expect_err("no level");
        assert!(fault.message.contains("`loud`") && fault.message.contains("warn"), "{fault}");
    }
}
