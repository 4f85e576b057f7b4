//! Step `extras` of `soak`: installs each optional extra of the Python package with the newest
//! versions that it allows, and runs its first example from the manual.

use super::{interop, outbox, test_command, tools};
use crate::workspace::Workspace;
use anyhow::Result;

pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = outbox::server_shell(workspace)?;
    shell.change_dir(workspace.root.join("python/tests"));
    // The newest versions of some dependencies, such as Django, need a recent Python.
    shell.set_var("EXTRAS_PYTHON", tools::recent_python(workspace)?);
    test_command::python(&shell, &interop::tasks_python(workspace)?, &["extras"])
}
