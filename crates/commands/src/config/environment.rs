//! Reads configuration from `DANUBE_*` environment variables.
//!
//! A variable is the key in upper case, with `__` after a section: `DANUBE_STORAGE__CACHE_BYTES`.
//! An unknown variable only causes a warning, unless it names a section and so must be a misspelt
//! key.

use super::CONFIG_FILE_VARIABLE;
use super::keys::{KEYS, Key, Kind, PREFIX, variable_of};
use super::layer::{Layer, MappingLayer, Source};
use crate::failure::Failure;
use crate::yaml;
use danube_core::quantity::Unit;
use danube_core::{Fault, choice};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

/// Name prefixes of the variables that client commands use and the broker ignores.
const CLIENT_PREFIXES: [&str; 10] = [
    "DANUBE_ADMIN_",
    "DANUBE_SERVICE_ADDR",
    "DANUBE_MCP_",
    "DANUBE_JWT_",
    "DANUBE_TLS",
    "DANUBE_CA",
    "DANUBE_CERT",
    "DANUBE_KEY",
    "DANUBE_TOKEN",
    "DANUBE_LAKEHOUSE_LOG",
];

/// Configuration read from environment variables.
#[derive(Debug, Default)]
pub struct Environment {
    /// One source for each variable that sets a key.
    pub sources: Vec<Source>,
    /// The file named by `DANUBE_CONFIG_FILE`.
    pub config_file: Option<PathBuf>,
    /// Sorted names of `DANUBE_*` variables that no command recognizes.
    pub unknown: Vec<String>,
}

/// Parses the `DANUBE_*` variables. Fails on an invalid value or an unknown key in a known section.
pub fn read(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Environment, Failure> {
    let mut environment = Environment::default();
    for (name, value) in variables {
        let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else { continue };
        if name == CONFIG_FILE_VARIABLE {
            environment.config_file = Some(value.into());
        } else if let Some(key) = KEYS.iter().find(|key| variable_of(key.name) == name) {
            environment.sources.push(source(name, key, &value)?);
        } else if let Some(section) = section_of(name) {
            return Err(unknown_key(name, section));
        } else if !CLIENT_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            environment.unknown.push(name.to_owned());
        }
    }
    environment.unknown.sort();
    Ok(environment)
}

/// Returns the configuration section that a variable name refers to, if any.
fn section_of(name: &str) -> Option<&'static str> {
    let (section, _) = name.strip_prefix(PREFIX)?.split_once("__")?;
    let sections = KEYS.iter().filter_map(|key| key.name.split_once('.').map(|(first, _)| first));
    sections.into_iter().find(|candidate| candidate.to_uppercase() == section)
}

fn unknown_key(name: &str, section: &str) -> Failure {
    let variables = KEYS.iter().map(|key| key.name).filter(|key| key.starts_with(section));
    let variables: Vec<String> = variables.map(variable_of).collect();
    Failure::usage(format!("environment variable {name} is not a key of section `{section}`"))
        .help(format!("unset it, or use one of {}", variables.join(", ")))
}

fn source(name: &str, key: &Key, value: &OsStr) -> Result<Source, Failure> {
    let refuse = |expected: &str| {
        let shown = match key.kind {
            Kind::Secret => "***".into(),
            _ => value.to_string_lossy(),
        };
        let shown = shown.escape_debug();
        Failure::usage(format!("environment variable {name} is `{shown}`, not {expected}"))
    };
    let text = value.to_str().ok_or_else(|| refuse("UTF-8 text"))?;
    let value = match key.kind {
        Kind::Text | Kind::Secret => json!(text),
        Kind::Number => {
            let invalid = |fault: Fault| {
                Failure::usage(format!("environment variable {name}: {}", fault.message))
            };
            json!(Unit::of_key(key.name).parse::<u64>(text).map_err(invalid)?)
        }
        Kind::Bool => json!(choice::boolean(text).ok_or_else(|| refuse("`true` or `false`"))?),
        Kind::Mappings => {
            let invalid = |why| Failure::usage(format!("environment variable {name}: {why}"));
            json!(yaml::read::<Vec<MappingLayer>>(text).map_err(invalid)?)
        }
        Kind::List => {
            json!(text.split(',').map(str::trim).filter(|s| !s.is_empty()).collect::<Vec<_>>())
        }
    };
    let document = key.name.rsplit('.').fold(value, |value, part| json!({ part: value }));
    let layer: Layer = serde_json::from_value::<Layer>(document)
        .map_err(|_| refuse("in the range of this key"))?;
    Ok(Source::new(format!("environment variable {name}"), layer))
}
