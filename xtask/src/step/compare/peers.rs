//! Installs the other systems that a group of comparisons measures, under the target directory.
//!
//! A server that is already on the PATH is used instead, which is how to compare another version.

use super::Group;
use crate::step::dist::npm;
use crate::step::{debian, tools};
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xshell::Shell;

/// The Debian release (14) from which NATS is installed. The NATS 2.10 of Debian 13 syncs each
/// replicated message alone, which makes it ten times slower than a current one, and conda-forge
/// has no NATS.
const NATS_RELEASE: &str = "forky";

/// The shell and the Python interpreter with which a group of comparisons runs.
pub struct Environment {
    /// A shell that has the compared systems' programs on its PATH.
    pub shell: Shell,
    pub python: PathBuf,
}

pub fn install(workspace: &Workspace, group: Group) -> Result<Environment> {
    let shell = workspace.shell()?;
    // The benchmark of events starts its servers with `compare/servers.py`.
    let servers = (group == Group::Events).then_some("compare");
    let modules = ["python/src", "interop/common"].into_iter().chain(servers);
    let modules = modules.map(|path| workspace.root.join(path));
    shell.set_var("PYTHONPATH", std::env::join_paths(modules)?);
    let program_dirs = match group {
        Group::Fsyncs | Group::Lakehouse | Group::Scale => vec![],
        Group::Standalone | Group::Synced => vec![redis(workspace)?, nats(workspace)?],
        Group::Replicated | Group::Disk => vec![nats(workspace)?],
        Group::Python => vec![redis(workspace)?],
        Group::Typescript => {
            install_typescript_bench(workspace, &shell)?;
            vec![redis(workspace)?]
        }
        Group::Events => {
            install_typescript_bench(workspace, &shell)?;
            vec![redis(workspace)?, nats(workspace)?]
        }
        Group::Steps => {
            install_npm(workspace, &shell, "python/bench/steps", "compare/steps-npm")?;
            let temporal = conda_forge(workspace, "temporal", "temporalio-cli=1.7.0")?;
            vec![redis(workspace)?, tools::postgres(workspace)?, temporal]
        }
        Group::Outbox => {
            let postgres = tools::postgres(workspace)?;
            shell.set_var("POSTGRES_BIN", &postgres);
            vec![postgres]
        }
        Group::Http => vec![redis(workspace)?, tools::programs(workspace, "wrk", &["wrk"])?],
        Group::Edge => {
            vec![tools::programs(workspace, "mosquitto", &["mosquitto"])?, nats(workspace)?]
        }
    };
    // The programs' directories go last on the PATH, so that one such as `/usr/bin` does not hide
    // the chosen Node.js.
    let path = shell.var_os("PATH").unwrap_or_default();
    shell.set_var("PATH", std::env::join_paths(std::env::split_paths(&path).chain(program_dirs))?);
    Ok(Environment { shell, python: python(workspace, group)? })
}

/// Returns an interpreter with the dependencies of `danube-tasks`, and with the packages of the
/// systems that `group` compares it with.
fn python(workspace: &Workspace, group: Group) -> Result<PathBuf> {
    let peers = match group {
        Group::Python => "python/bench",
        Group::Events => "python/bench/events",
        Group::Steps => "python/bench/steps",
        Group::Outbox => "python/bench/outbox",
        Group::Edge => "interop/edge",
        Group::Lakehouse => "interop/lakehouse",
        _ => return tools::virtualenv(workspace, "compare/base", "compare"),
    };
    let name = format!("compare/{}", group.name());
    tools::combined_virtualenv(workspace, Path::new("python3"), &name, &["compare", peers])
}

/// Builds the TypeScript package, and installs the dependencies of its benchmarks.
fn install_typescript_bench(workspace: &Workspace, shell: &Shell) -> Result<()> {
    let packed = shell.create_dir(workspace.target.join("compare/npm"))?;
    npm::build(workspace, &packed)?;
    // Install into the build copy of the TypeScript package, because the benchmarks import what was
    // compiled there.
    install_npm(workspace, shell, "typescript/bench", "npm/typescript/bench")
}

/// Installs the npm packages that `source` locks into `dir` under the target directory.
fn install_npm(workspace: &Workspace, shell: &Shell, source: &str, dir: &str) -> Result<()> {
    let node = tools::node(workspace)?;
    let install_dir = workspace.target.join(dir);
    node.add_to_path(shell)?;
    shell.set_var("COMPARE_NODE_DIR", &install_dir);
    let _in_source = shell.push_dir(source);
    node.install(shell, &install_dir)
}

fn redis(workspace: &Workspace) -> Result<PathBuf> {
    conda_forge(workspace, "redis-server", "redis-server=8.8.0")
}

fn nats(workspace: &Workspace) -> Result<PathBuf> {
    const NAME: &str = "nats-server";
    if let Some(dir) = tools::find_on_path(&[NAME]) {
        return Ok(dir);
    }
    debian::programs_of_release(workspace, NATS_RELEASE, NAME, &[NAME])
        .context("failed to unpack Debian's NATS; put a current `nats-server` on the PATH")
}

/// Returns a directory that has `program`.
fn conda_forge(workspace: &Workspace, program: &str, package: &str) -> Result<PathBuf> {
    if let Some(dir) = tools::find_on_path(&[program]) {
        return Ok(dir);
    }
    let install_dir = tools::conda_forge(workspace, &format!("compare/{program}"), package)
        .with_context(|| format!("put `{program}` or `micromamba` on the PATH"))?;
    Ok(install_dir.join("bin"))
}
