//! `cargo xtask wheel`: builds the Python client's wheel and a wheel that carries the `danube`
//! binary. The step `python-tasks` tests both, with the debug binary.

use super::interop;
use crate::workspace::{Workspace, cargo_run_variables};
use anyhow::Result;
use std::path::PathBuf;
use xshell::cmd;

#[derive(clap::Args)]
pub struct Options {
    /// Package this binary, instead of building one with the `dist` profile.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let shell = workspace.shell()?;
    let python = interop::tasks_python(workspace)?;
    let binary = match &options.binary {
        Some(binary) => std::path::absolute(binary)?,
        None => {
            let mut build = cmd!(shell, "cargo build --locked --profile dist");
            for name in cargo_run_variables() {
                build = build.env_remove(name);
            }
            build.run()?;
            workspace.target.join("dist/danube")
        }
    };
    let wheels = workspace.target.join("wheels");
    shell.remove_path(&wheels)?;
    Ok(cmd!(shell, "{python} python/tools/wheels.py {binary} {wheels}").run()?)
}
