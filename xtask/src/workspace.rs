//! Locates the checkout and Cargo's target directory. Steps write only under the target directory.

use anyhow::{Context, Result};
use cargo_metadata::MetadataCommand;
use std::ffi::OsString;
use std::path::PathBuf;
use xshell::Shell;

#[derive(Debug, Clone, clap::Args)]
pub struct Workspace {
    /// The root directory of the checkout.
    pub root: PathBuf,
    /// Cargo's target directory, which all steps share.
    pub target: PathBuf,
}

impl Workspace {
    /// Finds the checkout in which `cargo xtask` was started.
    pub fn find() -> Result<Workspace> {
        // Read at run time: two checkouts can share one target directory, and so one xtask binary.
        let manifest_dir = std::env::var_os("CARGO_MANIFEST_DIR")
            .context("xtask must be started by cargo: run `cargo xtask`")?;
        let root = PathBuf::from(manifest_dir)
            .parent()
            .context("the xtask directory has no parent")?
            .to_path_buf();
        let metadata = MetadataCommand::new()
            .manifest_path(root.join("Cargo.toml"))
            .no_deps()
            .exec()
            .context("failed to read the Cargo workspace")?;
        Ok(Workspace { root, target: metadata.target_directory.into_std_path_buf() })
    }

    /// Returns a shell whose working directory is the root of the checkout.
    pub fn shell(&self) -> Result<Shell> {
        let shell = Shell::new()?;
        shell.change_dir(&self.root);
        shell.set_var("CARGO_TARGET_DIR", &self.target);
        shell.set_var("CARGO_TERM_COLOR", color());
        // Cache Python's bytecode, but outside the checkout.
        shell.set_var("PYTHONDONTWRITEBYTECODE", "");
        shell.set_var("PYTHONPYCACHEPREFIX", self.target.join("pycache"));
        Ok(shell)
    }

    /// Returns the Cargo workspaces that are formatted besides the main one.
    pub fn other_workspaces(&self) -> Vec<PathBuf> {
        let mut found = self.interop_workspaces();
        found.push(self.root.join("lakehouse"));
        found.push(self.root.join("compare/load"));
        found
    }

    /// Returns the directories under `interop/` that are Cargo workspaces.
    pub fn interop_workspaces(&self) -> Vec<PathBuf> {
        let Ok(folders) = std::fs::read_dir(self.root.join("interop")) else { return Vec::new() };
        let mut found: Vec<PathBuf> = folders
            .flatten()
            .map(|folder| folder.path())
            .filter(|folder| folder.join("Cargo.toml").is_file())
            .collect();
        found.sort();
        found
    }
}

/// Returns the names of the environment variables that `cargo run` set for this process.
///
/// Nested cargo commands must not inherit them. The build script of `ring` watches them, so `ring`
/// and everything above it would be rebuilt at each switch between `cargo xtask` and plain `cargo`.
pub fn cargo_run_variables() -> Vec<OsString> {
    let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_"];
    std::env::vars_os()
        .map(|(name, _)| name)
        .filter(|name| prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)))
        .collect()
}

fn color() -> &'static str {
    if std::io::IsTerminal::is_terminal(&std::io::stderr()) { "always" } else { "never" }
}
