//! `danube tier doctor`: checks that an object store supports what the log needs. Exits with 1 if
//! it does not or is unreachable.

use super::ObjectStoreArguments;
use crate::failure::Failure;
use crate::output::{self, Format};
use danube_ops::flags;
use danube_ops::view::Table;
use danube_tier::{ProbeReport, probe};
use serde_json::json;

#[derive(Debug, clap::Args)]
pub(super) struct Doctor {
    #[command(flatten)]
    at: ObjectStoreArguments,
    /// How to print the report
    #[arg(
        short,
        long,
        value_parser = flags::variant::<Format>(),
        value_name = "FORMAT",
        default_value = "text"
    )]
    output: Format,
}

impl Doctor {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let location = self.at.location()?;
        let store =
            location.open_checked().await.map_err(|error| Failure::refused(error.to_string()))?;
        let report = probe(&store).await;
        output::print(self.output, &document(&report), &text(&report))?;
        match report.fault() {
            None => Ok(()),
            Some(fault) => {
                Err(Failure::refused(format!("{location} cannot store a log safely: {fault}")))
            }
        }
    }
}

fn document(ProbeReport(findings): &ProbeReport) -> serde_json::Value {
    let findings = findings.iter().map(|finding| {
        let ms = u64::try_from(finding.took.as_millis()).unwrap_or(u64::MAX);
        json!(
            {
                "check": finding.check.as_str(),
                "about": finding.check.description(),
                "took_ms": ms,
                "fault": finding.fault
            }
        )
    });
    findings.collect()
}

fn text(ProbeReport(findings): &ProbeReport) -> String {
    let mut table = Table::new(&["CHECK", "TOOK", "WHAT", "FOUND"]);
    for finding in findings {
        table.row([
            finding.check.as_str().to_owned(),
            format!("{} ms", finding.took.as_millis()),
            finding.check.description().to_owned(),
            finding.fault.clone().unwrap_or_else(|| "yes".to_owned()),
        ]);
    }
    table.render()
}
