//! Step `package`: checks that the release binary can run on a minimal Debian 12, and that its
//! Debian package can be installed, run and removed.
//!
//! `deploy/debian/try.sh` installs the package in an in-memory overlay of the root file system, so
//! the machine is not changed. That requires Debian and root.

use super::lakehouse;
use super::newcomer::{CleanClone, Optimisation};
use crate::runner::skip;
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// The glibc version of Debian 12. A binary that needs a newer one does not start there.
const GLIBC_MAX: (u32, u32) = (2, 36);
/// Shared libraries that every Debian installation has.
const BASE_LIBRARIES: [&str; 4] = ["libc.so.6", "libm.so.6", "libgcc_s.so.1", "ld-linux"];
const CARGO_DEB_VERSION: &str = "3.8.0";

/// Returns the size limit of the stripped `--release` binary, in megabytes. Find out what grew
/// before raising it.
fn binary_mb_max(optimisation: Optimisation) -> u64 {
    match optimisation {
        Optimisation::Off => 122,
        Optimisation::On => 90,
    }
}

pub fn run(workspace: &Workspace, optimisation: Optimisation) -> Result<()> {
    let clone = CleanClone::update(workspace)?;
    let shell = workspace.shell()?;
    shell.change_dir(&clone.root);
    shell.set_var("CARGO_TARGET_DIR", &clone.target);
    let binary = clone.target.join("release/danube");
    check_binary(&shell, &binary, binary_mb_max(optimisation))?;
    let exporter = binary.with_file_name(lakehouse::PROGRAM);
    match optimisation {
        // Another unoptimised build of the exporter would only repeat the debug build.
        Optimisation::Off => {
            shell.remove_path(&exporter)?;
            shell.copy_file(lakehouse::debug_binary(workspace), &exporter)?;
        }
        Optimisation::On => {
            cmd!(shell, "cargo build --release --locked --manifest-path lakehouse/Cargo.toml")
                .run()?
        }
    }
    check_binary(&shell, &exporter, binary_mb_max(optimisation))?;
    if !has_dpkg(&shell) {
        return skip("the binary was checked, but building the package requires dpkg");
    }
    let package = build_package(&shell, workspace, optimisation)?;
    let contents = cmd!(shell, "dpkg-deb --contents {package}").read()?;
    for file in [
        "./usr/bin/danube",
        "./usr/bin/danube-lakehouse",
        "./etc/danube/danube.yml",
        "./usr/lib/systemd/system/danube.service",
    ] {
        if !contents.lines().any(|line| line.ends_with(file)) {
            bail!("the package lacks `{file}`; it contains:\n{contents}");
        }
    }
    if cmd!(shell, "id -u").read()? != "0" {
        return skip("the package was built, but installing it requires root");
    }
    cmd!(shell, "unshare --mount --pid --fork sh deploy/debian/try.sh {package}").run()?;
    Ok(())
}

/// Checks the binary's shared libraries, required glibc version and stripped size.
fn check_binary(shell: &Shell, binary: &Path, mb_max: u64) -> Result<()> {
    let dynamic = cmd!(shell, "readelf --dynamic --wide {binary}").read()?;
    for line in dynamic.lines().filter(|line| line.contains("(NEEDED)")) {
        if !BASE_LIBRARIES.iter().any(|library| line.contains(library)) {
            bail!("the binary needs a library that a minimal Debian does not have:{line}");
        }
    }
    let symbols = cmd!(shell, "readelf --dyn-syms --wide {binary}").read()?;
    let glibc = newest_glibc(&symbols).context("the binary references no glibc version")?;
    if glibc > GLIBC_MAX {
        bail!("the binary needs glibc {}.{}, and Debian 12 has 2.36", glibc.0, glibc.1);
    }
    let stripped = binary.with_file_name("danube-stripped");
    cmd!(shell, "objcopy --strip-all {binary} {stripped}").run()?;
    let len = std::fs::metadata(&stripped)?.len();
    std::fs::remove_file(&stripped)?;
    eprintln!(
        "the binary has {:.1} MB without debug information and needs glibc {}.{}",
        len as f64 / 1e6,
        glibc.0,
        glibc.1
    );
    if len > mb_max * 1_000_000 {
        bail!("the stripped binary has {len} bytes, over the limit of {mb_max} MB");
    }
    Ok(())
}

/// Returns the newest glibc version in the output of `readelf --dyn-syms`.
fn newest_glibc(symbols: &str) -> Option<(u32, u32)> {
    let versions = symbols.split("@GLIBC_").skip(1).filter_map(|rest| {
        let end = rest.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(rest.len());
        let mut numbers = rest[..end].split('.').map(|number| number.parse().ok());
        Some((numbers.next()??, numbers.next().flatten()?))
    });
    versions.max()
}

fn has_dpkg(shell: &Shell) -> bool {
    cmd!(shell, "dpkg --version").quiet().ignore_stdout().run().is_ok()
}

/// Installs `cargo-deb` under the target directory, on systems that have dpkg.
pub fn setup(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let tools = workspace.target.join("tools");
    let cargo_deb = tools.join("bin/cargo-deb");
    let version = cmd!(shell, "{cargo_deb} --version").quiet().read().unwrap_or_default();
    if !has_dpkg(&shell) || version.split_whitespace().last() == Some(CARGO_DEB_VERSION) {
        return Ok(());
    }
    cmd!(
        shell,
        "cargo install --quiet --locked cargo-deb --version {CARGO_DEB_VERSION} --root {tools}"
    )
    .env("CARGO_TARGET_DIR", workspace.target.join("tools-build"))
    // The tool runs once per verification, so its build time matters more than its speed.
    .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
    .env("CARGO_PROFILE_RELEASE_LTO", "off")
    .run()
    .context("failed to install cargo-deb")
}

fn build_package(
    shell: &Shell,
    workspace: &Workspace,
    optimisation: Optimisation,
) -> Result<PathBuf> {
    let compression: &[&str] = match optimisation {
        // The default, xz, is slow on the large unoptimised programs.
        Optimisation::Off => &["--compress-type=gz", "--compress-system"],
        Optimisation::On => &[],
    };
    let cargo_deb = workspace.target.join("tools/bin/cargo-deb");
    let package = workspace.target.join("debian/danube.deb");
    cmd!(shell, "{cargo_deb} --package danube --no-build --fast --locked --output {package}")
        .args(compression)
        .run()?;
    Ok(package)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_glibc_version_is_found() {
        let symbols = "1: UND read@GLIBC_2.2.5 (2)\n2: UND stat@GLIBC_2.33 (4)\n3: UND x@GCC_3.0\n";
        assert_eq!(newest_glibc(symbols), Some((2, 33)));
        assert_eq!(newest_glibc("nothing"), None);
    }
}
