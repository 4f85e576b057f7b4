//! Finds the unfinished tests in the output of Rust's test harness.

use std::collections::BTreeSet;

/// Follows a test's name once it has run for a minute, if the harness uses several threads.
const IS_SLOW: &str = " has been running for over ";
/// Follows a test's name when it has ended, or when it begins if the harness uses one thread.
const BEFORE_RESULT: &str = " ... ";
/// The part of a line that is kept. Tests can print lines of any length.
const LINE_BYTES_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Progress {
    slow: BTreeSet<String>,
    /// The line that has not ended yet.
    line: Vec<u8>,
}

impl Progress {
    /// Takes the next piece of the output, which may end within a line.
    pub(crate) fn read(&mut self, output: &[u8]) {
        for &byte in output {
            if byte == b'\n' {
                self.end_line();
            } else if self.line.len() < LINE_BYTES_MAX {
                self.line.push(byte);
            }
        }
    }

    fn end_line(&mut self) {
        if let Some(name) = name_before(IS_SLOW, &self.line) {
            self.slow.insert(name);
        } else if let Some(name) = name_before(BEFORE_RESULT, &self.line) {
            self.slow.remove(&name);
        }
        self.line.clear();
    }

    /// Returns the names of the tests that the harness has mentioned, but given no result.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        self.slow.iter().cloned().chain(name_before(BEFORE_RESULT, &self.line)).collect()
    }
}

fn name_before(marker: &str, line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line);
    // With `--quiet`, the dots of finished tests come first.
    let (_, rest) = line.split_once("test ")?;
    let (name, _) = rest.split_once(marker)?;
    Some(name.trim_end_matches(" - should panic").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unfinished(output: &str) -> Vec<String> {
        let mut progress = Progress::default();
        output.as_bytes().chunks(7).for_each(|piece| progress.read(piece));
        progress.unfinished()
    }

    #[test]
    fn a_slow_test_is_unfinished_until_it_has_a_result() {
        let output = "test a::slow has been running for over 60 seconds\n\
                      test a::panics has been running for over 60 seconds\n\
                      ..test a::hangs has been running for over 60 seconds\n\
                      test a::quick ... ok\n\
                      test a::slow ... ok\n\
                      test a::panics - should panic ... ok\n";
        assert_eq!(unfinished(output), ["a::hangs"]);
    }

    #[test]
    fn with_one_thread_the_last_line_names_the_running_test() {
        assert_eq!(unfinished("running 2 tests\ntest a ... ok\ntest b ... "), ["b"]);
    }
}
