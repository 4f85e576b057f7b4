//! `danube doctor`: prints the log's inspection and repair reports for a stopped data directory.
//!
//! Exit code 0 means no damage, 1 means data is lost, damaged or unreadable, and 2 is a usage
//! error.

use crate::failure::Failure;
use crate::output::{self, Format};
use danube_broker::CATALOG_FILE_NAME;
use danube_ops::flags;
use danube_ops::view::Table;
use danube_store::OpenError;
use danube_store::disk::{Disk, OsDisk};
use danube_store::doctor::{
    self, DoctorReport, InspectedDisk, LogProblem, LostRange, RepairOutcome,
};
use danube_store::started;
use danube_tier::TieredDisk;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Inspect the data directory of a stopped broker, and find or repair damage
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// A broker's data directory, or its journal directory
    #[arg(value_name = "DATA_DIR")]
    data_dir: PathBuf,
    /// Repair the damage; originals of changed files are saved in `quarantine/` first
    #[arg(long)]
    repair: bool,
    /// Let the next broker start accept this log even if it is missing, or older or newer than the
    /// catalog
    #[arg(long, conflicts_with = "repair")]
    accept_lost_log: bool,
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

/// Inspects the directory, repairs it if requested, and prints the report. Fails if the directory
/// is in use, unreadable or damaged.
pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    let disk = tiered(OsDisk);
    if arguments.accept_lost_log {
        return accept(&*disk, &arguments.data_dir);
    }
    let layout = DataDirLayout::find(&arguments.data_dir)?;
    let has_other_copy =
        !danube_store::disk::is_missing(&layout.journal.join(danube_tier::OWNER_FILE));
    if arguments.repair {
        // Mark the log as repaired before repairing it. Otherwise its next upload would overwrite
        // the intact remote copy.
        let is_marked = has_other_copy && may_lose_data(&examine(&layout.journal)?);
        if is_marked {
            danube_tier::mark_repaired(&layout.journal).map_err(|error| {
                Failure::refused(format!("cannot write to {}: {error}", layout.journal.display()))
            })?;
        }
        let repaired = doctor::repair(&disk, &layout.journal).map_err(refused)?;
        let document = repaired_document(&layout, &repaired);
        let text = repaired_text(&layout, &repaired);
        output::print(arguments.output, &document, &text)?;
        return exit_status(&repaired.before, &repaired.after, true, is_marked);
    }
    let report = examine(&layout.journal)?;
    output::print(arguments.output, &document(&layout, &report), &text(&layout, &report))?;
    exit_status(&report, &report, false, has_other_copy && may_lose_data(&report))
}

/// Wraps `disk`, so that segments offloaded to the object store are not reported as missing.
fn tiered(disk: impl Disk + 'static) -> Arc<dyn Disk> {
    Arc::new(TieredDisk::new(Arc::new(disk), tokio::runtime::Handle::current()))
}

/// Inspects the log in `journal`, which need not be writable.
fn examine(journal: &Path) -> Result<DoctorReport, Failure> {
    doctor::examine(&tiered(InspectedDisk), journal).map_err(|error| match error {
        OpenError::Io { action, path, error } => {
            Failure::refused(format!("cannot {action} {}: {error}", path.display()))
                .help("the log was not inspected; check that the disk is mounted and readable")
        }
        error => refused(error),
    })
}

/// Returns whether a repair may remove anything. It does not if it only rewrites one copy of the
/// checkpoint from the other.
fn may_lose_data(report: &DoctorReport) -> bool {
    let damage: Vec<_> = report.problems.iter().filter(|problem| problem.is_damage).collect();
    match damage[..] {
        [] => false,
        [only] => {
            report.topics.is_empty()
                || only.path.file_stem().is_none_or(|stem| stem != "checkpoint")
        }
        _ => true,
    }
}

/// Writes the marker that accepts a lost log. `dir` is the log directory or the data directory.
fn accept(disk: &dyn Disk, dir: &Path) -> Result<(), Failure> {
    let is_data_dir = dir.join("raft").join(CATALOG_FILE_NAME).is_file();
    let log = if is_data_dir { dir.join("wal") } else { dir.to_path_buf() };
    started::accept(disk, &log).map_err(refused)?;
    output::line(format!(
        "the next broker start will accept the log in {} as it is; new offsets continue above all \
         earlier ones, and lost messages are recovered only if replicas or shared storage have \
         them",
        log.display()
    ))
}

