//! `danube version`: prints the version and, with `--json`, build details and storage format
//! versions. Unknown values are `null`.

use danube_commands::failure::Failure;
use danube_commands::output;
use serde_json::{Value, json};

/// Print the version
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Print the version, commit, compiler and format versions as JSON
    #[arg(long)]
    json: bool,
}

pub fn run(arguments: &Arguments) -> Result<(), Failure> {
    if arguments.json {
        return output::line(format!("{:#}", build_info()));
    }
    output::line(concat!("danube ", env!("CARGO_PKG_VERSION")))
}

fn build_info() -> Value {
    let non_empty = |value: &'static str| (!value.is_empty()).then_some(value);
    let epoch = non_empty(env!("BUILD_INFO_EPOCH")).and_then(|epoch| epoch.parse::<u64>().ok());
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "commit": non_empty(env!("BUILD_INFO_COMMIT")),
        "build_date_epoch": epoch,
        "rustc": non_empty(env!("BUILD_INFO_RUSTC")),
        "target": non_empty(env!("BUILD_INFO_TARGET")),
        "formats": {
            "record": danube_wire::record::VERSION,
            "journal": danube_store::JOURNAL_VERSION,
            "segment": danube_store::SEGMENT_VERSION,
            "checkpoint": danube_store::CHECKPOINT_VERSION,
            "catalog": danube_catalog::change::LEVEL,
        },
    })
}
