//! Writes the checksums of a release's files, in the format that `sha256sum --check` reads.

use anyhow::Result;
use std::path::Path;
use xshell::{Shell, cmd};

pub const FILE: &str = "SHA256SUMS";

/// Writes [`FILE`] in `dir`, with a line for every file that is there.
pub fn write(dir: &Path) -> Result<()> {
    let shell = Shell::new()?;
    shell.change_dir(dir);
    let files = shell.read_dir(dir)?;
    let names = files.iter().filter_map(|file| file.file_name());
    let hasher = if cfg!(target_os = "macos") {
        cmd!(shell, "shasum -a 256")
    } else {
        cmd!(shell, "sha256sum")
    };
    let sums = hasher.arg("--").args(names).read()?;
    Ok(shell.write_file(FILE, format!("{sums}\n"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_is_listed_without_its_directory() -> Result<()> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("b.deb"), "abc")?;
        std::fs::write(dir.path().join("a.whl"), "")?;
        write(dir.path())?;
        assert_eq!(
            std::fs::read_to_string(dir.path().join(FILE))?,
            "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855  a.whl\n\
             ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad  b.deb\n"
        );
        Ok(())
    }
}
