//! The environment variables that select the histories of a test.

/// Returns `DANUBE_TEST_SEED`, or 0 if it is not set.
pub fn first_seed() -> u64 {
    number("DANUBE_TEST_SEED").unwrap_or(0)
}

/// Returns `DANUBE_TEST_HISTORIES`, or `default` if it is not set.
pub fn histories(default: u64) -> u64 {
    number("DANUBE_TEST_HISTORIES").unwrap_or(default)
}

#[expect(clippy::disallowed_methods, reason = "settings of the test, not of the log")]
fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("a number"))
}
