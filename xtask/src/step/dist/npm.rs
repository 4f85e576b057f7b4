//! Builds the npm package of `typescript/`.
//!
//! It works on a copy under the target directory, because npm writes beside the sources.

use crate::node::Node;
use crate::step::tools;
use crate::workspace::Workspace;
use anyhow::Result;
use std::path::Path;
use xshell::{Shell, cmd};

/// Returns a shell in the copy of the package.
pub fn package_shell(workspace: &Workspace, node: &Node) -> Result<Shell> {
    let shell = workspace.shell()?;
    shell.change_dir(shell.create_dir(workspace.target.join("npm/typescript"))?);
    node.add_to_path(&shell)?;
    Ok(shell)
}

/// Returns the files of the checkout that match the git pathspecs and are not ignored.
pub fn list_files(workspace: &Workspace, pathspecs: &[&str]) -> Result<Vec<String>> {
    let checkout = workspace.shell()?;
    let files =
        cmd!(checkout, "git ls-files -z --cached --others --exclude-standard {pathspecs...}")
            .read()?;
    let existing = files.split_terminator('\0').filter(|file| checkout.path_exists(file));
    Ok(existing.map(str::to_owned).collect())
}

/// Copies the files that match the git pathspecs, keeping their paths relative to the package.
pub fn copy_files(workspace: &Workspace, pathspecs: &[&str]) -> Result<()> {
    let checkout = workspace.shell()?;
    for file in &list_files(workspace, pathspecs)? {
        let copy = workspace.target.join("npm").join(file);
        checkout.write_file(copy, checkout.read_binary_file(file)?)?;
    }
    Ok(())
}

/// Compiles a fresh copy of the package, and writes its `.tgz` file to the directory `output`.
pub fn build(workspace: &Workspace, output: &Path) -> Result<()> {
    let node = tools::node(workspace)?;
    let shell = package_shell(workspace, &node)?;
    for path in shell.read_dir(".")?.iter().filter(|path| !path.ends_with("node_modules")) {
        shell.remove_path(path)?;
    }
    copy_files(workspace, &["typescript"])?;
    let checkout = workspace.shell()?;
    checkout.change_dir("typescript");
    node.install(&checkout, &shell.current_dir())?;
    let Node { program, npm } = &node;
    // `prepack` would compile too, but npm skips it if the user has set `ignore-scripts`.
    cmd!(shell, "{program} {npm} run build").run()?;
    cmd!(shell, "{program} {npm} pack --ignore-scripts --loglevel=error")
        .arg("--pack-destination")
        .arg(output)
        .run()?;
    Ok(())
}
