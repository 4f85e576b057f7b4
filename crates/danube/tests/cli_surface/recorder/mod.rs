//! Describes the public interface of a `danube` binary by running it as a black box. The result is
//! a list of facts: one-line statements, such as the values that a flag accepts.
//!
//! The example `record_surface` stores the facts of a release. The tests run the same code on the
//! current binary and compare the results. This module does not link against any Danube crate.

mod broker;
mod commands;
mod config;
pub mod facts;
pub mod help;
mod http;
pub mod json_schema;
pub mod manifest;
pub mod mcp;
mod metrics;
mod mqtt;
mod openapi;
pub mod program;
mod scenario;
mod sqs;

use facts::Facts;
pub use program::Program;
use std::path::Path;

/// The recorded public interface of a binary, grouped by kind, such as commands or metrics. Each
/// kind is stored as `compat/surface/RELEASE/KIND.txt`.
pub type Surface = Vec<(&'static str, Facts)>;

/// Records the binary's commands, flags and the environment variables of those flags.
pub fn command_line(program: &Program) -> Surface {
    vec![("cli", commands::observe(program))]
}

/// Records the keys that operators can use in the configuration file, manifests and Helm chart
/// values. `source` is the checkout that the binary was built from, which supplies the published
/// JSON Schemas.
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

/// Starts a broker, runs a scenario of commands against it, and records JSON output fields, exit
/// codes, HTTP routes, MCP tools and metrics.
pub fn running_broker(program: &Program) -> Surface {
    let broker = broker::Broker::start(program, &[]);
    let mut json = scenario::while_running(program, &broker);
    let routes = http::observe(program, &broker);
    let (mcp, metrics_page) = mcp::observe(program, &broker);
    let metrics = metrics::observe(&broker, metrics_page.as_deref());
    scenario::after_stop(program, broker, &mut json);
    vec![("json", json), ("http", routes), ("mcp", mcp), ("metrics", metrics)]
}

/// Starts a broker, and records its HTTP, SQS and MQTT APIs. A release that is older than these
/// gets empty records.
pub fn protocols(program: &Program) -> Surface {
    program.write("protocols.yml", mqtt::CONFIG);
    let flags = ["--mqtt-addr=127.0.0.1:0", "--config-file=protocols.yml", "--data-dir=protocols"];
    let first = broker::Broker::start(program, &flags);
    if first.ready_line.is_empty() {
        return ["openapi", "sqs", "mqtt"].map(|kind| (kind, Facts::default())).into();
    }
    mqtt::register_schema(program, &first);
    first.stop();
    let broker = broker::Broker::start(program, &flags);
    vec![
        ("openapi", openapi::observe(&broker)),
        ("sqs", sqs::observe(&broker)),
        ("mqtt", mqtt::observe(program, &broker)),
    ]
}
