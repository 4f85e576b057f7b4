//! Converts JSON arguments, as sent by MCP clients and console forms, into a call and into the
//! equivalent `danube ctl` command.
//!
//! Invariant: JSON arguments go through the same parser as the command line, so both accept the
//! same input and the displayed command is the call that was made.

use crate::contract::is_cli_only;
use crate::error::OpError;
use crate::operation::{Call, Op};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{ArgAction, Command};
use danube_core::text::{message, shell_flag, shell_word};
use serde_json::{Map, Value};
use std::error::Error;

/// The argument that carries a manifest's text. On the command line it is a file instead.
const MANIFEST: &str = "manifest";

/// The repeatable `KEY=VALUE` arguments that may also be given as one object. None holds a secret.
const MAPS: [&str; 4] = ["attribute", "label", "limit", "queue"];
/// The arguments whose value is a payload, in which an array is JSON and not a repetition.
const PAYLOADS: [&str; 5] = ["message", "answer", "default", "value", "start"];

/// Longest value that a displayed command spells out, in bytes.
const VALUE_LEN_MAX: usize = 4_096;

/// Argument renames for an MCP tool, as pairs of the operation's name and the tool's name for the
/// argument.
pub(crate) type ArgumentRenames = &'static [(&'static str, &'static str)];

/// One command-line argument: its long flag (none if positional) and its value (none for a switch).
type CliArgument<'a> = (Option<&'a str>, Option<String>);

impl Op {
    /// Returns the `danube ctl` command that is equivalent to the JSON `arguments`. Unset arguments
    /// are omitted and a manifest is shown as a file. Secrets are redacted, and a very long value
    /// is replaced by its length.
    pub fn command_line(&self, arguments: &Map<String, Value>) -> String {
        let (noun, verb) = self.spec.path;
        let mut line = String::from("danube ctl");
        for word in [noun, verb].into_iter().filter(|word| !word.is_empty()) {
            line += &format!(" {word}");
        }
        let shown = |value: String| match value.len() {
            len if len > VALUE_LEN_MAX => format!("<{len} bytes>"),
            _ => value,
        };
        let mut operands = Vec::new();
        let mut flags = String::new();
        let command = self.command();
        let needs_equals = |flag| {
            let mut all = command.get_arguments();
            all.any(|argument| argument.get_long() == flag && argument.is_require_equals_set())
        };
        for (flag, value) in cli_arguments(&command, &self.redact(arguments)) {
            match (flag, value.map(shown)) {
                (Some(MANIFEST), _) => flags += " -f manifest.yaml",
                (Some(flag), None) => flags += &format!(" --{flag}"),
                (Some(flag), Some(value)) if needs_equals(Some(flag)) => {
                    flags += &format!(" --{flag}={}", shell_word(&value));
                }
                (Some(flag), Some(value)) => flags += &format!(" {}", shell_flag(flag, &value)),
                (None, value) => operands.push(value.unwrap_or_default()),
            }
        }
        let quoted: String =
            operands.iter().map(|value| format!(" {}", shell_word(value))).collect();
        if operands.iter().any(|value| value.starts_with('-')) {
            format!("{line}{flags} --{quoted}")
        } else {
            format!("{line}{quoted}{flags}")
        }
    }

    /// Parses a JSON object of arguments into a call of this operation.
    ///
    /// # Errors
    /// A usage error if the arguments are invalid.
    pub fn read(&'static self, arguments: Value) -> Result<Call, OpError> {
        match arguments {
            Value::Object(arguments) => self.read_as(&arguments, &[]),
            _ => Err(OpError::usage("the arguments are not a JSON object")),
        }
    }

    /// Parses JSON arguments like [`Op::read`], but error messages use the argument names in
    /// `renamed`.
    pub(crate) fn read_as(
        &'static self,
        arguments: &Map<String, Value>,
        renamed: ArgumentRenames,
    ) -> Result<Call, OpError> {
        let mut command = self.command().no_binary_name(true);
        command.build();
        let (flagged, bare): (Vec<_>, Vec<_>) =
            cli_arguments(&command, arguments).into_iter().partition(|(flag, _)| flag.is_some());
        let flagged = flagged.into_iter().map(|(flag, value)| {
            let value = value.map(|value| format!("={value}")).unwrap_or_default();
            format!("--{}{value}", flag.unwrap_or_default())
        });
        let bare = bare.into_iter().filter_map(|(_, value)| value);
        let line = flagged.chain(["--".to_owned()]).chain(bare);
        let parsed = command.clone().try_get_matches_from(line);
        parsed
            .and_then(|matches| self.parse(&matches))
            .map_err(|error| OpError::usage(describe_parse_error(&command, &error, renamed)))
    }
}

/// Converts JSON arguments to command-line arguments, positional ones first. Default values are
/// omitted.
pub(crate) fn cli_arguments<'a>(
    command: &'a Command,
    arguments: &Map<String, Value>,
) -> Vec<CliArgument<'a>> {
    let (bare, flagged): (Vec<_>, Vec<_>) =
        command.get_arguments().partition(|argument| argument.is_positional());
    let mut words = Vec::new();
    for argument in bare.into_iter().chain(flagged) {
        let id = argument.get_id().as_str();
        let Some(value) = arguments.get(id).filter(|_| !is_cli_only(id)) else {
            continue;
        };
        let is_default = |value: &str| {
            argument.get_default_values().first().is_some_and(|default| default == value)
        };
        let is_switch = matches!(argument.get_action(), ArgAction::SetTrue);
        for value in argument_values(id, value).into_iter().filter(|value| !is_default(value)) {
            match value.as_str() {
                "true" if is_switch => words.push((argument.get_long(), None)),
                "false" if is_switch => {}
                _ => words.push((argument.get_long(), Some(value))),
            }
        }
    }
    words
}

