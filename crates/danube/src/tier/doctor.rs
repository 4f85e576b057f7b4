//! `danube tier doctor`: checks that an object store supports what the log needs. Exits with 1 if
//! it does not or is unreachable.

use super::ObjectStoreArguments;
use crate::failure::Failure;
use crate::output::{self, Format};
use danube_ops::view::Table;
use danube_tier::{ProbeReport, probe};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(super) struct Doctor {
    #[command(flatten)]
    at: ObjectStoreArguments,
    /// How to print the report
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "text")]
    output: Format,
}

impl Doctor {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let place = self.at.location()?;
        let store = place.open().map_err(|error| Failure::refused(error.to_string()))?;
        let report = probe(&store).await;
        output::print(self.output, &document(&report), &text(&report))?;
        match report.fault() {
            None => Ok(()),
            Some(fault) => {
                Err(Failure::refused(format!("{place} cannot be trusted with a log: {fault}")))
            }
        }
    }
}

fn document(ProbeReport(findings): &ProbeReport) -> serde_json::Value {
    let findings = findings.iter().map(|found| {
        let ms = u64::try_from(found.took.as_millis()).unwrap_or(u64::MAX);
        json!({"check": found.check.as_str(), "about": found.check.description(), "took_ms": ms, "fault": found.fault})
    });
    findings.collect()
}

fn text(ProbeReport(findings): &ProbeReport) -> String {
    let mut table = Table::new(&["CHECK", "TOOK", "WHAT", "FOUND"]);
    for found in findings {
        table.row([
            found.check.as_str().to_owned(),
            format!("{} ms", found.took.as_millis()),
            found.check.description().to_owned(),
            found.fault.clone().unwrap_or_else(|| "yes".to_owned()),
        ]);
    }
    table.render()
}
