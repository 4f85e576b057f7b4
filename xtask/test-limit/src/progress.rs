//! Follows the output of Rust's test harness, to learn which tests are unfinished.

use std::collections::BTreeSet;

/// Follows a test's name once it has run for a minute, if the harness uses several threads.
const IS_SLOW: &str = " has been running for over ";
/// Follows a test's name when it has ended, or when it begins if the harness uses one thread.
const BEFORE_RESULT: &str = " ... ";
const RESULTS: [&str; 3] = ["ok", "FAILED", "ignored"];
/// The part of a line that is kept. Tests can print lines of any length.
const LINE_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Progress {
    /// Whether the harness prints a dot for each test, and not its name.
    is_quiet: bool,
    slow: BTreeSet<String>,
    /// The test whose result comes next. With one thread, its own output may come first.
    current: Option<String>,
    /// The line that has not ended yet.
    line: Vec<u8>,
}

impl Progress {
    pub(crate) fn new(is_quiet: bool) -> Progress {
        Progress { is_quiet, ..Progress::default() }
    }

    /// Takes the next piece of the output, which may end within a line. Returns whether a test has
    /// begun or ended, as opposed to output of the tests themselves.
    pub(crate) fn read(&mut self, output: &[u8]) -> bool {
        let mut has_advanced = false;
        for &byte in output {
            if byte == b'\n' {
                self.end_line();
            } else if self.line.len() < LINE_BYTES_MAX {
                self.line.push(byte);
                has_advanced |= self.is_quiet && byte == b'.' && has_only_marks(&self.line);
                if self.line.ends_with(BEFORE_RESULT.as_bytes())
                    && let Some(name) = name_before(BEFORE_RESULT, &self.line)
                {
                    self.slow.remove(&name);
                    self.current = Some(name);
                    has_advanced = true;
                }
            }
        }
        has_advanced
    }

    fn end_line(&mut self) {
        self.slow.extend(name_before(IS_SLOW, &self.line));
        let line = String::from_utf8_lossy(&self.line);
        let rest = line.split_once(BEFORE_RESULT).map_or(&*line, |(_, rest)| rest);
        // A coloured result follows an escape sequence, which ends in `m`.
        let rest = if rest.starts_with('\x1b') {
            rest.split_once('m').unwrap_or_default().1
        } else {
            rest
        };
        let result = rest.split('\x1b').next().unwrap_or_default();
        if RESULTS.contains(&result) || result.starts_with("ignored, ") {
            self.current = None;
        }
        self.line.clear();
    }

    /// Returns the names of the tests that the harness has mentioned, but given no result.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        self.slow.iter().chain(&self.current).cloned().collect()
    }
}

fn name_before(marker: &str, line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line);
    // Output of another test may come first.
    let (before, _) = line.split_once(marker)?;
    let text = before.trim_end_matches(" - should panic").trim_end_matches(" - compile");
    // The name of an example has spaces: `src/lib.rs - Type::method (line 7)`.
    let is_example = text.ends_with(')') && text.contains("(line ");
    let first_word = if is_example { text.split_once(".rs - ")?.0 } else { text };
    let (before, _) = first_word.rsplit_once(' ')?;
    let name = &text[before.len() + 1..];
    let is_own_word = !before.strip_suffix("test")?.ends_with(char::is_alphabetic);
    // A colour's escape sequence ends in a letter.
    (is_own_word || before.contains('\x1b')).then(|| name.to_owned())
}

/// Returns whether a line has only the quiet harness's marks for results, and their colours.
fn has_only_marks(line: &[u8]) -> bool {
    line.iter().all(|byte| b".Fi\x1b[(Bm".contains(byte) || byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unfinished(output: &str) -> Vec<String> {
        let mut progress = Progress::default();
        for piece in output.as_bytes().chunks(7) {
            progress.read(piece);
        }
        progress.unfinished()
    }

    #[test]
    fn a_slow_test_is_unfinished_until_it_has_a_result() {
        let output = "test a::slow has been running for over 60 seconds\n\
                      test a::panics has been running for over 60 seconds\n\
                      ..test a::hangs has been running for over 60 seconds\n\
                      test a::quick ... ok\n\
                      test a::slow ... FAILED\n\
                      test a::panics - should panic ... \x1b[32mok\x1b(B\x1b[m\n";
        assert_eq!(unfinished(output), ["a::hangs"]);
    }

    #[test]
    fn with_one_thread_a_test_is_unfinished_from_its_name_to_its_result() {
        let output = "running 2 tests\ntest a ... ok\ntest b ... ";
        assert_eq!(unfinished(output), ["b"]);
        assert_eq!(unfinished(&format!("{output}ok, its own output\n")), ["b"]);
        assert_eq!(unfinished(&format!("{output}its own output\nok\n")), [""; 0]);
    }

    #[test]
    fn an_example_is_named_with_its_line() {
        let output = "test src/a.rs - a::A (line 3) has been running for over 60 seconds\n\
                      test src/a.rs - (line 9) has been running for over 60 seconds\n\
                      test src/a.rs - (line 9) - compile ... ok\n";
        assert_eq!(unfinished(output), ["src/a.rs - a::A (line 3)"]);
    }

    #[test]
    fn a_quiet_harness_advances_only_by_its_dots() {
        let mut progress = Progress::new(true);
        assert!(!progress.read(b"waiting...\n"));
        assert!(progress.read(b"i."));
        assert!(progress.read(b"\x1b[32m.\x1b(B\x1b[m"));
    }

    #[test]
    fn only_the_name_of_a_test_is_progress() {
        let mut progress = Progress::default();
        assert!(progress.read(b"test a ... ok\n"));
        assert!(!progress.read(b"still waiting ... \n"));
        assert!(!progress.read(b"waiting for the latest offset ... \n"));
        assert!(!progress.read(b"test b has been running for over 60 seconds\n"));
    }
}
