//! A hidden `serve` command for users who know it from the upstream Danube project. It only
//! explains what to use instead.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

/// Returns the hidden `serve` command, which accepts any arguments.
pub(crate) fn command() -> Command {
    let rest = Arg::new("rest").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true);
    Command::new("serve").hide(true).disable_help_flag(true).arg(rest)
}

/// Returns the explanatory error if the command line uses `serve`.
pub(crate) fn refusal(matches: &ArgMatches) -> Option<clap::Error> {
    const WHY: &str = "`serve` is not needed: the broker serves the web console itself, and \
        `danube mcp --http` starts the MCP server";
    matches.subcommand_matches("serve").map(|_| clap::Error::raw(ErrorKind::InvalidSubcommand, WHY))
}
