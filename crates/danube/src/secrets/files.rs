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
pub enum For {
    Owner = 0o600,
    Everybody = 0o644,
}

/// Reads a file named by the operator; failure is a usage error.
pub fn read(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| {
        Failure::usage(format!("cannot read {}: {error}", path.display()))
            .help("give a file that the user who runs the broker can read")
    })
}

/// Reads a file, returning `None` if it does not exist.
pub fn find(path: &Path) -> Result<Option<Vec<u8>>, Failure> {
    match std::fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::refused(format!("cannot read {}: {error}", path.display()))),
    }
}

/// Replaces a file atomically through a temporary file. On error the old content remains.
pub fn write(path: &Path, content: &str, readers: For) -> Result<(), Failure> {
    replace(path, content.as_bytes(), readers)
        .map_err(|error| Failure::refused(format!("cannot write {}: {error}", path.display())))
}

fn replace(path: &Path, content: &[u8], readers: For) -> io::Result<()> {
    let beside = path.with_added_extension("new");
    // A temporary file left by a crash may have wider permissions.
    match std::fs::remove_file(&beside) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file =
        OpenOptions::new().write(true).create_new(true).mode(readers as u32).open(&beside)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&beside, path)?;
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_secret_is_its_owners_alone_whatever_was_there_before() {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = home.path().join("jwt.secret");
        for leftover in [&path, &path.with_added_extension("new")] {
            std::fs::write(leftover, "old").expect("it can be written");
        }
        write(&path, "secret", For::Owner).expect("it can be written");
        let mode = std::fs::metadata(&path).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(find(&path).expect("readable").as_deref(), Some(&b"secret"[..]));
        assert_eq!(std::fs::read_dir(home.path()).expect("a directory").count(), 1);
    }
}
