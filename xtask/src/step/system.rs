//! The process tests that are slow, or need more than Rust and a C compiler.

use super::{test_command, upgrade, workers};
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::cmd;

const THREADS_VARIABLE: &str = "RUST_TEST_THREADS";

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workers::clients_shell(workspace)?;
    if shell.var_os(THREADS_VARIABLE).is_none() {
        // These tests often wait for a timeout, and with one thread for each core they end last.
        let cores = std::thread::available_parallelism()?.get();
        shell.set_var(THREADS_VARIABLE, (cores + 1).to_string());
    }
    let cargo_test = || cmd!(shell, "cargo test --locked --workspace --test system");
    test_command::rust_without(cargo_test, &[upgrade::TESTS])
}
