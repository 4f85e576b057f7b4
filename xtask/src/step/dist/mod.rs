//! `cargo xtask dist`: makes the files that a release publishes, in `target/packages`.
//!
//! The steps `python-tasks` and `typescript` of `verify`, and `release` of `soak`, test the same
//! packaging code with the binaries that they build anyway.

pub mod archive;
pub mod checksums;
pub mod debian;
pub mod npm;
pub mod programs;
pub mod wheel;

use crate::checks::versions;
use crate::workspace::Workspace;
use anyhow::{Result, bail};
use programs::{Programs, StrippedPrograms};
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Options {
    /// Fail before building unless this git tag is `v` followed by the version.
    #[arg(long)]
    tag: Option<String>,
    /// Package `danube` and `danube-lakehouse` from this directory, instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Leave out the Python and TypeScript clients, which are the same on every platform.
    #[arg(long)]
    no_clients: bool,
}

/// Whether the archive and the Debian package are compressed for size or for speed.
#[derive(Debug, Clone, Copy)]
pub enum Compression {
    /// For files that are published.
    Small,
    /// For files that are only tested.
    Fast,
}

pub fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let version = versions::agreed(workspace)?;
    if let Some(tag) = &options.tag {
        check_tag(tag, &version)?;
    }
    let shell = workspace.shell()?;
    let is_linux = cfg!(target_os = "linux");
    if is_linux && !debian::has_dpkg(&shell) {
        bail!("the Debian package cannot be built without dpkg; run this on Debian 12");
    }
    let programs = match &options.binaries {
        Some(dir) => Programs::in_dir(&std::path::absolute(dir)?),
        None => Programs::build(workspace)?,
    };
    programs.check(&shell, &version)?;

    let output = workspace.target.join("packages");
    shell.remove_path(&output)?;
    shell.create_dir(&output)?;
    let stripped = StrippedPrograms::new(workspace, &programs)?;
    archive::build(workspace, &stripped, &version, Compression::Small, &output)?;
    if is_linux {
        debian::install_cargo_deb(workspace)?;
        debian::build(workspace, &stripped, Compression::Small, &output)?;
    }
    if options.no_clients {
        wheel::build_broker_only(workspace, &stripped.programs.broker, &output)?;
    } else {
        wheel::build(workspace, &stripped.programs.broker, &output)?;
        npm::build(workspace, &output)?;
    }
    checksums::write(&output)?;
    for file in shell.read_dir(&output)? {
        println!("{}", file.display());
    }
    Ok(())
}

fn check_tag(tag: &str, version: &str) -> Result<()> {
    if tag.strip_prefix('v') != Some(version) {
        bail!("the tag `{tag}` does not match the version in Cargo.toml; expected `v{version}`");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_tag_of_the_version_is_accepted() {
        assert!(check_tag("v1.2.3", "1.2.3").is_ok());
        for tag in ["1.2.3", "v1.2.4", "v1.2.30", "v1.2.3-rc.1", "v1.2", ""] {
            assert!(check_tag(tag, "1.2.3").is_err(), "{tag}");
        }
    }
}
