//! Verbs that people know from the official documentation and that mean nothing here yet.
//!
//! Law: whoever types one is told why, and what there is instead; no broker is asked.

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

const START: &str = "is configuration here: see `danube start --help`, and `danube ctl topics configure` \
                     for one topic";

/// By noun.
const LATER: &[(&str, &[&str], &str)] = &[
    ("cluster", &["wal", "export-config"], START),
    (
        "",
        &["serve"],
        "is not needed: the broker serves its console itself, and `danube mcp --http` serves assistants",
    ),
];

/// Those of a noun, or of `""`, hidden, with whatever is behind them.
pub(crate) fn verbs(noun: &str) -> impl Iterator<Item = Command> {
    let of_noun = LATER.iter().filter(move |(of, ..)| *of == noun);
    of_noun.flat_map(|(_, verbs, _)| *verbs).map(|verb| {
        let rest = Arg::new("rest").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true);
        Command::new(*verb).hide(true).disable_help_flag(true).arg(rest)
    })
}

/// Why the verb of a command line does nothing, if it is one of these.
pub(crate) fn refusal(matches: &ArgMatches) -> Option<clap::Error> {
    let (first, of_first) = matches.subcommand()?;
    let verb = of_first.subcommand().map_or("", |(verb, _)| verb);
    let (noun, verb) = if verb.is_empty() { ("", first) } else { (first, verb) };
    let (.., why) = LATER.iter().find(|(of, verbs, _)| *of == noun && verbs.contains(&verb))?;
    let typed = format!("{noun} {verb}");
    Some(clap::Error::raw(ErrorKind::InvalidSubcommand, format!("`{}` {why}", typed.trim_start())))
}
