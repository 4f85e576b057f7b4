//! `--watch`: repeats a read-only operation and prints its result whenever it changes.

use crate::failure::Failure;
use crate::output::{self, Format};
use crate::signals::Signals;
use crate::stderr;
use clap::ArgMatches;
use danube_ops::{AdminClient, Effect, Reply};
use std::io::IsTerminal;
use std::time::Duration;

/// ANSI sequence that clears the terminal and moves the cursor to the top.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Returns the usage error for `--watch` on a command that is not read-only.
pub(super) fn refused() -> Failure {
    Failure::usage("--watch works only with read-only commands")
        .help("remove --watch, or use a command such as `topics describe`")
}

pub(super) async fn run(
    matches: &ArgMatches,
    admin: &AdminClient,
    format: Format,
    seconds: u64,
) -> Result<(), Failure> {
    let mut shown = None;
    let mut signals = Signals::listen()?;
    loop {
        let call = danube_ops::find(matches).map_err(|error| Failure::usage(error.to_string()))?;
        if call.op.spec.effect != Effect::Read {
            return Err(refused());
        }
        let Reply { data, text, .. } = call.run(admin).await?;
        if shown.as_ref() != Some(&data) {
            if std::io::stdout().is_terminal() {
                stderr::print(format_args!("{CLEAR}"));
            }
            output::print_more(format, std::slice::from_ref(&data), || text)?;
            shown = Some(data);
        }
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(seconds)) => {}
            _ = signals.next() => return Ok(()),
        }
    }
}