/// Returns the command's result for the damage found and left. `is_recoverable` says that the log
/// has a remote copy, from which the broker rebuilds it when it starts after a repair.
fn exit_status(
    before: &DoctorReport,
    after: &DoctorReport,
    repaired: bool,
    is_recoverable: bool,
) -> Result<(), Failure> {
    let damage =
        |report: &DoctorReport| report.problems.iter().filter(|problem| problem.is_damage).count();
    let found = damage(before);
    let left = damage(after);
    match (found, left, repaired) {
        (0, 0, _) => Ok(()),
        (_, 0, true) if is_recoverable => {
            Err(Failure::refused(format!("damage was found and repaired in {}", places(found)))
                .help(
                    "start the broker: it takes the data listed above from the log's replicas or \
                     shared storage, if they have it",
                ))
        }
        (_, left, true) if is_recoverable => Err(Failure::refused(format!(
            "damage that cannot be repaired is left in {}",
            places(left)
        ))
        .help("start the broker: it rebuilds the log from its replicas or shared storage")),
        (found, _, false) if is_recoverable => {
            Err(Failure::refused(format!("damage was found in {}", places(found))).help(
                "run it again with --repair; the next start then rebuilds the log from its \
                 replicas or shared storage",
            ))
        }
        (_, 0, true) => {
            Err(Failure::refused(format!("damage was found and repaired in {}", places(found)))
                .help(
                    "lost data is listed above; start the broker, and keep `quarantine/` until you \
                     have checked your topics",
                ))
        }
        (_, left, true) => Err(Failure::refused(format!(
            "damage that cannot be repaired is left in {}",
            places(left)
        ))
        .help("restore the files named above from a backup, or delete the affected topics")),
        (found, _, false) => {
            Err(Failure::refused(format!("damage was found in {}", places(found))).help(
                "run it again with --repair, after making a copy of the directory if you can",
            ))
        }
    }
}

fn places(count: usize) -> String {
    format!("{count} {}", if count == 1 { "place" } else { "places" })
}

fn refused(error: OpenError) -> Failure {
    match &error {
        OpenError::Locked { .. } => Failure::refused(error.to_string())
            .help("stop the broker first; `danube doctor` needs exclusive access to the log"),
        _ => Failure::refused(error.to_string()),
    }
}

/// Paths of the journal and the catalog in a data directory.
struct DataDirLayout {
    data_dir: PathBuf,
    journal: PathBuf,
    /// Path and size in bytes of the catalog file.
    catalog: Option<(PathBuf, u64)>,
}

impl DataDirLayout {
    fn find(data_dir: &Path) -> Result<DataDirLayout, Failure> {
        if !data_dir.is_dir() {
            return Err(Failure::usage(format!("`{}` is not a directory", data_dir.display()))
                .help("give the --data-dir that the broker was started with"));
        }
        let wal_dir = data_dir.join("wal");
        let journal = if wal_dir.is_dir() { wal_dir } else { data_dir.to_path_buf() };
        let is_journal = std::fs::read_dir(&journal).is_ok_and(|entries| {
            entries.flatten().any(|entry| {
                let name = entry.file_name();
                let name = name.to_string_lossy();
                name == "LOCK" || name.starts_with("journal") || name.starts_with("checkpoint.")
            })
        });
        if !is_journal {
            return Err(Failure::usage(format!("`{}` has no journal", data_dir.display())).help(
                "give the --data-dir that the broker was started with, or its --wal-dir if it had \
                 one",
            ));
        }
        let catalog = data_dir.join("raft").join(CATALOG_FILE_NAME);
        let catalog = catalog.metadata().ok().map(|file| (catalog, file.len()));
        Ok(DataDirLayout { data_dir: data_dir.to_path_buf(), journal, catalog })
    }

    fn catalog_text(&self) -> String {
        match &self.catalog {
            Some((path, bytes)) => {
                format!(
                    "catalog   {} ({bytes} bytes): topics, subscriptions, policies; not checked",
                    path.display()
                )
            }
            None => format!(
                "catalog   not found in {}; topic names are stored only in the catalog",
                self.data_dir.display()
            ),
        }
    }
}

