//! Step `compare` of `verify`: keeps the comparisons compiling. It installs and measures no other
//! system.

use super::LOAD_MANIFEST;
use crate::step::{clippy, interop, test_command};
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::cmd;

pub fn setup(workspace: &Workspace) -> Result<()> {
    interop::tasks_python(workspace).map(drop)
}

/// Lints the load generator. That needs no machine code, so it is cheaper than a build.
pub fn lint(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    // In a separate target directory, Clippy does not wait for Cargo's lock on the main one.
    shell.set_var("CARGO_TARGET_DIR", workspace.target.join("compare/lints"));
    clippy::check(&shell, &["--manifest-path", LOAD_MANIFEST])
}

/// Type-checks the Python code and tests the report.
pub fn run(workspace: &Workspace) -> Result<()> {
    let python = interop::tasks_python(workspace)?;
    let shell = workspace.shell()?;
    shell.change_dir("compare");
    let cache = workspace.target.join("compare/mypy");
    cmd!(shell, "{python} -m mypy --cache-dir {cache}").run()?;
    shell.set_var("PYTHONPATH", workspace.root.join("interop/common"));
    test_command::python(&shell, &python, &["discover"])
}
