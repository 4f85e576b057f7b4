//! Builds, checks and strips the two programs that the packages contain.

use crate::step::lakehouse;
use crate::workspace::{Workspace, cargo_run_variables};
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// The glibc version of Debian 12. A binary that needs a newer one does not start there.
const GLIBC_MAX: Glibc = Glibc { major: 2, minor: 36 };
/// Shared libraries that every Debian installation has.
const BASE_LIBRARIES: [&str; 4] = ["libc.so.6", "libm.so.6", "libgcc_s.so.1", "ld-linux"];
/// Text of a log line that a broker has only with the feature `fault-points`.
const FAULT_POINT_TEXT: &str = "reached fault point";

/// The paths of `danube` and `danube-lakehouse`.
pub struct Programs {
    pub broker: PathBuf,
    pub exporter: PathBuf,
}

impl Programs {
    pub fn in_dir(dir: &Path) -> Programs {
        Programs { broker: dir.join("danube"), exporter: dir.join(lakehouse::PROGRAM) }
    }

    /// Builds both programs as a release publishes them.
    pub fn build(workspace: &Workspace) -> Result<Programs> {
        Ok(Programs { broker: build_broker(workspace)?, exporter: build_exporter(workspace)? })
    }

    pub fn paths(&self) -> [&Path; 2] {
        [&self.broker, &self.exporter]
    }

    /// Checks that both programs can run on a minimal Debian 12 or on macOS, report `version`, and
    /// have no fault points.
    pub fn check(&self, shell: &Shell, version: &str) -> Result<()> {
        for program in self.paths() {
            check_libraries(shell, program)
                .and_then(|()| check_version(shell, program, version))
                .and_then(|()| check_no_fault_points(&shell.read_binary_file(program)?))
                .with_context(|| format!("cannot package `{}`", program.display()))?;
        }
        Ok(())
    }
}

/// Copies of the programs without symbols. Dropping this value deletes them.
pub struct StrippedPrograms {
    /// A temporary directory with the programs in `release/`, where `cargo-deb` looks for them.
    pub target: PathBuf,
    pub programs: Programs,
}

impl StrippedPrograms {
    pub fn new(workspace: &Workspace, originals: &Programs) -> Result<StrippedPrograms> {
        let shell = workspace.shell()?;
        let target = workspace.target.join("packaging");
        shell.remove_path(&target)?;
        let programs = Programs::in_dir(&shell.create_dir(target.join("release"))?);
        for (original, copy) in originals.paths().into_iter().zip(programs.paths()) {
            strip(&shell, original, copy)?;
        }
        Ok(StrippedPrograms { target, programs })
    }
}

impl Drop for StrippedPrograms {
    fn drop(&mut self) {
        // The next run removes whatever is left.
        let _ = std::fs::remove_dir_all(&self.target);
    }
}

/// Writes a copy of the program `original` without its symbols.
pub fn strip(shell: &Shell, original: &Path, copy: &Path) -> Result<()> {
    if cfg!(target_os = "macos") {
        cmd!(shell, "strip -o {copy} {original}").run()?;
        // Apple silicon runs only signed code, and stripping can invalidate the signature.
        cmd!(shell, "codesign --force --sign - {copy}").run()?;
    } else {
        cmd!(shell, "objcopy --strip-all {original} {copy}").run()?;
    }
    Ok(())
}

/// Builds `danube` with the `dist` profile and returns its path.
pub fn build_broker(workspace: &Workspace) -> Result<PathBuf> {
    cargo_build(workspace, &["--profile", "dist"])?;
    Ok(workspace.target.join("dist/danube"))
}

/// Builds the optimised `danube-lakehouse` and returns its path.
pub fn build_exporter(workspace: &Workspace) -> Result<PathBuf> {
    cargo_build(workspace, &["--release", "--manifest-path", "lakehouse/Cargo.toml"])?;
    Ok(workspace.target.join("release").join(lakehouse::PROGRAM))
}

