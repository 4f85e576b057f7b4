//! The steps that run `interop/workers` on the Python and TypeScript packages.

use super::dist::npm::package_shell;
use super::{build, interop, test_command, tools, typescript};
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::{Shell, cmd};

pub fn setup(workspace: &Workspace) -> Result<()> {
    tools::nginx(workspace)?;
    setup_packages(workspace)
}

/// Installs what the clients of both packages need.
pub fn setup_packages(workspace: &Workspace) -> Result<()> {
    interop::tasks_python(workspace)?;
    typescript::build_package(workspace)
}

/// Returns a shell in which Rust tests can start `interop/workers/progress.py`.
pub fn clients_shell(workspace: &Workspace) -> Result<Shell> {
    let node = tools::node(workspace)?;
    let shell = workspace.shell()?;
    shell.set_var("TYPESCRIPT_PACKAGE", package_shell(workspace, &node)?.current_dir());
    shell.set_var("NODE", node.program);
    shell.set_var("WORKERS_PYTHON", interop::tasks_python(workspace)?);
    Ok(shell)
}

pub fn run(workspace: &Workspace) -> Result<()> {
    run_scenarios(workspace, &suite_shell(workspace)?)
}

/// Runs the scenarios with the given number of rounds of misbehaving handlers.
pub fn run_rounds(workspace: &Workspace, rounds: u32) -> Result<()> {
    let shell = suite_shell(workspace)?;
    interop::set_default_rounds(&shell, rounds);
    run_scenarios(workspace, &shell)
}

/// Runs this many agents on a cluster whose workers and brokers are killed.
pub fn run_agents(workspace: &Workspace, rounds: u32) -> Result<()> {
    run_module(workspace, "agents", rounds)
}

/// Runs this many rounds of event consumers that fail, on brokers that are killed.
pub fn run_events(workspace: &Workspace, rounds: u32) -> Result<()> {
    run_module(workspace, "events", rounds)
}

/// Evolves this many random schemas while producers and consumers of all their versions run.
pub fn run_schemas(workspace: &Workspace, rounds: u32) -> Result<()> {
    run_module(workspace, "schemas", rounds)
}

fn run_module(workspace: &Workspace, module: &str, rounds: u32) -> Result<()> {
    let shell = suite_shell(workspace)?;
    interop::set_default_rounds(&shell, rounds);
    let python = interop::tasks_python(workspace)?;
    Ok(cmd!(shell, "{python} -m {module}").run()?)
}

/// Runs the long form of the property test for workflows.
pub fn replays(workspace: &Workspace) -> Result<()> {
    let shell = suite_shell(workspace)?;
    let python = interop::tasks_python(workspace)?;
    Ok(cmd!(shell, "{python} -m replays").run()?)
}

fn suite_shell(workspace: &Workspace) -> Result<Shell> {
    let node = tools::node(workspace)?;
    let shell = package_shell(workspace, &node)?;
    shell.set_var("TYPESCRIPT_PACKAGE", shell.current_dir());
    shell.set_var("NODE", node.program);
    shell.set_var("NGINX", tools::nginx(workspace)?);
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    let paths = ["python/src", "interop/common"].map(|path| workspace.root.join(path));
    shell.set_var("PYTHONPATH", std::env::join_paths(paths)?);
    shell.change_dir(workspace.root.join("interop/workers"));
    Ok(shell)
}

fn run_scenarios(workspace: &Workspace, shell: &Shell) -> Result<()> {
    let python = interop::tasks_python(workspace)?;
    test_command::python(shell, &python, &["discover"])
}
