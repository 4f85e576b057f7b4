//! Names our command for one in the syntax that the upstream Danube project has since v0.17, such
//! as `danube topic dlq replay`. A tip never repeats an argument, which may be a secret.

use clap::Command;
use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use std::ffi::OsString;

/// Upstream's pairs of words whose verb here is not `SECOND-FIRST`, as `dlq replay` is
/// `replay-dlq`.
const VERBS: [([&str; 2], &str); 4] = [
    (["subscription", "list"], "subscriptions"),
    (["subscription", "delete"], "unsubscribe"),
    (["subscription", "seek"], "seek"),
    (["subscription", "describe"], "describe"),
];

/// Returns a tip for `error`, which came from parsing `words` with `command`.
pub(super) fn tip(error: &Error, command: &Command, words: &[OsString]) -> Option<String> {
    let words: Vec<&str> = words.iter().skip(1).map_while(|word| word.to_str()).collect();
    let has_ctl = words.first() == Some(&"ctl");
    let words = &words[usize::from(has_ctl)..];
    let ctl = command.find_subcommand("ctl")?;
    match (error.kind(), *words.first()?) {
        (ErrorKind::UnknownArgument, verb @ ("produce" | "consume")) => {
            let ContextValue::String(stray) = error.get(ContextKind::InvalidArg)? else {
                return None;
            };
            let has_topic = words.iter().any(|word| word.starts_with("--topic") || *word == "-t");
            (!stray.starts_with('-') && !has_topic)
                .then(|| format!("name the topic with a flag: danube {verb} --topic TOPIC"))
        }
        (ErrorKind::UnknownArgument, verb @ ("up" | "start")) => {
            let mode = words.get(1).filter(|mode| ["standalone", "cluster", "edge"].contains(mode));
            Some(format!("name the mode with a flag: danube {verb} --mode {}", mode?))
        }
        (ErrorKind::InvalidSubcommand, first)
            if has_ctl || command.find_subcommand(first).is_none() =>
        {
            let (path, found) = translate(ctl, words);
            match (path.is_empty(), found.has_subcommands()) {
                (true, _) => None,
                (false, false) => Some(format!("the command is: danube ctl {}", path.join(" "))),
                // Below `ctl`, clap's own suggestion for a mistyped verb is better.
                (false, true) if has_ctl => None,
                (false, true) => Some(format!("see: danube ctl {} --help", path.join(" "))),
            }
        }
        _ => None,
    }
}

/// Follows `words` through the subcommands of `ctl` as far as they match. Returns their names and
/// the last one.
fn translate<'a>(ctl: &'a Command, mut words: &[&str]) -> (Vec<&'a str>, &'a Command) {
    let mut path = Vec::new();
    let mut current = ctl;
    while let Some((next, used)) = subcommand(current, words) {
        path.push(next.get_name());
        current = next;
        words = &words[used..];
    }
    (path, current)
}

/// Returns the subcommand of `parent` that the first words stand for, and their number.
fn subcommand<'a>(parent: &'a Command, words: &[&str]) -> Option<(&'a Command, usize)> {
    if let [first, second, ..] = *words {
        let listed = VERBS.iter().find(|(pair, _)| *pair == [first, second]);
        let verb =
            listed.map_or_else(|| format!("{second}-{first}"), |(_, verb)| (*verb).to_owned());
        if let Some(found) = parent.find_subcommand(verb) {
            return Some((found, 2));
        }
    }
    let first = words.first()?;
    let plural = || parent.find_subcommand(format!("{first}s"));
    Some((parent.find_subcommand(first).or_else(plural)?, 1))
}
