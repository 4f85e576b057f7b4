//! Step `versions` of `soak`: tests both packages with the lowest versions of their dependencies
//! that we promise, and the Python package on the newest Python.

use super::{outbox, test_command, tools, typescript};
use crate::node::Node;
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::{Shell, cmd};

const OLDEST_PYTHON: &str = "python=3.11";
const NEWEST_PYTHON: &str = "python=3.14";
/// The tests in `python/tests` that depend on type hints or on optional dependencies.
const PACKAGE_TESTS: &[&str] = &[
    "test_annotations",
    "test_intact",
    "test_messages.Schemas",
    "test_telemetry",
    "test_typed",
    "test_unions",
    "test_values",
];
/// The tests in `interop/outbox` that use each database driver and Django.
const DRIVER_TESTS: &[&str] =
    &["test_connections", "test_django_backend", "test_django_connections", "test_relay.Rows"];
/// Environment variables that point `telemetry.test.js` at npm projects, each with the lowest
/// supported package versions to install there.
const LOWEST_NPM_PACKAGES: [(&str, &[&str]); 2] = [
    ("SENTRY_SOURCE", &["@sentry/node@8.0.0"]),
    ("OPENTELEMETRY_SOURCE", &["@opentelemetry/api@1.0.2", "@opentelemetry/sdk-trace-node@1.0.0"]),
];

pub fn run(workspace: &Workspace) -> Result<()> {
    lowest_python_dependencies(workspace)?;
    newest_python(workspace)?;
    lowest_npm_dependencies(workspace)
}

/// Returns a shell in `dir` that imports the Python package from its source.
fn python_shell(workspace: &Workspace, dir: &str) -> Result<Shell> {
    let shell = outbox::server_shell(workspace)?;
    shell.change_dir(workspace.root.join(dir));
    let paths = ["python/src", "interop/common"].map(|path| workspace.root.join(path));
    shell.set_var("PYTHONPATH", std::env::join_paths(paths)?);
    Ok(shell)
}

fn lowest_python_dependencies(workspace: &Workspace) -> Result<()> {
    let base = tools::conda_forge(workspace, "oldest-python", OLDEST_PYTHON)?.join("bin/python");
    let python = tools::virtualenv_of(workspace, &base, "python-lowest", "python/lowest")?;
    test_command::python(&python_shell(workspace, "python/tests")?, &python, PACKAGE_TESTS)?;
    test_command::python(&python_shell(workspace, "interop/outbox")?, &python, DRIVER_TESTS)
}

fn newest_python(workspace: &Workspace) -> Result<()> {
    let base = tools::conda_forge(workspace, "newest-python", NEWEST_PYTHON)?.join("bin/python");
    let python = tools::virtualenv_of(workspace, &base, "python-newest", "python")?;
    let tests = [PACKAGE_TESTS, &["test_typed_models"]].concat();
    test_command::python(&python_shell(workspace, "python/tests")?, &python, &tests)
}

fn lowest_npm_dependencies(workspace: &Workspace) -> Result<()> {
    let node = tools::node(workspace)?;
    let shell = typescript::test_shell(workspace, &node)?;
    let Node { program, npm } = &node;
    for (variable, packages) in LOWEST_NPM_PACKAGES {
        let project = shell.create_dir(workspace.target.join("npm-lowest").join(variable))?;
        cmd!(shell, "{program} {npm} install --prefix {project} {packages...}")
            .args(["--ignore-scripts", "--no-audit", "--no-fund"])
            .run()?;
        shell.set_var(variable, project);
    }
    test_command::typescript(&shell, &node, &["telemetry.test.js"])
}
