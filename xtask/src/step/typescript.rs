//! Step `typescript`: lints the package in `typescript/`, and tests the file that `dist` publishes.

use super::dist::npm::{self, package_shell};
use super::test_command::{self, TYPESCRIPT_SUFFIX};
use super::{build, interop, tools};
use crate::node::Node;
use crate::runner::TestFilter;
use crate::workspace::Workspace;
use anyhow::{Context, Result};
use std::path::PathBuf;
use xshell::{Shell, cmd};

/// The pages of the user guide. The tests run the code of some.
const GUIDE: &str = "*.md";
/// The package's files, and the commands of the build.
const BUILD_INPUTS: &[&str] = &["typescript", "xtask/src/step/dist/npm.rs"];
/// The file in the package's copy that identifies the inputs of its build. Any build removes it.
const STAMP: &str = "made-for";

/// Returns the directory whose only file is the packed package.
fn packed_dir(workspace: &Workspace) -> PathBuf {
    workspace.target.join("npm/packed")
}

/// Builds and packs the package, unless another step has done so from the same files.
pub fn build_package(workspace: &Workspace) -> Result<()> {
    let checkout = workspace.shell()?;
    let files = npm::list_files(workspace, BUILD_INPUTS)?;
    let names = files.join("\n");
    let hashes = cmd!(checkout, "git hash-object -- {files...}").read()?;
    let stamp = format!("{names}\n{hashes}");
    let shell = package_shell(workspace, &tools::node(workspace)?)?;
    let packed = packed_dir(workspace);
    let is_current = shell.read_file(STAMP).is_ok_and(|found| found == stamp);
    if is_current && packed.exists() && shell.path_exists("node_modules") {
        return Ok(());
    }
    shell.remove_path(STAMP)?;
    shell.remove_path(&packed)?;
    npm::build(workspace, &shell.create_dir(&packed)?)?;
    Ok(shell.write_file(STAMP, stamp)?)
}

/// Builds and lints the package. In the test phase, that would slow down other steps' tests.
pub fn setup(workspace: &Workspace) -> Result<()> {
    interop::tasks_python(workspace)?;
    let node = tools::node(workspace)?;
    let shell = package_shell(workspace, &node)?;
    build_package(workspace)?;
    npm::copy_files(workspace, &[GUIDE])?;
    if TestFilter::current().is_some() {
        return Ok(());
    }
    let Node { program, npm } = &node;
    Ok(cmd!(shell, "{program} {npm} run lint").run()?)
}

pub fn run(workspace: &Workspace) -> Result<()> {
    let node = tools::node(workspace)?;
    run_all(&test_shell(workspace, &node)?, &node)
}

/// Runs the package's tests against brokers with TLS, because the client uses another transport
/// when its option `ca` is set.
pub fn run_over_tls(workspace: &Workspace) -> Result<()> {
    let node = tools::node(workspace)?;
    let shell = test_shell(workspace, &node)?;
    shell.set_var("DANUBE_TEST_TLS", "1");
    run_all(&shell, &node)
}

/// Returns a shell in which `npm test` tests the package that [`setup`] has packed.
pub fn test_shell(workspace: &Workspace, node: &Node) -> Result<Shell> {
    let shell = package_shell(workspace, node)?;
    let package = shell.read_dir(packed_dir(workspace))?.pop();
    shell.set_var("PACKAGE_FILE", package.context("`npm pack` produced no file")?);
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    shell.set_var("PYTHON", interop::tasks_python(workspace)?);
    shell.set_var("PYTHONPATH", workspace.root.join("python/src"));
    Ok(shell)
}

fn run_all(shell: &Shell, node: &Node) -> Result<()> {
    let paths = shell.read_dir("test")?;
    let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
    let files: Vec<&str> = names.filter(|name| name.ends_with(TYPESCRIPT_SUFFIX)).collect();
    test_command::typescript(shell, node, &files)
}
