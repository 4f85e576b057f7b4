//! Validates the section `edge`.

use super::hidden::Hidden;
use super::layer::EdgeLayer;
use super::resolve::{ConfigValidator, defaulted};
use crate::failure::Failure;
use danube_broker::{EdgeOptions, WhenFull};
use danube_catalog::SYSTEM_NAMESPACE;
use danube_core::secret::redact_url;
use danube_core::{NamespaceName, choice};
use std::path::PathBuf;
use std::time::Duration;

pub fn resolve(check: &ConfigValidator<'_>, edge: EdgeLayer) -> Result<EdgeOptions, Failure> {
    let required = |value: Option<String>, key: &str, flag: &str| {
        value.filter(|value| !value.is_empty()).ok_or_else(|| {
            let source = check.is_given("mode").then(|| format!("{}: ", check.source("mode")));
            let source = source.unwrap_or_default();
            Failure::usage(format!("{source}mode `edge` needs {flag}, or the key {key}")).help(
                "for example: --edge-name plant --cloud-endpoint https://cluster.example.org:6650",
            )
        })
    };
    let name = name(check, &required(edge.edge_name, "edge.edge_name", "--edge-name")?)?;
    let url = required(edge.cluster_url, "edge.cluster_url", "--cloud-endpoint")?;
    if redact_url(&url) != url {
        return Err(check
            .refuse("edge.cluster_url", redact_url(&url).escape_debug(), "has a user or a query")
            .help("give only the scheme, host and port; a token belongs in edge.token_file"));
    }
    let refresh_ms = defaulted(edge.heartbeat_interval_ms);
    let refresh_ms = check.positive("edge.heartbeat_interval_ms", refresh_ms)?;
    // An empty value is what an unset variable in a deployment template becomes.
    let is_set = |path: &PathBuf| !path.as_os_str().is_empty();
    let options = EdgeOptions {
        token: token(check, edge.token)?,
        token_file: edge.token_file.filter(is_set),
        ca_file: edge.ca_file.filter(is_set),
        max_bytes: defaulted(edge.max_bytes),
        when_full: when_full(check, &defaulted(edge.when_full))?,
        max_bytes_per_second: defaulted(edge.max_bytes_per_second),
        schema_refresh: Duration::from_millis(refresh_ms),
        ..EdgeOptions::new(name, url)
    };
    options.check().map_err(|fault| check.with_source(fault))?;
    Ok(options)
}

fn name(check: &ConfigValidator<'_>, text: &str) -> Result<NamespaceName, Failure> {
    let why = match NamespaceName::parse(text) {
        Ok(name) if name.as_str() != SYSTEM_NAMESPACE => return Ok(name),
        Ok(_) => "is reserved; choose another name".to_owned(),
        Err(fault) => format!("is invalid: {}", fault.message),
    };
    Err(check.refuse("edge.edge_name", text.escape_debug(), &why))
}

/// An empty token, which is upstream's default, means none.
fn token(check: &ConfigValidator<'_>, token: Option<Hidden>) -> Result<Option<Hidden>, Failure> {
    let text = token.as_ref().map_or("", |token| token.expose().trim());
    if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(check
            .refuse("edge.token", "***", "has a space or another character that no token has")
            .help("give the output of `danube ctl security tokens issue`"));
    }
    Ok((!text.is_empty()).then(|| text.to_owned().into()))
}

fn when_full(check: &ConfigValidator<'_>, text: &str) -> Result<WhenFull, Failure> {
    match choice::canonical(text, &["refuse", "drop_oldest"]) {
        "refuse" => Ok(WhenFull::Refuse),
        "drop_oldest" => Ok(WhenFull::DropOldest),
        _ => Err(check.refuse(
            "edge.when_full",
            text.escape_debug(),
            "is not `refuse` or `drop_oldest`",
        )),
    }
}
