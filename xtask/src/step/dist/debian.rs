//! Builds the Debian package with `cargo-deb`. `crates/danube/Cargo.toml` lists its contents.

use super::Compression;
use super::programs::StrippedPrograms;
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

const CARGO_DEB_VERSION: &str = "3.8.0";

pub fn has_dpkg(shell: &Shell) -> bool {
    cmd!(shell, "dpkg --version").quiet().ignore_stdout().run().is_ok()
}

/// Installs `cargo-deb` under the target directory, on systems that have dpkg.
pub fn install_cargo_deb(workspace: &Workspace) -> Result<()> {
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
    // The system's compressors do the heavy work, so the tool's build time matters more than its
    // speed.
    .env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0")
    .env("CARGO_PROFILE_RELEASE_LTO", "off")
    .run()
    .context("failed to install cargo-deb")
}

/// Writes the package to `output` and returns its path. Call [`install_cargo_deb`] first.
pub fn build(
    workspace: &Workspace,
    stripped: &StrippedPrograms,
    compression: Compression,
    output: &Path,
) -> Result<PathBuf> {
    let shell = workspace.shell()?;
    let compression: &[&str] = match compression {
        Compression::Small => &["--compress-type=xz"],
        Compression::Fast => &["--compress-type=gz", "--fast"],
    };
    let cargo_deb = workspace.target.join("tools/bin/cargo-deb");
    cmd!(shell, "{cargo_deb} --package danube --no-build --no-strip --locked --output {output}")
        .arg("--compress-system")
        .args(compression)
        .env("CARGO_TARGET_DIR", &stripped.target)
        .run()?;
    let files = shell.read_dir(output)?;
    let package = files.into_iter().find(|path| path.extension() == Some("deb".as_ref()));
    package.context("cargo-deb produced no .deb file")
}
