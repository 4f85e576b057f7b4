//! `cargo xtask fix`: copies the version to all packages, applies clippy's safe suggestions,
//! formats, and updates test snapshots.

use crate::checks::versions;
use crate::step::VERIFY_TARGETS;
use crate::workspace::{Workspace, cargo_run_variables};
use anyhow::Result;
use xshell::cmd;

pub fn run(workspace: &Workspace) -> Result<()> {
    versions::update(workspace)?;
    let shell = workspace.shell()?;
    let cargo = || {
        cargo_run_variables()
            .iter()
            .fold(cmd!(shell, "cargo"), |cargo, name| cargo.env_remove(name))
    };
    // Clippy runs before rustfmt, because its changes may need formatting.
    let fix = ["clippy", "--fix", "--allow-dirty", "--allow-staged", "--workspace"];
    cargo().args(fix).arg("--all-targets").run()?;
    cargo().args(fix).arg("--profile=test").args(VERIFY_TARGETS).run()?;
    cmd!(shell, "cargo fmt --all").run()?;
    for other in workspace.other_workspaces() {
        let manifest = other.join("Cargo.toml");
        cmd!(shell, "cargo fmt --all --manifest-path {manifest}").run()?;
    }
    cargo().args(["test", "--workspace", "--no-fail-fast"]).env("UPDATE_EXPECT", "1").run()?;
    eprintln!("automatic fixes applied; review `git diff` before you commit");
    Ok(())
}
