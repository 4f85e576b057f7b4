//! What `file-source` and `file-sink` share: their message, their configuration and durable writes.
//!
//! The framework delivers at least once. Each message carries its position in the source's file, and
//! the sink stores one file per position, so each line is stored exactly once.

pub mod process;

use danube_connect_core::{ConfigEnvOverrides, ConfigValidate, ConnectorConfig};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The payload of a message.
#[derive(Serialize, Deserialize)]
pub struct Line {
    /// The offset of the line's first byte in the input file.
    pub position: u64,
    /// The line without its line feed.
    pub text: String,
}

/// The configuration file of a source and its sink.
#[derive(Clone, Deserialize)]
pub struct Config {
    #[serde(flatten)]
    pub framework: ConnectorConfig,
    pub topic: String,
    /// 0 for a topic without partitions.
    #[serde(default)]
    pub partitions: usize,
    /// The file that the source reads. It may only be appended to.
    pub input: PathBuf,
    /// The file in which the source keeps its position.
    pub checkpoint: PathBuf,
    /// The directory that the sink writes. It must exist, so that a missing mount is noticed.
    pub output: PathBuf,
}

impl ConfigEnvOverrides for Config {}
impl ConfigValidate for Config {}

/// Writes a file atomically and durably.
pub fn write_file(path: &Path, content: &str) -> io::Result<()> {
    let write = || {
        let temporary = path.with_file_name(format!(".{}.tmp", std::process::id()));
        let mut file = File::create(&temporary)?;
        file.write_all(content.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(path.with_file_name("."))?.sync_all()
    };
    write().map_err(|error| file_error(path, error))
}

/// Reads a file, or returns `None` if it does not exist.
pub fn read_file(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error(path, error)),
    }
}

/// Returns an error that names the file.
pub fn file_error(path: &Path, cause: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {cause}", path.display()))
}
