//! Runs Node.js and npm, which `tools::node` finds or installs.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use xshell::{Shell, cmd};

/// The oldest major version of Node.js that the project supports.
pub const MAJOR_VERSION: u32 = 26;

pub struct Node {
    /// The `node` executable.
    pub program: PathBuf,
    /// The script that `node` runs as npm.
    pub npm: PathBuf,
}

impl Node {
    /// Returns the Node.js and npm in the directory `bin`, unless one is missing or that Node.js is
    /// too old.
    pub fn in_dir(shell: &Shell, bin: &Path) -> Option<Node> {
        let program = bin.join("node");
        let version = cmd!(shell, "{program} --print process.versions.node").read().ok()?;
        let major: u32 = version.split('.').next()?.parse().ok()?;
        // The command `npm` is a link to its script.
        let npm = bin.join("npm").canonicalize().ok()?;
        let is_script = npm.ends_with("npm-cli.js");
        (major >= MAJOR_VERSION && is_script).then_some(Node { program, npm })
    }

    /// Puts `node` first on the shell's PATH, for the scripts that npm runs.
    pub fn add_to_path(&self, shell: &Shell) -> Result<()> {
        let path = shell.var_os("PATH").unwrap_or_default();
        let node_dir = self.program.parent().map(Path::to_path_buf);
        let joined =
            std::env::join_paths(node_dir.into_iter().chain(std::env::split_paths(&path)))?;
        shell.set_var("PATH", joined);
        Ok(())
    }

    /// Installs the locked npm packages of the shell's working directory into
    /// `install_dir/node_modules`, unless they are already installed.
    pub fn install(&self, shell: &Shell, install_dir: &Path) -> Result<()> {
        let Node { program, npm } = self;
        let lock = shell.read_file("package-lock.json")?;
        let stamp = install_dir.join("node_modules/.made-for");
        if shell.read_file(&stamp).is_ok_and(|found| found == lock) {
            return Ok(());
        }
        shell.create_dir(install_dir)?;
        for file in ["package.json", "package-lock.json"] {
            shell.copy_file(file, install_dir)?;
        }
        // Packages are not allowed to execute install scripts.
        cmd!(shell, "{program} {npm} install --no-save --prefix {install_dir}")
            .args(["--ignore-scripts", "--no-audit", "--no-fund"])
            .run()
            .context("failed to install the npm packages; this step needs an npm registry")?;
        Ok(shell.write_file(&stamp, lock)?)
    }
}
