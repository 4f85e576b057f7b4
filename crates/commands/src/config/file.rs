//! Reads the YAML configuration file. Unknown keys are errors, so that a typo is not silently
//! ignored.

use super::layer::{Layer, Source};
use crate::failure::Failure;
use crate::yaml;
use danube_ops::text_file;
use std::path::Path;

/// Reads and parses the configuration file. An empty file sets nothing.
///
/// # Errors
/// Returns a usage error that names the file and, for invalid content, the key and line.
pub fn read(path: &Path) -> Result<Source, Failure> {
    let name = format!("config file `{}`", path.display());
    let text = text_file::read(path).map_err(|error| {
        Failure::usage(format!("{name} cannot be read: {error}"))
            .help("give the path of a readable YAML file, or start without --config-file")
    })?;
    let layer = yaml::read::<Layer>(&text).and_then(|layer| layer.unwrap_or_default().unnest());
    let layer = layer.map_err(|error| {
        Failure::usage(format!("{name}: {error}"))
            .help("fix or remove the key; the keys of a section are indented under its name")
    })?;
    Ok(Source::new(name, layer))
}
