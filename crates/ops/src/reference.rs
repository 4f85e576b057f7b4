//! Generates the Markdown reference from the operations' own metadata and help.

use crate::contract::alias_list;
use crate::list::{NOUNS, OPS};
use crate::operation::Op;
use crate::tools::{ToolAccess, tools};
use clap::{Arg, Command};
use danube_catalog::access::Effect;
use std::collections::BTreeMap;

/// An argument that this many operations describe in the same words is described only once.
const COMMON_MIN: usize = 9;

/// Returns the contents of `docs/reference/operations.md`.
pub fn reference() -> String {
    let mut page =
        "# Operations\n\nGenerated from `crates/ops`; a test checks that it matches the code. \
         Each operation is a verb of `danube ctl` and a tool of `danube mcp`.\n\n\
         These arguments have the same meaning wherever they are not described again:\n\n"
            .to_owned();
    let common = common_items();
    page += &common.concat();
    for (noun, about) in NOUNS.iter().chain(&[("", "Operations that span all kinds of objects")]) {
        let title = if noun.is_empty() { "General" } else { noun };
        page += &format!("\n## {title}\n\n{about}.\n");
        for op in OPS.iter().filter(|op| op.spec.path.0 == *noun) {
            page += &section(op, &common);
        }
    }
    page
}

fn built_command(op: &Op) -> Command {
    let mut command = op.cli_command().disable_help_flag(true);
    command.build();
    command
}

fn visible_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|argument| !argument.is_hide_set())
}

fn common_items() -> Vec<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    for command in OPS.iter().map(built_command) {
        for argument in visible_arguments(&command) {
            *counts.entry(list_item(argument)).or_default() += 1;
        }
    }
    counts.retain(|_, count| *count >= COMMON_MIN);
    counts.into_keys().collect()
}

/// Describes an argument in one line of a Markdown list.
fn list_item(argument: &Arg) -> String {
    let mut names: Vec<String> = argument.get_short().iter().map(|c| format!("`-{c}`")).collect();
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    names.push(format!("`{argument}`"));
    names.extend(aliases.iter().map(|alias| format!("`--{alias}`")));
    let help = argument.get_long_help().or(argument.get_help()).cloned().unwrap_or_default();
    let help = sentences(&help.to_string()).replace("\n\n", " ");
    let mut item = format!("- {}: {help}", names.join(", "));
    if argument.get_action().takes_values() {
        let mut values = Vec::new();
        for value in argument.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            let meaning = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
            values.push(format!("`{}`{meaning}", value.get_name()));
        }
        if !values.is_empty() && !argument.is_hide_possible_values_set() {
            item += &format!(" Values: {}.", values.join(", "));
        }
        for default in argument.get_default_values() {
            item += &format!(" Default: `{}`.", default.display());
        }
    }
    if let Some(variable) = argument.get_env() {
        item += &format!(" Variable: `{}`.", variable.display());
    }
    item + "\n"
}

/// Ends each paragraph of a help text with a full stop, and escapes Markdown outside code spans.
fn sentences(help: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in help.trim().chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '*' | '<') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    let paragraphs: Vec<String> =
        escaped.split("\n\n").map(|text| format!("{}.", text.trim_end_matches('.'))).collect();
    paragraphs.join("\n\n")
}

/// Returns the usage of a command without its name, and the list of its arguments.
fn arguments(command: Command, common: &[String]) -> String {
    let usage = command.clone().render_usage().to_string();
    // The first two words are `Usage:` and the verb.
    let words = usage.split_whitespace().skip(2).filter(|word| *word != "[OPTIONS]");
    let mut words: Vec<String> = words.map(str::to_owned).collect();
    let mut list = String::new();
    for argument in visible_arguments(&command) {
        let item = list_item(argument);
        if !common.contains(&item) {
            list += &item;
        } else if !argument.is_positional() && !usage.contains(&argument.to_string()) {
            words.push(format!("[{argument}]"));
        }
    }
    let mut text = String::new();
    if !words.is_empty() {
        text += &format!("Arguments: `{}`\n\n", words.join(" "));
    }
    if !list.is_empty() {
        text += &format!("{list}\n");
    }
    text
}

fn section(op: &Op, common: &[String]) -> String {
    let (noun, verb) = op.spec.path;
    let call = format!("danube ctl {noun} {verb}").replace("  ", " ");
    let effect = match op.spec.effect {
        Effect::Read => "only reads",
        Effect::Write => "creates or changes objects",
        Effect::Destructive => "removes or moves data",
    };
    let tool = tools(ToolAccess::Destructive).find(|tool| tool.op.spec.path == op.spec.path);
    let tool = tool.map(|tool| tool.name()).unwrap_or_default();
    let aliases = alias_list(op);
    let aliases = if aliases.is_empty() { String::new() } else { format!(" Also: `{aliases}`.") };
    let command = built_command(op);
    let about = command.get_long_about().or(command.get_about()).cloned().unwrap_or_default();
    format!(
        "\n### {call}\n\n{}\n\nExample: `{}`\n\n{}\
         It {effect}. Permission: {}. Tool: `{tool}`.{aliases}\n",
        sentences(&about.to_string()),
        format!("{call} {}", op.spec.example).trim_end(),
        arguments(command, common),
        op.spec.access.permission_name(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect_file;

    #[test]
    fn the_reference_is_the_published_page() {
        expect_file!["../../../docs/reference/operations.md"].assert_eq(&reference());
    }

    #[test]
    fn every_operation_is_a_command_a_tool_and_documented() {
        let page = reference();
        let names: Vec<String> = tools(ToolAccess::Destructive).map(|tool| tool.name()).collect();
        let parent = crate::list::commands(clap::Command::new("ctl"));
        for op in OPS {
            let (noun, verb) = op.spec.path;
            let within = noun
                .split_whitespace()
                .try_fold(&parent, |within, word| within.find_subcommand(word));
            assert!(within.and_then(|within| within.find_subcommand(verb)).is_some(), "{verb}");
            let tool =
                tools(ToolAccess::Destructive).find(|tool| tool.op.spec.path == op.spec.path);
            let name = tool.map(|tool| tool.name()).expect("a tool");
            assert!(names.contains(&name) && page.contains(&format!("Tool: `{name}`")), "{name}");
            assert!(op.output_schema().contains_key("type"), "{name} has no output schema");
        }
    }

    /// Command-line arguments and JSON arguments must accept the same input.
    #[test]
    fn every_example_also_parses_as_json_arguments() {
        for op in OPS {
            let matches = op
                .command()
                .try_get_matches_from(
                    std::iter::once(op.spec.path.1).chain(op.spec.example.split_whitespace()),
                )
                .expect("an example");
            let schema = op.input_schema();
            let properties = schema["properties"].as_object().expect("an object");
            let mut document = serde_json::Map::new();
            for id in matches.ids().map(|id| id.as_str().to_owned()) {
                let Some(property) = properties.get(&id) else { continue };
                let mut raw = matches.get_raw(&id).into_iter().flatten();
                let text = raw.next().and_then(|raw| raw.to_str()).unwrap_or_default();
                let value = match property["type"].as_str() {
                    Some("boolean") => matches.get_flag(&id).into(),
                    Some("integer") => text.parse::<u64>().expect("a number").into(),
                    Some("array") => vec![text].into(),
                    _ => text.into(),
                };
                document.insert(id, value);
            }
            if properties.contains_key("manifest") {
                document.insert("manifest".into(), "topics: []".into());
            }
            let name = op.name();
            let read = op.read(document.into());
            assert!(read.is_ok(), "{name}: {read:?}");
        }
    }
}
