//! Builds, lints and unit-tests `danube-lakehouse`, which is a Cargo workspace of its own.

use super::{clippy, test_command};
use crate::workspace::Workspace;
use anyhow::Result;
use std::path::PathBuf;
use xshell::{Shell, cmd};

pub const PROGRAM: &str = "danube-lakehouse";

/// Returns the path of the program that the step `lakehouse-binary` builds.
pub fn debug_binary(workspace: &Workspace) -> PathBuf {
    workspace.target.join("lakehouse/debug").join(PROGRAM)
}

fn shell(workspace: &Workspace) -> Result<Shell> {
    let shell = workspace.shell()?;
    clippy::lint_while_compiling(workspace, &shell);
    shell.change_dir("lakehouse");
    shell.set_var("CARGO_TARGET_DIR", workspace.target.join("lakehouse"));
    // Most dependencies are those of the main workspace; see xtask/workspace-hack.
    shell.set_var("CARGO_BUILD_BUILD_DIR", &workspace.target);
    Ok(shell)
}

pub fn build(workspace: &Workspace) -> Result<()> {
    clippy::lint(&shell(workspace)?)
}

pub fn unit_tests(workspace: &Workspace) -> Result<()> {
    let shell = shell(workspace)?;
    test_command::rust(|| cmd!(shell, "cargo test --locked --tests"))
}
