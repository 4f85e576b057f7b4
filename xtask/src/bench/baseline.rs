//! The text format of the recorded baseline.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::fmt;

/// Values by scenario and unit. Lower is better.
pub type Measurements = BTreeMap<(String, String), f64>;

#[derive(Debug, PartialEq)]
pub struct Baseline {
    pub architecture: String,
    pub compiler: String,
    pub measurements: Measurements,
}

impl Baseline {
    pub fn parse(text: &str) -> Result<Baseline> {
        let mut architecture = None;
        let mut compiler = None;
        let mut measurements = Measurements::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                ["architecture:", name] => architecture = Some(name.to_owned()),
                ["compiler:", ref words @ ..] => compiler = Some(words.join(" ")),
                [scenario, unit, value] => {
                    let earlier =
                        measurements.insert((scenario.into(), unit.into()), number(value)?);
                    ensure!(earlier.is_none(), "`{scenario} {unit}` is listed twice");
                }
                _ => bail!("`{line}` is not a scenario, a unit and a value"),
            }
        }
        Ok(Baseline {
            architecture: architecture.context("the architecture is missing")?,
            compiler: compiler.context("the compiler is missing")?,
            measurements,
        })
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "# Written by `cargo xtask bench --record`. See README.md.")?;
        writeln!(out, "architecture: {}\ncompiler: {}\n", self.architecture, self.compiler)?;
        for ((scenario, unit), value) in &self.measurements {
            writeln!(out, "{scenario:<20} {unit:<28} {value:>8}")?;
        }
        Ok(())
    }
}

/// Parses a count. Rejects NaN and infinity, because no measurement compares as worse than them.
pub fn number(text: &str) -> Result<f64> {
    let value = text.parse::<f64>().ok().filter(|value| value.is_finite() && *value >= 0.0);
    value.with_context(|| format!("`{text}` is not a count"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_baseline_reads_back() {
        let baseline = Baseline {
            architecture: "x86_64".into(),
            compiler: "rustc 1.95.0 (59807616e 2026-04-14)".into(),
            measurements: Measurements::from([
                (("queues/1".into(), "allocations/message".into()), 0.125),
                (("queues/1".into(), "instructions/message".into()), 2345.0),
            ]),
        };
        assert_eq!(Baseline::parse(&baseline.to_string()).unwrap(), baseline);
    }

    #[test]
    fn a_malformed_baseline_is_refused() {
        for (text, error) in [
            ("compiler: rustc", "the architecture is missing"),
            ("architecture: x86_64", "the compiler is missing"),
            ("a 1", "`a 1` is not a scenario, a unit and a value"),
            ("a b inf", "`inf` is not a count"),
            ("a b -1", "`-1` is not a count"),
            ("a b 1\na b 2", "`a b` is listed twice"),
        ] {
            assert_eq!(Baseline::parse(text).unwrap_err().to_string(), error);
        }
    }
}
