//! The process tests that are slow, or need more than Rust and a C compiler.

use super::{test_command, upgrade, workers};
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::cmd;

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workers::clients_shell(workspace)?;
    let cargo_test = || cmd!(shell, "cargo test --locked --workspace --test system");
    test_command::rust_without(cargo_test, &[upgrade::TESTS])
}
