//! Step `fmt`: checks the formatting of the main workspace and of the separate ones.

use crate::workspace::Workspace;
use anyhow::{Context, Result};
use cargo_metadata::MetadataCommand;
use xshell::cmd;

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let advice = "some files are not formatted; run `cargo xtask fix`";
    cmd!(shell, "cargo fmt --all --check").run().context(advice)?;
    for other in workspace.other_workspaces() {
        let manifest = other.join("Cargo.toml");
        // `--all` would follow the path dependencies, and check the main workspace again.
        let members = MetadataCommand::new().manifest_path(&manifest).no_deps().exec()?.packages;
        let packages = members.iter().map(|member| format!("--package={}", member.name));
        cmd!(shell, "cargo fmt --check --manifest-path {manifest} {packages...}")
            .run()
            .context(advice)?;
    }
    Ok(())
}