fn argument_values(id: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Array(_) if PAYLOADS.contains(&id) => vec![value.to_string()],
        Value::Object(pairs)
            if MAPS.contains(&id) && !pairs.keys().any(|key| key.contains('=')) =>
        {
            let pair = |(key, value): (&String, &Value)| match value {
                Value::String(text) => format!("{key}={text}"),
                other => format!("{key}={other}"),
            };
            pairs.iter().map(pair).collect()
        }
        _ => value_strings(value),
    }
}

/// Returns the values of a JSON argument as strings, flattening arrays.
fn value_strings(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(values) => values.iter().flat_map(value_strings).collect(),
        Value::String(text) => vec![text.clone()],
        other => vec![other.to_string()],
    }
}

/// Rewrites a clap error so that it uses JSON argument names instead of command-line flags.
fn describe_parse_error(
    command: &Command,
    error: &clap::Error,
    renamed: ArgumentRenames,
) -> String {
    let mut flags: Vec<(String, &str)> = command
        .get_arguments()
        .map(|argument| {
            let id = match argument.get_id().as_str() {
                // JSON callers send the manifest's text instead of a file.
                "file" => MANIFEST,
                id => id,
            };
            let shown =
                renamed.iter().find(|(op_name, _)| *op_name == id).map_or(id, |(_, shown)| shown);
            (argument.to_string(), shown)
        })
        .collect();
    // Replace the longest first, because `<TOPIC>` is a substring of `--to <TOPIC>`.
    flags.sort_by_key(|(flag, _)| std::cmp::Reverse(flag.len()));
    let named = |text: &String| {
        let named =
            flags.iter().fold(text.clone(), |text, (flag, shown)| text.replace(flag, shown));
        let names = named.trim_matches(['<', '>']).split('|').map(|name| format!("`{name}`"));
        names.collect::<Vec<_>>().join(" or ")
    };
    let texts = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => vec![text.clone()],
        Some(ContextValue::Strings(texts)) => texts.clone(),
        _ => Vec::new(),
    };
    let all = |kind| texts(kind).iter().map(named).collect::<Vec<_>>().join(", ");
    let argument = all(ContextKind::InvalidArg);
    let value = message(&texts(ContextKind::InvalidValue).concat());
    match error.kind() {
        ErrorKind::MissingRequiredArgument => format!("{argument} is missing"),
        ErrorKind::InvalidValue if value.is_empty() => format!("{argument} is empty"),
        ErrorKind::InvalidValue => format!(
            "{argument} is `{value}`; valid values are {}",
            texts(ContextKind::ValidValue).join(", ")
        ),
        ErrorKind::ValueValidation => {
            let why = error.source().map(ToString::to_string).unwrap_or_default();
            format!("{argument} is `{value}`: {}", message(&why))
        }
        ErrorKind::ArgumentConflict => {
            format!("{argument} and {} cannot be used together", all(ContextKind::PriorArg))
        }
        ErrorKind::TooManyValues => format!("{argument} must be true or false"),
        _ => {
            let text = error.to_string();
            text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::list::OPS;
    use serde_json::{Value, json};

    fn line(noun: &str, verb: &str, arguments: Value) -> String {
        let op = OPS.iter().find(|op| op.spec.path == (noun, verb)).expect("listed");
        op.command_line(arguments.as_object().expect("an object"))
    }

    #[test]
    fn json_arguments_render_as_a_shell_command() {
        for (noun, verb, arguments, expected) in [
            (
                "topics",
                "seek",
                json!(
                    {"topic": "/d/jobs", "subscription": "w", "to": "offset:80", "dry_run": false}
                ),
                "danube ctl topics seek /d/jobs --subscription w --to offset:80",
            ),
            (
                "topics",
                "replay-dlq",
                json!({"topic": "/d/jobs-dlq", "filter": ["a=b c", "d=e"], "dry_run": true}),
                "danube ctl topics replay-dlq /d/jobs-dlq --filter 'a=b c' --filter d=e --dry-run",
            ),
            (
                "topics",
                "publish",
                json!({"topic": "/d/t", "message": "it's -n; $(true)\n", "namespace": "default"}),
                "danube ctl topics publish /d/t --message \"it's -n; \"'$(true)\n'",
            ),
            (
                "schemas",
                "set-compatibility",
                json!({"subject": "-x y", "mode": "full"}),
                "danube ctl schemas set-compatibility --mode full -- '-x y'",
            ),
            (
                "topics",
                "publish",
                json!({"topic": "/d/t", "message": "x".repeat(70_000)}),
                "danube ctl topics publish /d/t --message '<70000 bytes>'",
            ),
            (
                "cluster write-buffer",
                "enable",
                json!({"endpoints": ["redis://:pw@h"]}),
                "danube ctl cluster write-buffer enable --endpoints 'redis://<redacted>@h'",
            ),
            (
                "topics",
                "publish",
                json!({"topic": "/d/t", "message": "-x"}),
                "danube ctl topics publish /d/t --message=-x",
            ),
            (
                "",
                "apply",
                json!({"manifest": "topics: []", "dry_run": true}),
                "danube ctl apply -f manifest.yaml --dry-run",
            ),
        ] {
            assert_eq!(line(noun, verb, arguments), expected);
        }
    }
}