pub fn cargo_build(workspace: &Workspace, arguments: &[&str]) -> Result<()> {
    let shell = workspace.shell()?;
    let mut build = cmd!(shell, "cargo build --locked {arguments...}");
    for name in cargo_run_variables() {
        build = build.env_remove(name);
    }
    Ok(build.run()?)
}

fn check_version(shell: &Shell, binary: &Path, version: &str) -> Result<()> {
    let reported = cmd!(shell, "{binary} --version").read()?;
    if reported.split_whitespace().last() != Some(version) {
        bail!("the binary is {reported}, but the packages have version {version}");
    }
    Ok(())
}

fn check_no_fault_points(binary: &[u8]) -> Result<()> {
    if String::from_utf8_lossy(binary).contains(FAULT_POINT_TEXT) {
        bail!("the binary has fault points; only tests may enable the feature `fault-points`");
    }
    Ok(())
}

/// Checks the binary's shared libraries and the glibc version that it requires.
fn check_libraries(shell: &Shell, binary: &Path) -> Result<()> {
    if cfg!(target_os = "macos") {
        return check_macos_libraries(&cmd!(shell, "otool -L {binary}").read()?);
    }
    let dynamic = cmd!(shell, "readelf --dynamic --wide {binary}").read()?;
    for line in dynamic.lines().filter(|line| line.contains("(NEEDED)")) {
        if !BASE_LIBRARIES.iter().any(|library| line.contains(library)) {
            bail!("the binary needs a library that a minimal Debian does not have:{line}");
        }
    }
    let symbols = cmd!(shell, "readelf --dyn-syms --wide {binary}").read()?;
    let glibc = newest_glibc(&symbols).context("the binary references no glibc version")?;
    if glibc > GLIBC_MAX {
        bail!("the binary needs glibc {glibc}, and Debian 12 has {GLIBC_MAX}");
    }
    eprintln!("{} needs glibc {glibc}", binary.display());
    Ok(())
}

/// Checks that the output of `otool -L` lists only libraries that are part of macOS.
fn check_macos_libraries(listing: &str) -> Result<()> {
    for library in listing.lines().skip(1).map(str::trim) {
        if !library.starts_with("/usr/lib/") && !library.starts_with("/System/Library/") {
            bail!("the binary needs a library that macOS does not have: {library}");
        }
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Glibc {
    major: u32,
    minor: u32,
}

impl std::fmt::Display for Glibc {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// Returns the newest glibc version in the output of `readelf --dyn-syms`.
fn newest_glibc(symbols: &str) -> Option<Glibc> {
    let versions = symbols.split("@GLIBC_").skip(1).filter_map(|rest| {
        let end = rest.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(rest.len());
        let mut numbers = rest[..end].split('.');
        let major = numbers.next()?.parse().ok()?;
        let minor = numbers.next()?.parse().ok()?;
        Some(Glibc { major, minor })
    });
    versions.max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_that_fault_points_log_is_refused() -> Result<()> {
        let shell = Workspace::find()?.shell()?;
        let source = shell.read_binary_file("crates/node/src/fault_points.rs")?;
        assert!(check_no_fault_points(&source).is_err());
        check_no_fault_points(b"\x7fELF\xff danube ready")
    }

    #[test]
    fn a_library_from_homebrew_is_refused() {
        let system = "danube:\n\t/usr/lib/libSystem.B.dylib (compatibility version 1.0.0)\n";
        assert!(check_macos_libraries(system).is_ok());
        assert!(check_macos_libraries(&format!("{system}\t/opt/homebrew/lib/libz.dylib")).is_err());
    }

    #[test]
    fn the_newest_glibc_version_is_found() {
        let symbols = "1: UND read@GLIBC_2.2.5 (2)\n2: UND stat@GLIBC_2.33 (4)\n3: UND x@GCC_3.0\n";
        assert_eq!(newest_glibc(symbols), Some(Glibc { major: 2, minor: 33 }));
        assert_eq!(newest_glibc("nothing"), None);
    }
}
