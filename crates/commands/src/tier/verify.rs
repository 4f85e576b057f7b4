//! `danube tier verify`: performs a trial restore. Exit code 0 means that a backup, the whole
//! log, or every log of a cluster, can be restored.

use super::copy::{RestoredLog, Source};
use crate::failure::Failure;
use crate::output;
use danube_ops::view::time;
use danube_store::disk::{Disk, OsDisk};
use danube_store::doctor;
use danube_tier::BackupManifest;
use std::sync::Arc;

#[derive(Debug, clap::Args)]
pub(super) struct Verify {
    #[command(flatten)]
    source: Source,
}

impl Verify {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if let Some(backup) = self.source.backup().await? {
            for broker in &backup.manifest.brokers {
                let copy = self.source.take_from_backup(&backup, *broker).await?;
                check_intact(&copy)?;
                output::line(format!(
                    "the log of broker {broker} is intact: {} bytes",
                    copy.bytes
                ))?;
            }
            let BackupManifest { number, begun_at, .. } = backup.manifest;
            return output::line(format!("backup {number} of {} is intact", time(begun_at.0)));
        }
        let logs = self.source.cluster_logs().await?;
        if logs.is_empty() {
            return examine(&self.source.take().await?);
        }
        for log in &logs {
            output::line(format!("{log}:"))?;
            examine(&self.source.take_at(log).await?)?;
        }
        output::line(format!("all {} logs of the cluster are intact", logs.len()))
    }
}

fn check_intact(copy: &RestoredLog) -> Result<doctor::DoctorReport, Failure> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let report = doctor::examine(&disk, copy.dir.path())
        .map_err(|error| Failure::refused(error.to_string()))?;
    for problem in report.problems.iter().filter(|problem| problem.is_damage) {
        let object = copy.segments.get(&problem.path);
        let object = object.map(|at| format!(" in segment `{at}`")).unwrap_or_default();
        output::line(format!("damage{object}: {}; {}", problem.what, problem.impact))?;
    }
    if !report.is_healthy() {
        return Err(Failure::refused("the stored log can be restored only in part").help(
            "put the damaged object back. If its broker runs and has the data on its disk, delete \
             the object instead, and the broker uploads it again; for a backup, with the next one",
        ));
    }
    Ok(report)
}

fn examine(copy: &RestoredLog) -> Result<(), Failure> {
    let report = check_intact(copy)?;
    let messages: u64 = report.topics.iter().map(|topic| topic.next - topic.start).sum();
    let topics = copy.catalog.topics().count();
    output::line(format!(
        "the log is intact: {topics} topics with {messages} offsets, {} bytes",
        copy.bytes
    ))
}
