//! The report of `danube bench log`, as a table or JSON.

use danube_commands::failure::Failure;
use danube_commands::output::{self, Format};
use danube_ops::view::Table;
use serde_json::{Value, json};

/// Target for the ratio of a log measurement to its baseline.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Target {
    AtMost(f64),
    AtLeast(f64),
}

impl Target {
    fn is_met(self, ratio: f64) -> bool {
        match self {
            Target::AtMost(most) => ratio <= most,
            Target::AtLeast(least) => ratio >= least,
        }
    }

    fn text(self) -> String {
        match self {
            Target::AtMost(most) => format!("<= {most}"),
            Target::AtLeast(least) => format!(">= {least}"),
        }
    }
}

/// One log measurement with its baseline and target.
#[derive(Debug)]
pub struct Row {
    /// Description of the log measurement.
    pub name: &'static str,
    /// Description of the baseline.
    pub limit_name: &'static str,
    /// Unit of both the measurement and the baseline.
    pub unit: &'static str,
    /// The value measured for the log.
    pub engine: f64,
    /// The baseline value.
    pub limit: f64,
    /// Target for `engine / limit`.
    pub target: Target,
}

impl Row {
    fn ratio(&self) -> f64 {
        if self.limit > 0.0 { self.engine / self.limit } else { f64::INFINITY }
    }

    fn document(&self) -> Value {
        let ratio = self.ratio();
        json!({
            "name": self.name,
            "limit_name": self.limit_name,
            "unit": self.unit,
            "engine": self.engine,
            "limit": self.limit,
            "ratio": ratio,
            "target": self.target.text(),
            "met": self.target.is_met(ratio),
        })
    }
}

/// Results of one run of the log benchmark.
#[derive(Debug)]
pub struct Report {
    /// Directory in which the benchmark ran.
    pub dir: String,
    pub rows: Vec<Row>,
}

impl Report {
    /// Renders the report as a table.
    pub fn text(&self) -> String {
        let mut table =
            Table::new(&["what", "engine", "limit", "unit", "ratio", "target", "met", "limit is"]);
        for row in &self.rows {
            let ratio = row.ratio();
            table.row([
                row.name.to_owned(),
                format_value(row.engine),
                format_value(row.limit),
                row.unit.to_owned(),
                format!("{ratio:.2}"),
                row.target.text(),
                if row.target.is_met(ratio) { "yes" } else { "NO" }.to_owned(),
                row.limit_name.to_owned(),
            ]);
        }
        table.render()
    }

    /// Renders the report as JSON.
    pub fn document(&self) -> Value {
        let rows: Vec<Value> = self.rows.iter().map(Row::document).collect();
        json!({ "dir": self.dir, "rows": rows })
    }

    pub fn print(&self, format: Format) -> Result<(), Failure> {
        output::print(format, &self.document(), &self.text())
    }
}

fn format_value(value: f64) -> String {
    if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn row_shows_whether_its_target_is_met() {
        let row = |engine, target| Row {
            name: "one append",
            limit_name: "bare",
            unit: "us",
            engine,
            limit: 100.0,
            target,
        };
        let rows = vec![row(149.0, Target::AtMost(1.5)), row(1999.0, Target::AtLeast(20.0))];
        let report = Report { dir: "/d".into(), rows };
        expect![[r#"
            what        engine  limit  unit  ratio  target  met  limit is
            one append  149     100    us    1.49   <= 1.5  yes  bare
            one append  1999    100    us    19.99  >= 20   NO   bare"#]]
        .assert_eq(&report.text());
        let document = report.document();
        assert_eq!(document["rows"][1]["met"], false);
    }
}
