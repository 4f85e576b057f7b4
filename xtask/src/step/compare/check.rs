//! Step `compare` of `verify`: keeps the comparisons compiling. It installs and measures no other
//! system.

use crate::step::{clippy, interop, test_command};
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::cmd;

pub fn setup(workspace: &Workspace) -> Result<()> {
    interop::tasks_python(workspace).map(drop)
}

/// Lints the load generator. A build is cheaper than a check here, because the main workspace has
/// built most of its dependencies; see xtask/workspace-hack.
pub fn lint(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    clippy::lint_while_compiling(workspace, &shell);
    shell.change_dir("compare/load");
    shell.set_var("CARGO_TARGET_DIR", workspace.target.join("compare/lints"));
    shell.set_var("CARGO_BUILD_BUILD_DIR", &workspace.target);
    clippy::lint(&shell)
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
