//! Builds the workspace in the debug profile and runs its Rust tests.
//!
//! Every build includes dev-dependencies. Without them, Cargo would unify features differently and
//! compile most dependencies a second time.

use super::{clippy, test_command};
use crate::workspace::Workspace;
use anyhow::{Context, Result, bail};
use cargo_metadata::Message;
use std::path::PathBuf;
use xshell::{Shell, cmd};

/// Returns the path of the `danube` binary that the `binary` step builds.
pub fn debug_binary(workspace: &Workspace) -> PathBuf {
    workspace.target.join("debug/danube")
}

/// Returns a shell whose Cargo commands share the debug build with the `clippy` step.
pub fn shell(workspace: &Workspace) -> Result<Shell> {
    let shell = workspace.shell()?;
    clippy::lint_while_compiling(workspace, &shell);
    Ok(shell)
}

/// Builds the `danube` binary that the Rust tests run, but not those tests.
pub fn broker(workspace: &Workspace) -> Result<()> {
    let shell = shell(workspace)?;
    // An example makes Cargo apply the features of dev-dependencies, such as `fault-points`.
    // Without one, the tests would compile most crates again.
    cmd!(shell, "cargo build --locked --workspace --bin danube --example record_surface").run()?;
    let binary = debug_binary(workspace);
    if !binary.is_file() {
        bail!("the build succeeded, but `{}` does not exist", binary.display());
    }
    Ok(())
}

/// Builds all Rust tests, and checks that `cargo test` can use that build for any one package.
pub fn tests(workspace: &Workspace) -> Result<()> {
    let shell = shell(workspace)?;
    cmd!(shell, "cargo test --locked --workspace --tests --no-run").run()?;
    let plain = workspace.shell()?;
    for package in plain.read_dir("crates")? {
        let _in_package = plain.push_dir(&package);
        let progress = cmd!(plain, "cargo test --locked --tests --no-run").quiet().read_stderr()?;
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

/// Runs the doc tests. They count as a build, because compiling them is most of the work.
pub fn doc_tests(workspace: &Workspace) -> Result<()> {
    let shell = shell(workspace)?;
    test_command::rust(|| cmd!(shell, "cargo test --locked --workspace --doc"))
}

/// Builds the previous Danube release for the rolling upgrade test, unless it is cached.
pub fn previous_release(workspace: &Workspace) -> Result<()> {
    matching_tests(&shell(workspace)?, "previous_release_builds")
}

/// Runs the tests in each crate's `src/`.
pub fn unit_tests(workspace: &Workspace) -> Result<()> {
    let shell = shell(workspace)?;
    test_command::rust(|| {
        cmd!(shell, "cargo test --locked --workspace --lib --bins --no-fail-fast")
    })
}

/// Runs the tests in each crate's `tests/`.
pub fn integration_tests(workspace: &Workspace) -> Result<()> {
    let shell = shell(workspace)?;
    test_command::rust(|| cmd!(shell, "cargo test --locked --workspace --test * --no-fail-fast"))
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

/// Runs the tests under `tests/it` whose names contain `filter`. Fails if there are none, so that
/// renaming a test cannot silently disable a step.
pub fn matching_tests(shell: &Shell, filter: &str) -> Result<()> {
    let cargo_test = || cmd!(shell, "cargo test --locked --workspace --test it");
    if !test_command::rust_matching(cargo_test, filter)? {
        bail!("no integration test matches `{filter}`; update the filter in xtask/src/step");
    }
    Ok(())
}
