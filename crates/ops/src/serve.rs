//! `serve`, which people know from the official documentation and which is not needed here.
//!
//! Law: whoever types it is told why, and what there is instead; no broker is asked.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

/// Hidden, with whatever is behind it.
pub(crate) fn verb() -> Command {
    let rest = Arg::new("rest").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true);
    Command::new("serve").hide(true).disable_help_flag(true).arg(rest)
}

/// Why a command line does nothing, if it has this verb.
pub(crate) fn refusal(matches: &ArgMatches) -> Option<clap::Error> {
    const WHY: &str = "`serve` is not needed: the broker serves its console itself, and `danube mcp --http` serves assistants";
    matches.subcommand_matches("serve").map(|_| clap::Error::raw(ErrorKind::InvalidSubcommand, WHY))
}
