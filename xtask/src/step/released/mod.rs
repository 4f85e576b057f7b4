//! Runs a release's own tests of the Python and TypeScript packages against the current broker.
//!
//! The tests come from the git history, so a change cannot break a program and adapt its test too.

mod releases;

use super::{build, interop, test_command, tools};
use crate::node::Node;
use crate::workspace::Workspace;
use anyhow::{Context, Result};
pub use releases::LATEST;
use releases::{OLDER, Release};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// The release that cannot record a task's steps.
const WITHOUT_STEPS: &str = "829d86ec";

/// The version of the packages that the tests import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Packages {
    Current,
    Released,
}

pub fn setup_latest_tests(workspace: &Workspace) -> Result<()> {
    setup(workspace, &LATEST, Packages::Current)
}

/// Runs the last release's tests on the current packages.
pub fn latest_tests(workspace: &Workspace) -> Result<()> {
    run(workspace, &LATEST, Packages::Current)
}

/// Runs the tests of all releases but the last on the current packages.
pub fn older_tests(workspace: &Workspace) -> Result<()> {
    for release in OLDER {
        setup(workspace, release, Packages::Current)?;
        run(workspace, release, Packages::Current)?;
    }
    Ok(())
}

/// Runs each release's tests on its own packages.
pub fn packages(workspace: &Workspace) -> Result<()> {
    for release in OLDER.iter().chain([&LATEST]) {
        setup(workspace, release, Packages::Released)?;
        run(workspace, release, Packages::Released)?;
    }
    Ok(())
}

/// Repeats the rolling upgrade tests from each release before the last. They build its binary.
pub fn older_upgrades(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    for release in OLDER {
        shell.set_var("DANUBE_TEST_UPGRADE_FROM", release.commit);
        build::matching_tests(&shell, "upgraded_and_rolled_back")?;
        build::matching_tests(&shell, "cluster::upgrade::reunion::")?;
        if release.commit != WITHOUT_STEPS {
            build::matching_tests(&shell, "cluster::upgrade::durable_tasks::")?;
        }
    }
    Ok(())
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
fn setup(workspace: &Workspace, release: &Release, packages: Packages) -> Result<()> {
    let shell = workspace.shell()?;
    let test_dir = test_directory(workspace, packages);
    shell.remove_path(&test_dir)?;
    shell.create_dir(&test_dir)?;
    let archive = test_dir.join("release.tar");
    // The tests run the examples in the guide, and generate a client from the `.proto` files.
    cmd!(shell, "git archive --output {archive}")
        .arg(release.commit)
        .args(["python", "typescript", "interop", "README.md", "docs", "crates/wire/proto"])
        .run()
        .context("failed to read the release; in a shallow clone, run git fetch --unshallow")?;
    cmd!(shell, "tar -xf {archive} -C {test_dir}").run()?;
    use_own_peer_address(&shell, &test_dir)?;
    if packages == Packages::Current {
        use_current_packages(&shell, &test_dir)?;
    }
    python(workspace, packages)?;
    tools::postgres(workspace)?;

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
/// The cluster test of release 829d86ec chooses the ports before the brokers start, so on 127.0.0.1
/// another listener could take one. Only Linux treats all of 127.0.0.0/8 as loopback.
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
    remove_lines(shell, &test_dir.join("python/tests"), |line| {
        line.starts_with("from danube_tasks._")
    })?;
    remove_lines(shell, &test_dir.join("typescript/test"), |line| {
        line.starts_with("import ") && line.contains("/danube-tasks/dist/")
    })
}

fn remove_lines(shell: &Shell, dir: &Path, is_removed: fn(&str) -> bool) -> Result<()> {
    for file in shell.read_dir(dir)?.iter().filter(|path| path.is_file()) {
        let text = shell.read_file(file)?;
        let kept: String = text.split_inclusive('\n').filter(|line| !is_removed(line)).collect();
        shell.write_file(file, kept)?;
    }
    Ok(())
}

fn run(workspace: &Workspace, release: &Release, packages: Packages) -> Result<()> {
    eprintln!("-- tests of {}", release.commit);
    let shell = workspace.shell()?;
    let test_dir = test_directory(workspace, packages);
    let python = python(workspace, packages)?;
    let node = tools::node(workspace)?;
    let package = test_dir.join("typescript");
    let python_path = ["python/src", "interop/common"].map(|path| test_dir.join(path));
    node.add_to_path(&shell)?;
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    shell.set_var("PYTHON", &python);
    shell.set_var("PYTHONPATH", std::env::join_paths(python_path)?);
    shell.set_var("NODE", &node.program);
    shell.set_var("NODE_PATH", package.join("node_modules"));
    shell.set_var("TYPESCRIPT_PACKAGE", &package);
    shell.set_var("POSTGRES_BIN", tools::postgres(workspace)?);
    for tests in release.python {
        shell.change_dir(test_dir.join(tests.directory));
        shell.set_var("SCENARIOS", tests.scenarios.join(","));
        test_command::python(&shell, &python, tests.arguments)?;
    }
    shell.change_dir(package);
    test_command::typescript(&shell, &node, release.typescript_files, release.typescript_without)
}
