//! Observes the public surface of a `danube` binary from outside, as a list of facts.
//!
//! The example `record_surface` stores the facts of a release. The tests observe the current binary
//! with the same code and compare. Nothing here links against the product.

mod broker;
mod commands;
mod config;
pub mod facts;
mod help;
mod http;
mod json_schema;
mod manifest;
pub mod mcp;
mod metrics;
mod program;
mod scenario;

use facts::Facts;
pub use program::Program;
use std::path::Path;

/// Facts by kind. A kind is stored as `compat/surface/RELEASE/KIND.txt`.
pub type Surface = Vec<(&'static str, Facts)>;

/// Observes commands, flags and their environment variables.
pub fn command_line(program: &Program) -> Surface {
    vec![("cli", commands::observe(program))]
}

/// Observes the keys of the files that operators write. `source` is the checkout that the binary was
/// built from; it supplies the published JSON Schemas.
pub fn file_keys(program: &Program, source: &Path) -> Surface {
    let chart = json_schema::read(&source.join("deploy/helm/danube/values.schema.json"));
    let mut helm = Facts::default();
    json_schema::input(&mut helm, "values", &chart);
    vec![
        ("config", config::observe(program)),
        ("manifest", manifest::observe(program, source)),
        ("helm", helm),
    ]
}

/// Starts a broker, uses it, and observes JSON output, exit codes, routes, MCP and metrics.
pub fn running_broker(program: &Program) -> Surface {
    let broker = broker::Broker::start(program, &[]);
    let mut json = scenario::while_running(program, &broker);
    let routes = http::observe(program, &broker);
    let (mcp, metrics_page) = mcp::observe(program, &broker);
    let metrics = metrics::observe(&broker, metrics_page.as_deref());
    scenario::after_stop(program, broker, &mut json);
    vec![("json", json), ("http", routes), ("mcp", mcp), ("metrics", metrics)]
}
