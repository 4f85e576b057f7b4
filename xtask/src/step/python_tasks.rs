//! Step `python-tasks`: the package in `python/` is built as it would be published, and what was built is what is tested.

use super::clients::{build, environment};
use crate::ground::Ground;
use anyhow::Result;
use xshell::cmd;

/// Builds it, installs it, checks its types, and runs its tests and examples.
pub fn run(ground: &Ground) -> Result<()> {
    let (danube, shell) = (build(ground)?, ground.shell()?);
    let (folder, home) = (ground.root.join("python"), ground.target.join("python-tasks"));
    let python = environment(&shell, &home, &folder)?;
    let (built, cache) = (home.join("dist"), home.join("mypy"));
    shell.change_dir(&folder);
    shell.remove_path(&built)?;
    cmd!(shell, "{python} -m build --no-isolation --outdir {built}").run()?;
    let only_it = ["--no-index", "--no-deps", "--force-reinstall", "--disable-pip-version-check"];
    cmd!(shell, "{python} -m pip install --quiet {only_it...} --find-links {built} danube-tasks")
        .run()?;
    cmd!(shell, "{python} -m mypy --cache-dir {cache} src").run()?;
    cmd!(shell, "{python} -m unittest discover -v -s tests").env("DANUBE_BIN", danube).run()?;
    Ok(())
}
