//! Step `newcomer`: runs the README's tour.
//!
//! Environment variables move the broker to free ports, in case a developer's own broker has the
//! default ones.

use super::build;
use crate::ports::PagePorts;
use crate::terminal::PageRunner;
use crate::tour::{self, Block};
use crate::workspace::Workspace;
use anyhow::{Result, bail};
use std::path::Path;

const README: &str = "README.md";
/// The words with which the tour runs `danube`.
const CARGO_RUN: &str = "cargo run --release -- ";

/// Runs the tour in an empty directory, with the debug binary in place of `cargo run`.
pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let folder = workspace.target.join("tour");
    shell.remove_path(&folder)?;
    shell.create_dir(&folder)?;
    std::os::unix::fs::symlink(build::debug_binary(workspace), folder.join("danube"))?;
    run_tour(workspace, &shell.read_file(README)?.replace(CARGO_RUN, "./danube "), &folder)?;
    Ok(shell.remove_path(&folder)?)
}

/// Runs the tour exactly as written, in the root of `checkout`.
pub fn run_as_written(checkout: &Workspace) -> Result<()> {
    run_tour(checkout, &checkout.shell()?.read_file(README)?, &checkout.root)
}

fn run_tour(workspace: &Workspace, readme: &str, folder: &Path) -> Result<()> {
    let blocks = tour::parse_readme(readme)?;
    if blocks.is_empty() {
        bail!("{README} has no code blocks marked `tour`");
    }
    let ports = PagePorts::reserve()?;
    let blocks: Vec<Block> = blocks.into_iter().map(|block| ports.replace_in(block)).collect();
    PageRunner::new(README, folder, &workspace.target, ports.environment()).run(&blocks)
}
