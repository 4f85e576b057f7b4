//! Step `release` of `soak`: builds a clean clone of HEAD as the README does, runs the README's
//! tour in it, and tests the packages.

use super::dist::programs::{self, Programs};
use super::{newcomer, package};
use crate::workspace::Workspace;
use anyhow::Result;
use std::path::PathBuf;
use xshell::{Shell, cmd};

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    if !cmd!(shell, "git status --porcelain").quiet().read()?.is_empty() {
        eprintln!("warning: the release build uses HEAD and ignores your uncommitted changes");
    }
    let CleanClone { root, target } = CleanClone::update(workspace)?;
    let clone = Workspace { root, target };
    programs::cargo_build(&clone, &["--release"])?;
    newcomer::run_as_written(&clone)?;

    let broker = clone.target.join("release/danube");
    let exporter = programs::build_exporter(&clone)?;
    // The packaged files come from the clone, and the tools from the main target directory.
    let sources = Workspace { root: clone.root, target: workspace.target.clone() };
    package::test(&sources, &Programs { broker, exporter })
}

/// A clone of the repository that contains exactly the files of HEAD.
struct CleanClone {
    root: PathBuf,
    /// The clone's own target directory. In a shared one, Cargo would mistake the clone's
    /// artifacts for an up-to-date release build of the main checkout.
    target: PathBuf,
}

impl CleanClone {
    /// Creates the clone, or resets the existing one to HEAD. Resetting keeps the modification
    /// times of unchanged files, so Cargo rebuilds only the crates that are affected.
    fn update(workspace: &Workspace) -> Result<CleanClone> {
        let shell = workspace.shell()?;
        let home = workspace.target.join("newcomer");
        let clone = CleanClone { root: home.join("checkout"), target: home.join("target") };
        let source = &workspace.root;
        let root = &clone.root;
        if clone.reset(&shell, workspace).is_err() {
            shell.remove_path(root)?;
            cmd!(shell, "git clone --quiet --local {source} {root}").run()?;
        }
        Ok(clone)
    }

    fn reset(&self, shell: &Shell, workspace: &Workspace) -> Result<()> {
        // Without explicit paths, git could act on the enclosing checkout if the clone is damaged.
        let git = || {
            let root = &self.root;
            cmd!(shell, "git -C {root} --git-dir=.git --work-tree=.").quiet().ignore_stderr()
        };
        let head = cmd!(shell, "git rev-parse HEAD").quiet().read()?;
        if git().args(["rev-parse", "HEAD"]).read()? != head {
            git().args(["fetch", "--quiet"]).arg(&workspace.root).arg("HEAD").run()?;
            git().args(["checkout", "--quiet", "--force", "--detach", &head]).run()?;
        }
        git().args(["restore", "--source=HEAD", "--staged", "--worktree", "."]).run()?;
        git().args(["clean", "--quiet", "-ffdx"]).run()?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clone_follows_head_and_keeps_unchanged_files() -> Result<()> {
        let source = tempfile::tempdir()?;
        let target = tempfile::tempdir()?;
        let workspace = Workspace { root: source.path().into(), target: target.path().into() };
        let shell = workspace.shell()?;
        let commit = |file: &str, text: &str| -> Result<()> {
            shell.write_file(file, text)?;
            cmd!(shell, "git add .").run()?;
            cmd!(
                shell,
                "git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false"
            )
            .args(["commit", "--quiet", "-m", "test"])
            .run()?;
            Ok(())
        };
        cmd!(shell, "git init --quiet").run()?;
        commit("unchanged", "1")?;
        commit("changed", "1")?;
        let clone = CleanClone::update(&workspace)?.root;
        let unchanged = std::fs::File::options().write(true).open(clone.join("unchanged"))?;
        unchanged.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1))?;
        cmd!(shell, "git -C {clone} update-index --refresh").run()?;
        let modified = unchanged.metadata()?.modified()?;
        shell.write_file(clone.join("leftover"), "")?;

        commit("changed", "2")?;
        CleanClone::update(&workspace)?;
        assert_eq!(shell.read_file(clone.join("changed"))?, "2");
        assert!(!clone.join("leftover").exists());
        assert_eq!(clone.join("unchanged").metadata()?.modified()?, modified);
        Ok(())
    }
}