fn text(layout: &DataDirLayout, report: &DoctorReport) -> String {
    let mut lines = vec![format!("journal   {}", layout.journal.display()), layout.catalog_text()];
    let mut files = Table::new(&["file", "bytes", "description"]);
    for file in &report.files {
        let name = file.path.strip_prefix(&layout.journal).unwrap_or(&file.path);
        files.row([name.display().to_string(), file.bytes.to_string(), file.what.clone()]);
    }
    lines.push(format!("\n{}", files.render()));
    let mut topics = Table::new(&["topic", "offsets", "segments", "subscriptions", "state"]);
    for topic in &report.topics {
        topics.row([
            topic.id.to_string(),
            format!("{} to {}", topic.start, topic.next),
            topic.segments.to_string(),
            topic.subscriptions.to_string(),
            topic.stopped.as_ref().map_or_else(|| "ok".to_owned(), |why| format!("stopped: {why}")),
        ]);
    }
    lines.push(format!("\n{}", topics.render()));
    lines.push(String::new());
    lines.push(problems_text(report));
    lines.join("\n")
}

fn problems_text(report: &DoctorReport) -> String {
    if report.problems.is_empty() {
        return "no problems found".into();
    }
    let problems: Vec<String> = report.problems.iter().map(problem_text).collect();
    problems.join("\n")
}

fn problem_text(problem: &LogProblem) -> String {
    let kind = if problem.is_damage { "damage" } else { "note" };
    let at = problem.position.map_or_else(String::new, |position| format!(", byte {position}"));
    let mut text =
        format!("{kind}: {}{at}: {}; {}", problem.path.display(), problem.what, problem.impact);
    for LostRange { topic, first, end } in &problem.lost {
        text += &format!("\n  lost: topic {topic}, offsets {first} to {}", end.saturating_sub(1));
    }
    text
}

fn repaired_text(layout: &DataDirLayout, repaired: &RepairOutcome) -> String {
    let mut lines = vec!["before:".to_owned(), problems_text(&repaired.before)];
    lines.push("\nrepair:".into());
    if repaired.done.is_empty() {
        lines.push("nothing was changed".into());
    }
    lines.extend(repaired.done.iter().map(|done| format!("done: {done}")));
    lines.extend(repaired.unrepaired.iter().map(|left| format!("left: {left}")));
    lines.push("\nafter:".into());
    lines.push(text(layout, &repaired.after));
    lines.join("\n")
}

fn document(layout: &DataDirLayout, report: &DoctorReport) -> Value {
    let files: Vec<Value> = report
        .files
        .iter()
        .map(|file| json!({ "path": file.path, "bytes": file.bytes, "what": file.what }))
        .collect();
    let topics: Vec<Value> = report
        .topics
        .iter()
        .map(|topic| {
            json!({
                "id": topic.id.0,
                "start": topic.start,
                "next": topic.next,
                "segments": topic.segments,
                "subscriptions": topic.subscriptions,
                "stopped": topic.stopped,
            })
        })
        .collect();
    let problems: Vec<Value> = report
        .problems
        .iter()
        .map(|problem| {
            let lost: Vec<Value> = problem
                .lost
                .iter()
                .map(|lost| json!({ "topic": lost.topic.0, "first": lost.first, "end": lost.end }))
                .collect();
            json!({
                "path": problem.path,
                "position": problem.position,
                "what": problem.what,
                "means": problem.impact,
                "lost": lost,
                "is_damage": problem.is_damage,
            })
        })
        .collect();
    json!({
        "journal": layout.journal,
        "catalog": layout.catalog.as_ref().map(|(path, _)| path),
        "healthy": report.is_healthy(),
        "files": files,
        "topics": topics,
        "problems": problems,
    })
}

fn repaired_document(layout: &DataDirLayout, repaired: &RepairOutcome) -> Value {
    json!({
        "before": document(layout, &repaired.before),
        "done": repaired.done,
        "left": repaired.unrepaired,
        "after": document(layout, &repaired.after),
    })
}
