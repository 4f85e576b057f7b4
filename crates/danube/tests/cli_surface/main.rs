//! Tests that the binary is backward compatible with the recorded public interface of every
//! release: commands, flags, environment variables, configuration and manifest keys, JSON fields,
//! exit codes, routes, MCP tools, metrics, and the HTTP, SQS and MQTT APIs.
//! `compat/surface/README.md` describes the records.

#[path = "../support/harness.rs"]
mod harness;

mod quantities;
mod recorder;
mod records;
mod scripts;

use recorder::Program;
use records::{assert_compatible, repository};
use std::path::Path;
use test_limit as _;

fn program() -> Program {
    Program::new(Path::new(harness::DANUBE))
}

#[test]
fn commands_and_flags_of_all_releases_remain() {
    assert_compatible(&recorder::command_line(&program()));
}

#[test]
fn configuration_manifest_and_chart_keys_of_all_releases_remain() {
    assert_compatible(&recorder::file_keys(&program(), &repository()));
}

#[test]
fn output_routes_tools_and_metrics_of_all_releases_remain() {
    assert_compatible(&recorder::running_broker(&program()));
}

#[test]
fn the_http_sqs_and_mqtt_apis_of_all_releases_remain() {
    assert_compatible(&recorder::protocols(&program()));
}
