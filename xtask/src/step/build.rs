//! Builds the workspace in the debug profile and runs the Rust tests that `cargo test` leaves out.
//!
//! Every build includes dev-dependencies. Without them, Cargo would unify features differently and
//! compile most dependencies a second time.

use super::test_command;
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use cargo_metadata::Message;
use std::path::PathBuf;
use xshell::{Shell, cmd};

/// Selects the test targets with `test = false` in their manifests, which `cargo test` leaves out.
pub const VERIFY_TARGETS: [&str; 4] = ["--test", "system", "--bin", "xtask"];

/// Returns the path of the `danube` binary that the `binary` step builds.
pub fn debug_binary(workspace: &Workspace) -> PathBuf {
    workspace.target.join("debug/danube")
}

/// Builds the `danube` binary that the Rust tests run, but not those tests.
pub fn broker(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    // A test target, here the smallest, makes Cargo apply the features of dev-dependencies, such as
    // `fault-points`. Without one, the tests would compile most crates again.
    cmd!(shell, "cargo build --locked --workspace --bin danube --test limit").run()?;
    let binary = debug_binary(workspace);
    if !binary.is_file() {
        bail!("the build succeeded, but `{}` does not exist", binary.display());
    }
    Ok(())
}

/// Builds all Rust tests, and checks that `cargo test` can use that build for any one package.
pub fn tests(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    cmd!(shell, "cargo test --locked --workspace --tests --no-run").run()?;
    cmd!(shell, "cargo test --locked --workspace --no-run").args(VERIFY_TARGETS).run()?;
    for package in shell.read_dir("crates")? {
        let _in_package = shell.push_dir(&package);
        let progress = cmd!(shell, "cargo test --locked --tests --no-run").quiet().read_stderr()?;
        if progress.contains("Compiling") {
            bail!(
                "`cargo test` in {} compiles crates again; add the features that differ to \
                 xtask/workspace-hack/Cargo.toml\n{progress}",
                package.display()
            );
        }
    }
    Ok(())
}

/// Runs this program's own unit tests, which need git, Python and Clippy.
pub fn xtask_tests(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    test_command::rust(|| cmd!(shell, "cargo test --locked --workspace --bin xtask"))
}

/// Runs the tests of every package but `danube`. It starts the test binaries itself, because Cargo
/// cannot skip a package's tests without also changing which packages it builds.
pub fn library_tests(workspace: &Workspace, shell: &Shell) -> Result<()> {
    let messages = cmd!(shell, "cargo test --quiet --locked --workspace --tests --no-run")
        .arg("--message-format=json-render-diagnostics")
        .read()?;
    let mut has_run = false;
    for message in Message::parse_stream(messages.as_bytes()) {
        let Message::CompilerArtifact(built) = message? else { continue };
        let Some(tests) = built.executable.filter(|_| built.profile.test) else { continue };
        let package = built.manifest_path.parent().context("a manifest has no directory")?;
        if package == workspace.root.join("crates/danube") {
            continue;
        }
        let _in_package = shell.push_dir(package);
        cmd!(shell, "{tests} --quiet").env("CARGO_MANIFEST_DIR", package).run()?;
        has_run = true;
    }
    if !has_run {
        bail!("cargo built no library tests");
    }
    Ok(())
}

/// Runs the tests of `it` and `system` whose names contain `filter`. Fails if there are none, so
/// that renaming a test cannot silently disable a step.
pub fn matching_tests(shell: &Shell, filter: &str) -> Result<()> {
    let cargo_test = || cmd!(shell, "cargo test --locked --workspace --test it --test system");
    if !test_command::rust_matching(cargo_test, filter, &[])? {
        bail!("no integration test matches `{filter}`; update the filter in xtask/src/step");
    }
    Ok(())
}
