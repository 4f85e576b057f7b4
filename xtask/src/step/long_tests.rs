//! The tests that take too long for `verify`. The step `long-tests` of `soak` runs them, and so
//! does `verify STEP --test NAME`.

use super::workers;
use crate::runner::is_current_step;
use crate::workspace::Workspace;
use anyhow::{Result, bail};
use xshell::{Shell, cmd};

/// The step of `verify` that has most of the long tests.
const SYSTEM: &str = "system";

/// Returns each long test's step of `verify`, and a part of its name.
fn entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("long_tests.txt").lines();
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '))
}

/// Returns parts of the names of the tests that the running step leaves to `soak`.
pub fn of_current_step() -> Vec<&'static str> {
    let own = entries().filter(|(step, _)| is_current_step(super::VERIFY.name, step));
    let names: Vec<_> = own.map(|(_, name)| name).collect();
    if !names.is_empty() {
        eprintln!("{} entries of long_tests.txt are left to `cargo xtask soak`", names.len());
    }
    names
}

/// Runs every long test. An entry that matches no test fails.
pub fn run(workspace: &Workspace) -> Result<()> {
    let shell = workers::clients_shell(workspace)?;
    let (system, others): (Vec<_>, Vec<_>) = entries().partition(|(step, _)| *step == SYSTEM);
    let mut failed = Vec::new();
    let names: Vec<&str> = system.iter().map(|(_, name)| *name).collect();
    if let Err(error) = run_system_tests(&shell, &names) {
        eprintln!("{error:#}");
        failed.push(SYSTEM);
    }
    for (step, name) in others {
        if cmd!(shell, "cargo xtask verify {step} --test {name}").run().is_err() {
            failed.push(name);
        }
    }
    if !failed.is_empty() {
        bail!("these long tests failed: {}", failed.join(", "));
    }
    Ok(())
}

/// Runs the tests of `system` with one command, so that they run in parallel.
fn run_system_tests(shell: &Shell, names: &[&str]) -> Result<()> {
    let cargo_test = || cmd!(shell, "cargo test --locked --workspace --test system --");
    let list = cargo_test().arg("--list").read()?;
    if let Some(name) = names.iter().find(|name| !list.contains(**name)) {
        bail!("no test of `{SYSTEM}` matches `{name}`; update xtask/src/step/long_tests.txt");
    }
    Ok(cargo_test().args(names).quiet().run()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::VERIFY;

    #[test]
    fn every_entry_names_a_step_and_a_test() {
        for (step, name) in entries() {
            assert!(VERIFY.steps.iter().any(|known| known.name == step), "{step}");
            assert!(!name.is_empty() && !name.contains(' '), "{step} {name}");
        }
    }
}
