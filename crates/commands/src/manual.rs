//! `danube completions` and `danube man`, both generated from the clap definitions.

use crate::failure::Failure;
use crate::{complete, output};
use clap::Command;
use clap_complete::Shell;
use danube_ops::flags;
use std::path::{Path, PathBuf};

/// Flags of `danube completions`.
#[derive(Debug, clap::Args)]
pub struct Completions {
    /// The shell
    #[arg(value_parser = flags::variant::<Shell>(), value_name = "SHELL")]
    shell: Shell,
}

/// Flags of `danube man`.
#[derive(Debug, clap::Args)]
pub struct Manual {
    /// Output directory, created if missing
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Prints the shell completion script.
pub fn completions(arguments: &Completions) -> Result<(), Failure> {
    let shell = arguments.shell.to_string();
    let script = complete::script(&shell).map_err(|error| {
        Failure::refused(format!("cannot generate completions for {shell}: {error}"))
    })?;
    output::line(script.trim_end())
}

/// Writes one man page for each command and subcommand.
pub fn pages(arguments: &Manual, mut command: Command) -> Result<(), Failure> {
    let dir = &arguments.dir;
    std::fs::create_dir_all(dir).map_err(|error| write_failure(dir, &error))?;
    command.build();
    write(dir, &command, "danube")
}

fn write_failure(path: &Path, error: &std::io::Error) -> Failure {
    Failure::refused(format!("`{}` cannot be written: {error}", path.display()))
}

fn write(dir: &Path, command: &Command, name: &str) -> Result<(), Failure> {
    let path = dir.join(format!("{name}.1"));
    let mut page = Vec::new();
    let rendered = clap_mangen::Man::new(command.clone()).title(name).render(&mut page);
    rendered
        .and_then(|()| std::fs::write(&path, page))
        .map_err(|error| write_failure(&path, &error))?;
    for inner in
        command.get_subcommands().filter(|inner| inner.get_name() != "help" && !inner.is_hide_set())
    {
        write(dir, inner, &format!("{name}-{}", inner.get_name()))?;
    }
    Ok(())
}
