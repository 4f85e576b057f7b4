//! Compares the benchmark's measurements with the baseline.

use super::baseline::Measurements;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;

/// The fraction by which a measurement may differ from the baseline.
const TOLERANCE: f64 = 0.03;
/// The measurement that needs a wider tolerance: it varies by about 4 % on a busy machine.
const NOISY: (&str, &str) = ("queues/1000", "instructions/message");
const NOISY_TOLERANCE: f64 = 0.07;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Verdict {
    Same,
    Better,
    Worse,
    /// The value is missing from either the baseline or the measurements.
    Unmatched,
}

pub struct Row<'a> {
    scenario: &'a str,
    unit: &'a str,
    recorded: Option<f64>,
    measured: Option<f64>,
}

impl Row<'_> {
    fn verdict(&self) -> Verdict {
        let Some((recorded, measured)) = self.recorded.zip(self.measured) else {
            return Verdict::Unmatched;
        };
        // For values near zero, one run of a periodic task exceeds any relative tolerance.
        let noise = if self.unit == "allocations/message" { 0.02 } else { 10.0 };
        let tolerance =
            if (self.scenario, self.unit) == NOISY { NOISY_TOLERANCE } else { TOLERANCE };
        if (measured - recorded).abs() <= (recorded * tolerance).max(noise) {
            Verdict::Same
        } else if measured < recorded {
            Verdict::Better
        } else {
            Verdict::Worse
        }
    }
}

pub fn compare<'a>(recorded: &'a Measurements, measured: &'a Measurements) -> Vec<Row<'a>> {
    let keys: BTreeSet<_> = recorded.keys().chain(measured.keys()).collect();
    keys.into_iter()
        .map(|key| Row {
            scenario: &key.0,
            unit: &key.1,
            recorded: recorded.get(key).copied(),
            measured: measured.get(key).copied(),
        })
        .collect()
}

/// Fails if a measurement is worse than the baseline, or if either one lacks a value.
pub fn check(rows: &[Row<'_>]) -> Result<()> {
    let failed = rows
        .iter()
        .filter(|row| matches!(row.verdict(), Verdict::Worse | Verdict::Unmatched))
        .count();
    ensure!(
        failed == 0,
        "{failed} of {} measurements failed; if that is intended, run `cargo xtask bench --record`",
        rows.len()
    );
    Ok(())
}

pub fn table(rows: &[Row<'_>]) -> String {
    let line = |[scenario, unit, recorded, measured, change, note]: [&str; 6]| {
        format!("{scenario:<20} {unit:<28} {recorded:>8} {measured:>8} {change:>8}{note}\n")
    };
    let cell = |value: Option<f64>| value.map_or("-".to_owned(), |value| value.to_string());
    let mut table = line(["scenario", "unit", "baseline", "now", "change", ""]);
    for row in rows {
        let change = match row.recorded.zip(row.measured) {
            Some((old, new)) if old > 0.0 => format!("{:+.1} %", (new / old - 1.0) * 100.0),
            _ => "-".to_owned(),
        };
        let note = match row.verdict() {
            Verdict::Same => "",
            Verdict::Better => "  better",
            Verdict::Worse => "  WORSE",
            Verdict::Unmatched => "  UNMATCHED",
        };
        table += &line([
            row.scenario,
            row.unit,
            &cell(row.recorded),
            &cell(row.measured),
            &change,
            note,
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurements(unit: &str, value: f64) -> Measurements {
        Measurements::from([(("queues/1".into(), unit.into()), value)])
    }

    #[test]
    fn only_an_increase_beyond_the_tolerance_fails() {
        for (unit, recorded, measured, verdict) in [
            ("instructions/message", 1000.0, 1029.0, Verdict::Same),
            ("instructions/message", 1000.0, 1031.0, Verdict::Worse),
            ("instructions/message", 1000.0, 971.0, Verdict::Same),
            ("instructions/message", 1000.0, 969.0, Verdict::Better),
            ("writer-instructions/message", 0.0, 10.0, Verdict::Same),
            ("writer-instructions/message", 0.0, 11.0, Verdict::Worse),
            ("allocations/message", 0.1, 0.11, Verdict::Same),
            ("allocations/message", 0.1, 0.13, Verdict::Worse),
        ] {
            let old = measurements(unit, recorded);
            let new = measurements(unit, measured);
            let rows = compare(&old, &new);
            assert_eq!(rows[0].verdict(), verdict, "{recorded} to {measured} {unit}");
            assert_eq!(check(&rows).is_err(), verdict == Verdict::Worse);
        }
    }

    #[test]
    fn the_noisy_measurement_has_a_wider_tolerance() {
        let (scenario, unit) = NOISY;
        let row = |value| Row { scenario, unit, recorded: Some(1000.0), measured: Some(value) };
        assert_eq!(row(1069.0).verdict(), Verdict::Same);
        assert_eq!(row(1071.0).verdict(), Verdict::Worse);
    }

    #[test]
    fn a_measurement_on_one_side_only_fails() {
        let some = measurements("bytes/queue", 1.0);
        let none = Measurements::new();
        assert!(check(&compare(&some, &none)).is_err());
        assert!(check(&compare(&none, &some)).is_err());
    }

    #[test]
    fn the_table_marks_a_regression() {
        let table = table(&compare(
            &measurements("bytes/queue", 200.0),
            &measurements("bytes/queue", 250.0),
        ));
        assert!(table.ends_with("200      250  +25.0 %  WORSE\n"), "{table}");
    }
}
