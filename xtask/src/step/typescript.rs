//! Step `typescript`: lints, type-checks and tests the package in `typescript/`.
//!
//! It works on a copy under the target directory, because npm writes beside the sources.

use super::{build, interop, tools};
use crate::node::Node;
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::{Shell, cmd};

/// The pages of the user guide. The tests run the code of some.
const GUIDE: &str = "*.md";
/// The recorded API of each release, which the tests compare with the package.
const RECORDS: &str = "compat/surface/*/typescript.txt";

/// Returns a shell in the copy of the package.
fn package_shell(workspace: &Workspace, node: &Node) -> Result<Shell> {
    let shell = workspace.shell()?;
    shell.change_dir(shell.create_dir(workspace.target.join("npm/typescript"))?);
    node.add_to_path(&shell)?;
    Ok(shell)
}

/// Installs the tools and runs the linter and the compiler, which would slow down other steps' tests.
pub fn setup(workspace: &Workspace) -> Result<()> {
    interop::tasks_python(workspace)?;
    let node = tools::node(workspace)?;
    let (checkout, shell) = (workspace.shell()?, package_shell(workspace, &node)?);
    for path in shell.read_dir(".")?.iter().filter(|path| !path.ends_with("node_modules")) {
        shell.remove_path(path)?;
    }
    let list = "ls-files -z --cached --others --exclude-standard typescript".split(' ');
    let files = cmd!(checkout, "git {list...} {GUIDE} {RECORDS}").read()?;
    for file in files.split_terminator('\0').filter(|file| checkout.path_exists(file)) {
        let copy = workspace.target.join("npm").join(file);
        checkout.write_file(copy, checkout.read_binary_file(file)?)?;
    }
    checkout.change_dir("typescript");
    node.install(&checkout, &shell.current_dir())?;
    let Node { program, npm } = &node;
    cmd!(shell, "{program} {npm} run build").run()?;
    Ok(cmd!(shell, "{program} {npm} run lint").run()?)
}

pub fn run(workspace: &Workspace) -> Result<()> {
    let node = tools::node(workspace)?;
    let shell = package_shell(workspace, &node)?;
    shell.set_var("DANUBE_BIN", build::debug_binary(workspace));
    shell.set_var("PYTHON", interop::tasks_python(workspace)?);
    shell.set_var("PYTHONPATH", workspace.root.join("python/src"));
    let Node { program, npm } = &node;
    Ok(cmd!(shell, "{program} {npm} test").run()?)
}
