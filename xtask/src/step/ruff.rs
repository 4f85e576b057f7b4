//! Step `ruff`: lints the Python files that `ruff.toml` selects.

use super::clients::environment;
use crate::ground::Ground;
use anyhow::Result;
use xshell::cmd;

/// Installs ruff below the build folder and runs it over the checkout.
pub fn run(ground: &Ground) -> Result<()> {
    let shell = ground.shell()?;
    let python = environment(&shell, &ground.target.join("ruff"), &ground.root.join("xtask/ruff"))?;
    cmd!(shell, "{python} -m ruff check --no-cache").run()?;
    Ok(())
}
