//! Runs a release's own tests of the Python and TypeScript packages against the current broker.
//!
//! The tests come from the git history, so a change cannot break a program and adapt its test too.

use super::{build, interop, tools};
use crate::node::Node;
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

const RELEASE: &str = "829d86ec";

/// The release's Python tests that use only the public API, as `unittest` names them.
const PYTHON_TESTS: &[&str] = &[
    "test_cluster.Failover",
    "test_contract.Examples",
    "test_messages",
    "test_official",
    "test_partitions",
    "test_processes",
    "test_results.Failures",
    "test_results.Results.test_a_cancelled_task_and_an_expired_result_are_errors",
    "test_results.Results.test_a_run_after_a_seek_replaces_the_earlier_failure",
    "test_results.Results.test_a_typed_result_outlasts_its_worker_and_a_crash",
    "test_results.Results.test_results_that_are_too_large_or_cannot_be_encoded",
    "test_tasks",
    "test_values.Handlers",
];

/// The release's TypeScript test files, except the comparison of the two packages' names.
const TYPESCRIPT_TESTS: &[&str] = &[
    "cluster.test.js",
    "connections.test.js",
    "consumers.test.js",
    "messages.test.js",
    "outages.test.js",
    "programs.test.js",
    "python.test.js",
    "retries.test.js",
    "schemas.test.js",
    "tasks.test.js",
    "values.test.js",
];

/// The version of the packages that the tests import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packages {
    Current,
    Released,
}

/// Returns the directory that has the release's tests beside the packages' sources.
fn test_directory(workspace: &Workspace, packages: Packages) -> PathBuf {
    let name = match packages {
        Packages::Current => "released-tests",
        Packages::Released => "released-packages",
    };
    workspace.target.join(name)
}

fn python(workspace: &Workspace, packages: Packages) -> Result<PathBuf> {
    match packages {
        Packages::Current => interop::tasks_python(workspace),
        Packages::Released => {
            let requirements = test_directory(workspace, packages).join("python");
            tools::virtualenv(workspace, "released-python", &requirements.to_string_lossy())
        }
    }
}

/// Unpacks the release's tests beside the selected packages, and builds the TypeScript package.
pub fn setup(workspace: &Workspace, packages: Packages) -> Result<()> {
    let shell = workspace.shell()?;
    let test_dir = test_directory(workspace, packages);
    shell.remove_path(&test_dir)?;
    shell.create_dir(&test_dir)?;
    let archive = test_dir.join("release.tar");
    // The tests run the examples in the guide, and generate a client from the `.proto` files.
    cmd!(shell, "git archive --output {archive} {RELEASE}")
        .args(["python", "typescript", "docs/clients", "crates/wire/proto"])
        .run()
        .context("failed to read the release; in a shallow clone, run git fetch --unshallow")?;
    cmd!(shell, "tar -xf {archive} -C {test_dir}").run()?;
    use_own_peer_address(&shell, &test_dir)?;
    if packages == Packages::Current {
        use_current_packages(&shell, &test_dir)?;
    }
    python(workspace, packages)?;

    let node = tools::node(workspace)?;
    node.add_to_path(&shell)?;
    shell.change_dir(test_dir.join("typescript"));
    // The installed tools are outside `test_dir`, so that the next run reuses them.
    let tools = test_dir.with_extension("npm");
    node.install(&shell, &tools)?;
    cmd!(shell, "ln -s {tools}/node_modules node_modules").run()?;
    let Node { program, npm } = &node;
    Ok(cmd!(shell, "{program} {npm} run build").run()?)
}

/// Moves the peer ports of the release's TypeScript clusters to a loopback address of their own.
///
/// The test chooses them before the brokers start, so on 127.0.0.1 another listener could take one.
/// Only Linux treats all of 127.0.0.0/8 as loopback.
fn use_own_peer_address(shell: &Shell, test_dir: &Path) -> Result<()> {
    if cfg!(target_os = "linux") {
        let [.., high, low] = std::process::id().to_be_bytes();
        let host = format!("127.254.{high}.{low}");
        let file = test_dir.join("typescript/test/cluster.test.js");
        shell.write_file(&file, shell.read_file(&file)?.replace("127.0.0.1", &host))?;
    }
    Ok(())
}

/// Replaces the packages in `test_dir` with those of the checkout, and keeps tests and examples.
fn use_current_packages(shell: &Shell, test_dir: &Path) -> Result<()> {
    shell.remove_path(test_dir.join("python/src"))?;
    shell.remove_path(test_dir.join("typescript/src"))?;
    let files = cmd!(shell, "git ls-files -z --cached --others --exclude-standard")
        .args(["python/src", "typescript", ":!typescript/test", ":!typescript/README.md"])
        .read()?;
    for file in files.split_terminator('\0').filter(|file| shell.path_exists(file)) {
        shell.write_file(test_dir.join(file), shell.read_binary_file(file)?)?;
    }
    // The selected tests share files with tests of private modules, which may be gone by now.
    for file in shell.read_dir(test_dir.join("python/tests"))? {
        let text = shell.read_file(&file)?;
        let lines = text.split_inclusive('\n');
        let public: String =
            lines.filter(|line| !line.starts_with("from danube_tasks._")).collect();
        shell.write_file(&file, public)?;
    }
    Ok(())
}

pub fn run(workspace: &Workspace, packages: Packages) -> Result<()> {
    let shell = workspace.shell()?;
    let test_dir = test_directory(workspace, packages);
    let python = python(workspace, packages)?;
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    shell.set_var("PYTHON", &python);
    shell.set_var("PYTHONPATH", test_dir.join("python/src"));
    shell.change_dir(test_dir.join("python/tests"));
    cmd!(shell, "{python} -m unittest -v {PYTHON_TESTS...}").run()?;

    let node = tools::node(workspace)?;
    node.add_to_path(&shell)?;
    shell.change_dir(test_dir.join("typescript"));
    let Node { program, npm } = &node;
    Ok(cmd!(shell, "{program} {npm} test -- {TYPESCRIPT_TESTS...}").run()?)
}
