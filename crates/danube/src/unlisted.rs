//! Lists what the command line accepts but `-h` does not show, so that the recorder of
//! `compat/surface` can try it on any binary.

use crate::Cli;
use clap::{ArgAction, Command, CommandFactory};
use expect_test::expect_file;
use std::collections::BTreeSet;

/// Collects lines of `KIND<tab>COMMAND<tab>WORDS`.
fn collect(command: &Command, path: &str, lines: &mut BTreeSet<String>) {
    let mut add = |kind: &str, words: &str| lines.insert(format!("{kind}\t{path}\t{words}\n"));
    for argument in command.get_arguments() {
        let Some(long) = argument.get_long() else { continue };
        let hidden = argument.is_hide_set().then_some(long);
        for name in argument.get_aliases().into_iter().flatten().chain(hidden) {
            add("flag", &format!("--{name}"));
        }
        if matches!(argument.get_action(), ArgAction::Append) && hidden.is_none() {
            add("repeats", &format!("--{long}"));
        }
        for value in argument.get_value_parser().possible_values().into_iter().flatten() {
            let is_listed = !value.is_hide_set() && !argument.is_hide_possible_values_set();
            let is_switch = matches!(argument.get_action(), ArgAction::SetTrue);
            for name in value.get_name_and_aliases().skip(is_listed.into()).filter(|_| !is_switch) {
                add("value", &format!("--{long}={name}"));
            }
        }
    }
    for inner in command.get_subcommands() {
        for name in inner.get_aliases().chain(inner.is_hide_set().then(|| inner.get_name())) {
            add("command", name);
        }
    }
    for inner in command.get_subcommands() {
        collect(inner, &format!("{path} {}", inner.get_name()), lines);
    }
}

#[test]
fn list_of_hidden_arguments_is_up_to_date() {
    let mut lines = BTreeSet::new();
    collect(&Cli::command(), "danube", &mut lines);
    let text: String = lines.into_iter().collect();
    expect_file!["../tests/cli_surface/recorder/unlisted.txt"].assert_eq(&text);
}
