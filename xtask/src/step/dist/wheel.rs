//! `cargo xtask wheel`: builds the Python client's wheel and a wheel that carries the `danube`
//! binary. The step `python-tasks` tests both, with the debug binary.

use super::programs;
use crate::step::interop;
use crate::workspace::Workspace;
use anyhow::Result;
use std::path::{Path, PathBuf};
use xshell::cmd;

#[derive(clap::Args)]
pub struct Options {
    /// Package this binary, instead of building one with the `dist` profile.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    // A missing Python is reported before the long build.
    interop::tasks_python(workspace)?;
    let binary = match &options.binary {
        Some(binary) => std::path::absolute(binary)?,
        None => programs::build_broker(workspace)?,
    };
    let shell = workspace.shell()?;
    let scratch = shell.create_temp_dir()?;
    let stripped = scratch.path().join("danube");
    programs::strip(&shell, &binary, &stripped)?;
    let output = workspace.target.join("wheels");
    shell.remove_path(&output)?;
    build(workspace, &stripped, &output)
}

/// Writes both wheels to `output`. The caller has stripped `binary`.
pub fn build(workspace: &Workspace, binary: &Path, output: &Path) -> Result<()> {
    let shell = workspace.shell()?;
    let python = interop::tasks_python(workspace)?;
    Ok(cmd!(shell, "{python} python/tools/wheels.py {binary} {output}").run()?)
}

/// Writes the broker's wheel to `output`, which needs no Python packages.
pub fn build_broker_only(workspace: &Workspace, binary: &Path, output: &Path) -> Result<()> {
    let shell = workspace.shell()?;
    Ok(cmd!(shell, "python3 python/tools/wheels.py --no-client {binary} {output}").run()?)
}
