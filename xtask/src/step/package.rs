//! Packs the optimised programs as `cargo xtask dist` does. Checks that the archive unpacks, and
//! that the Debian package can be installed, run and removed.
//!
//! `deploy/debian/try.sh` installs the package in an in-memory overlay of the root file system, so
//! the machine is not changed. That requires Debian and root.

use super::dist::programs::{Programs, StrippedPrograms};
use super::dist::{Compression, archive, checksums, debian};
use crate::checks::versions;
use crate::runner::skip;
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use std::path::Path;
use xshell::{Shell, cmd};

pub fn setup(workspace: &Workspace) -> Result<()> {
    debian::install_cargo_deb(workspace)
}

pub fn test(workspace: &Workspace, programs: &Programs) -> Result<()> {
    let shell = workspace.shell()?;
    let version = versions::agreed(workspace)?;
    programs.check(&shell, &version)?;
    let stripped = StrippedPrograms::new(workspace, programs)?;
    let output = shell.create_dir(stripped.target.join("packages"))?;
    let archive = archive::build(workspace, &stripped, &version, Compression::Fast, &output)?;
    checksums::write(&output)?;
    test_archive(&archive, &version)?;
    if !debian::has_dpkg(&shell) {
        return skip("the archive was checked, but building the Debian package requires dpkg");
    }
    let package = debian::build(workspace, &stripped, Compression::Fast, &output)?;
    test_debian_package(&shell, &package, &version)
}

/// Verifies the archive's checksum, unpacks it, and runs both programs.
fn test_archive(archive: &Path, version: &str) -> Result<()> {
    let shell = Shell::new()?;
    shell.change_dir(archive.parent().context("the archive has no parent directory")?);
    cmd!(shell, "sha256sum --check").arg(checksums::FILE).run()?;
    cmd!(shell, "tar --extract --file {archive}").run()?;
    let unpacked = Programs::in_dir(&archive.with_extension("").with_extension(""));
    unpacked.check(&shell, version)
}

fn test_debian_package(shell: &Shell, package: &Path, version: &str) -> Result<()> {
    let stated = cmd!(shell, "dpkg-deb --field {package} Version").read()?;
    if stated != format!("{version}-1") {
        bail!("the package has version {stated}; expected {version}-1");
    }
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
