//! Step `fmt`: checks the formatting of the main workspace and of the separate ones.

use crate::workspace::Workspace;
use anyhow::{Context, Result};
use xshell::cmd;

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let advice = "some files are not formatted; run `cargo xtask fix`";
    cmd!(shell, "cargo fmt --all --check").run().context(advice)?;
    for other in workspace.other_workspaces() {
        let manifest = other.join("Cargo.toml");
        cmd!(shell, "cargo fmt --all --check --manifest-path {manifest}").run().context(advice)?;
    }
    Ok(())
}
