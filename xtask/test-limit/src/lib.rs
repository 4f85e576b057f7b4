//! Fails a test binary in which a test hangs, and names that test. Stable `cargo test` has no
//! timeout of its own.
//!
//! Each test binary links this crate with `use test_limit as _`, and so does one of each library's
//! examples. Before `main`, the process starts a copy of itself that runs the tests, and passes on
//! its output. The test harness prints a line whenever a test ends, so a long time without one
//! means that the remaining tests hang.
//!
//! `DANUBE_TEST_LIMIT_S` sets that time in seconds. With 0, the tests run in the original
//! process without a limit, as a debugger needs it.

mod progress;
mod supervisor;

use std::time::Duration;

const LIMIT_VARIABLE: &str = "DANUBE_TEST_LIMIT_S";
const DEFAULT_LIMIT: Duration = Duration::from_mins(10);
/// The exit code of a test binary in which a test has failed.
const FAILED: i32 = 101;

ctor::declarative::ctor! {
    #[ctor(unsafe)]
    fn before_main() {
        supervise_and_exit();
    }
}

/// Returns only if this process is to run the tests itself.
#[expect(clippy::disallowed_methods, reason = "returning would run the tests a second time")]
fn supervise_and_exit() {
    // Some C libraries, such as musl, provide no arguments before `main`. Nextest starts a process
    // for each test, and can limit those itself.
    if std::env::args_os().len() == 0 || std::env::var_os("NEXTEST").is_some() {
        return;
    }
    let outcome = match read_limit() {
        Ok(Duration::ZERO) => return supervisor::end_with_supervisor(),
        Ok(limit) => supervisor::run_tests(limit),
        Err(error) => Err(error),
    };
    std::process::exit(outcome.unwrap_or_else(|error| {
        eprintln!("\nerror: {error}");
        FAILED
    }));
}

fn read_limit() -> Result<Duration, String> {
    let text = std::env::var_os(LIMIT_VARIABLE).filter(|text| !text.is_empty());
    let Some(text) = text else { return Ok(DEFAULT_LIMIT) };
    let seconds = text.to_str().and_then(|text| text.parse().ok());
    seconds
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
        .ok_or_else(|| format!("{LIMIT_VARIABLE} must be a number of seconds, but is {text:?}"))
}
