//! Step `upgrade` of `soak`: upgrades a cluster of the previous release one broker at a time, while
//! workers with that release's libraries go on. Also tests today's libraries on its broker.

use super::{build, interop, test_command, tools, typescript};
use crate::node::Node;
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::path::PathBuf;
use xshell::cmd;

/// The commit of release 0.4.0.
const PREVIOUS_RELEASE: &str = "aa9f8e8f";
/// The tests in `crates/danube/tests/system` that need the previous release.
pub const TESTS: &str = "cluster::upgrade::";

/// Returns the directory that has the previous release's source and its builds.
fn release_dir(workspace: &Workspace) -> PathBuf {
    workspace.target.join("previous-release").join(PREVIOUS_RELEASE)
}

/// Builds the previous release's broker and TypeScript package from the git history.
pub fn setup(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let release = shell.create_dir(release_dir(workspace))?;
    let archive = release.with_extension("tar");
    cmd!(shell, "git archive --output {archive} {PREVIOUS_RELEASE}")
        .run()
        .context("failed to read the release; in a shallow clone, run git fetch --unshallow")?;
    cmd!(shell, "tar -xf {archive} -C {release}").run()?;

    shell.change_dir(&release);
    // With this build directory and the features of the tests, the dependencies whose versions are
    // unchanged are compiled already.
    shell.set_var("CARGO_BUILD_BUILD_DIR", &workspace.target);
    if shell.var_os("RUSTFLAGS").is_none() {
        // Below the checkout, Cargo would join the flags of both `.cargo/config.toml` files.
        shell.set_var("RUSTFLAGS", "--cap-lints=warn");
    }
    cmd!(shell, "cargo build --locked --workspace --bin danube --test limit --target-dir target")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .run()?;

    let node = tools::node(workspace)?;
    node.add_to_path(&shell)?;
    shell.change_dir("typescript");
    let Node { program, npm } = &node;
    cmd!(shell, "{program} {npm} install --no-save --ignore-scripts --no-audit --no-fund").run()?;
    cmd!(shell, "{program} {npm} run build").run()?;
    typescript::build_package(workspace)?;
    interop::tasks_python(workspace).map(drop)
}

/// Tests the Python and TypeScript libraries on a broker of the previous release.
fn test_libraries(workspace: &Workspace) -> Result<()> {
    let broker = release_dir(workspace).join("target/debug/danube");
    let shell = workspace.shell()?;
    shell.change_dir("python");
    shell.set_var("DANUBE_BIN", &broker);
    let arguments = ["discover", "-s", "tests", "-p", "previous_broker.py"];
    test_command::python(&shell, &interop::tasks_python(workspace)?, &arguments)?;

    let node = tools::node(workspace)?;
    let shell = typescript::test_shell(workspace, &node)?;
    shell.set_var("DANUBE_BIN", &broker);
    test_command::typescript(&shell, &node, &["previous-broker.js"])
}

pub fn run(workspace: &Workspace) -> Result<()> {
    test_libraries(workspace)?;
    let shell = workspace.shell()?;
    shell.set_var("PREVIOUS_RELEASE", release_dir(workspace));
    shell.set_var("NODE", tools::node(workspace)?.program);
    shell.set_var("WORKERS_PYTHON", interop::tasks_python(workspace)?);
    build::matching_tests(&shell, TESTS)
}
