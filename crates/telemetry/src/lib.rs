//! A broker's clocks, metrics, recent log lines and trace spans.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod clock;
pub mod logs;
pub mod metrics;
pub mod traces;
mod wall_clock;

pub use clock::Clock;

#[cfg(test)]
use test_limit as _;
