//! Step `site`: checks the manual's links and builds its site. See `docs/design/site.md`.
//!
//! It works on a copy of `site/` under the target directory, because npm and VitePress write
//! beside the sources.

use super::tools;
use crate::node::Node;
use crate::workspace::Workspace;
use anyhow::Result;
use xshell::cmd;

const PROJECT: &str = "site";

/// Makes a fresh copy of the project, and installs its packages.
pub fn setup(workspace: &Workspace) -> Result<()> {
    let shell = workspace.shell()?;
    let copy = shell.create_dir(workspace.target.join(PROJECT))?;
    for path in shell.read_dir(&copy)?.iter().filter(|path| !path.ends_with("node_modules")) {
        shell.remove_path(path)?;
    }
    shell.copy_file("typescript/eslint.config.js", &copy)?;
    shell.change_dir(PROJECT);
    let files = cmd!(shell, "git ls-files -z --cached --others --exclude-standard").read()?;
    for file in files.split_terminator('\0').filter(|file| shell.path_exists(file)) {
        shell.write_file(copy.join(file), shell.read_binary_file(file)?)?;
    }
    tools::node(workspace)?.install(&shell, &copy)
}

pub fn run(workspace: &Workspace) -> Result<()> {
    let node = tools::node(workspace)?;
    let shell = workspace.shell()?;
    shell.change_dir(workspace.target.join(PROJECT));
    shell.set_var("DANUBE_CHECKOUT", &workspace.root);
    node.add_to_path(&shell)?;
    let Node { program, npm } = &node;
    // The build comes first, so that a broken link is reported at once.
    for script in ["build", "test", "lint"] {
        cmd!(shell, "{program} {npm} run {script}").run()?;
    }
    let output = shell.current_dir().join("dist");
    eprintln!("To view the site at http://127.0.0.1:8000/, run:");
    eprintln!("  python3 -m http.server --bind 127.0.0.1 --directory '{}'", output.display());
    Ok(())
}
