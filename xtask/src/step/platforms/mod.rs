//! Steps `macos` and `arm` of `soak`: what an x86-64 Linux machine can check of other platforms.

mod toolchain;

use super::{docs, interop};
use crate::tour;
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use toolchain::ArmLinux;
use xshell::cmd;

const README: &str = "README.md";
/// The size of each randomised test under emulation, which is too slow for the defaults.
const EMULATED_TEST_SIZES: [(&str, &str); 3] =
    [("DANUBE_TEST_HISTORIES", "10"), ("DANUBE_TEST_INTERLEAVINGS", "50"), ("PROPTEST_CASES", "8")];

/// Runs clippy for macOS on all targets of the main workspace and of the exporter.
pub fn macos(workspace: &Workspace) -> Result<()> {
    let shell = toolchain::macos(workspace)?;
    for manifest in ["Cargo.toml", "lakehouse/Cargo.toml"] {
        cmd!(shell, "cargo clippy --locked --workspace --all-targets --keep-going")
            .args(["--manifest-path", manifest, "--", "--deny=warnings"])
            .run()?;
    }
    Ok(())
}

/// Builds for ARM Linux, and runs the README's example and the store's tests under emulation.
pub fn arm(workspace: &Workspace) -> Result<()> {
    let arm = toolchain::arm_linux(workspace)?;
    let shell = &arm.shell;
    cmd!(shell, "cargo build --locked --package danube --bin danube").run()?;
    run_readme_example(workspace, &arm)?;
    cmd!(shell, "cargo test --locked --package danube-store --tests --no-fail-fast")
        .envs(EMULATED_TEST_SIZES)
        .run()?;
    Ok(())
}

/// Runs the example with an emulated broker. The Python client runs natively.
fn run_readme_example(workspace: &Workspace, arm: &ArmLinux) -> Result<()> {
    let shell = workspace.shell()?;
    let folder = workspace.target.join("platforms/example");
    shell.remove_path(&folder)?;
    let programs = shell.create_dir(folder.join("bin"))?;
    let broker = arm.debug_dir.join("danube");
    toolchain::write_alias(&shell, &programs.join("danube"), &[&arm.emulator, &broker])?;
    let python = interop::tasks_python(workspace)?;
    let python = python.parent().context("the Python interpreter has no parent directory")?;
    let blocks = tour::parse_readme_example(&shell.read_file(README)?)?;
    docs::run_page(workspace, README, &folder, &[&programs, python], blocks)?;
    Ok(shell.remove_path(&folder)?)
}
