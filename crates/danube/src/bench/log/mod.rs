//! `danube bench log`: measures the log without a network, against raw disk baselines.
//!
//! Log and baseline measurements alternate on the same disk, so that changes in disk speed affect
//! both. Every row is reported with its target, whether met or not.

mod baseline;
mod idle;
mod report;
mod segments;
mod stream;
mod sync;

use clap::ValueEnum;
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::output::Format;
use danube_core::Incarnation;
use danube_ops::flags;
use danube_store::{Store, StoreOptions};
use report::{Report, Row};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use idle::Arguments as IdleArguments;
pub use idle::run as idle;

/// How long a child process may take to read a log.
const CHILD_TIMEOUT: Duration = Duration::from_mins(10);

/// Measure the log engine without a network, against the disk's own limits
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory on the disk to measure; a temporary subdirectory is created in it
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Do a tenth of the work; faster but less accurate
    #[arg(long)]
    quick: bool,
    /// Run only this part; may be given several times
    #[arg(long, value_parser = flags::variant::<Part>(), value_name = "PART")]
    only: Vec<Part>,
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

/// A group of log measurements, selectable with `--only`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Appends that wait for fsync
    Sync,
    /// Writing a backlog and reading it back
    Stream,
    /// Appends while segments are written
    Segments,
    /// Memory and recovery time of many idle topics
    Idle,
}

/// Workload sizes of the log benchmark, reduced by `--quick`.
#[derive(Debug, Clone, Copy)]
struct Scale {
    /// Number of fsyncs measured for the log, and again for the baseline.
    syncs: u32,
    /// Number of rounds that append to each of 1,000 topics.
    rounds: u32,
    /// Bytes written in one round of the sequential write test.
    stream_bytes: usize,
    idle_topics: u32,
}

impl Scale {
    fn new(quick: bool) -> Scale {
        if quick {
            Scale { syncs: 100, rounds: 10, stream_bytes: 32 << 20, idle_topics: 2_000 }
        } else {
            Scale { syncs: 1_000, rounds: 100, stream_bytes: 256 << 20, idle_topics: 20_000 }
        }
    }
}

/// A temporary directory, removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn make(dir: &Path) -> Result<Scratch, Failure> {
        let path = dir.join(format!("danube-bench-log-{}", std::process::id()));
        std::fs::create_dir(&path).map_err(|error| {
            Failure::usage(format!("--dir: cannot create `{}`: {error}", path.display()))
                .help("give a writable directory on the disk to measure")
        })?;
        Ok(Scratch(path))
    }

    fn sub(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Best effort: leftovers can be removed by hand.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Runs the selected measurements and prints the report.
pub async fn run(arguments: Arguments) -> Result<(), Failure> {
    let format = arguments.output;
    let measured = tokio::task::spawn_blocking(move || measure(&arguments));
    let report = measured.await.map_err(|error| Failure::refused(error.to_string()))??;
    report.print(format)
}

fn measure(arguments: &Arguments) -> Result<Report, Failure> {
    let scale = Scale::new(arguments.quick);
    let scratch = Scratch::make(&arguments.dir)?;
    let mut rows: Vec<Row> = Vec::new();
    for part in Part::value_variants() {
        if !arguments.only.is_empty() && !arguments.only.contains(part) {
            continue;
        }
        rows.extend(match part {
            Part::Sync => sync::measure(&scratch, scale)?,
            Part::Stream => stream::measure(&scratch, scale)?,
            Part::Segments => segments::measure(&scratch, scale)?,
            Part::Idle => idle::measure(&scratch, scale)?,
        });
    }
    Ok(Report { dir: arguments.dir.display().to_string(), rows })
}

/// Prints the name of the current measurement to stderr.
fn announce(what: &str) {
    eprint_line!("measuring {what}");
}

/// Opens the log in `dir` with incarnation number `start`.
fn open(dir: &Path, start: u32) -> Result<Store, Failure> {
    let options = StoreOptions::new(dir, Incarnation(start));
    Store::open(options, &mut |_| {}).map_err(|error| Failure::refused(error.to_string()))
}

fn close(store: &Store) -> Result<(), Failure> {
    store.close().map_err(|error| Failure::refused(error.to_string()))
}

fn io(what: &str) -> impl Fn(std::io::Error) -> Failure + '_ {
    move |error| Failure::refused(format!("{what}: {error}"))
}

/// Sorts `times` and returns the median.
fn median(times: &mut [Duration]) -> Duration {
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or_default()
}
