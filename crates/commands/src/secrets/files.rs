//! Reads and writes secret and certificate files.
//!
//! Invariant: writes are atomic, and a secret is never readable by anyone but its owner.

use crate::failure::Failure;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Unix permissions of a written file.
#[derive(Debug, Clone, Copy)]
pub enum FileReaders {
    Owner = 0o600,
    All = 0o644,
}

/// Reads a file named by the operator; failure is a usage error.
pub fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| {
        Failure::usage(format!("cannot read {}: {error}", path.display()))
            .help("give a file that the user who runs the broker can read")
    })
}

/// Reads a file, returning `None` if it does not exist.
pub fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match std::fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::refused(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Replaces a file atomically through a temporary file. On error the old content remains.
pub fn write(path: &Path, content: &str, readers: FileReaders) -> Result<(), Failure> {
    replace(path, content.as_bytes(), readers)
        .map_err(|error| Failure::refused(format!("cannot write {}: {error}", path.display())))
}

fn replace(path: &Path, content: &[u8], readers: FileReaders) -> io::Result<()> {
    let temp_path = path.with_added_extension("new");
    // A temporary file left by a crash may have wider permissions.
    match std::fs::remove_file(&temp_path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(readers as u32).open(&temp_path)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&temp_path, path)?;
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn secret_is_owner_only_despite_leftover_files() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let path = dir.path().join("jwt.secret");
        for leftover in [&path, &path.with_added_extension("new")] {
            std::fs::write(leftover, "old").expect("it can be written");
        }
        write(&path, "secret", FileReaders::Owner).expect("it can be written");
        let mode = std::fs::metadata(&path).expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(read_if_exists(&path).expect("readable").as_deref(), Some(&b"secret"[..]));
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }
}
