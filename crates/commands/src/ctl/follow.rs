//! `tasks output --follow`: prints the output of a task as it arrives.

use crate::failure::Failure;
use crate::output::{self, Format};
use clap::{ArgMatches, FromArgMatches};
use danube_ops::tasks::GetOutput;
use danube_ops::{AdminClient, Output};

/// Returns the operation of a `ctl` command line that follows a task's output.
pub(super) fn requested(matches: &ArgMatches) -> Option<GetOutput> {
    let arguments = matches.subcommand_matches("tasks")?.subcommand_matches("output")?;
    GetOutput::from_arg_matches(arguments).ok().filter(GetOutput::follows)
}

pub(super) async fn run(
    mut reader: GetOutput,
    admin: &AdminClient,
    format: Format,
) -> Result<(), Failure> {
    let mut transcript = reader.transcript();
    loop {
        let update = reader.next(admin).await?;
        match format {
            Format::Text => output::write(&transcript.add(&update))?,
            _ => output::print_more(format, std::slice::from_ref(&update), String::new)?,
        }
        if update.has_ended() {
            for note in update.notes() {
                eprint_line!("note: {note}");
            }
            return Ok(());
        }
    }
}
