//! Renders an HTML form for any admin operation from its argument schema, and parses submitted
//! forms back into arguments. The form field for an argument is named `arg.<name>`. A field named
//! `one.<name>` holds a single element of a list argument and is not split at line breaks.

use crate::access::Access;
use crate::admin::OpPath;
use crate::display::capitalize;
use crate::held_secrets::HELD_SECRETS_FIELD;
use crate::problem::ConsoleError;
use crate::request::Pairs;
use crate::state::ConsoleState;
use danube_ops::{Effect, Op};
use maud::{Html, html};
use serde_json::{Map, Value};

/// Arguments that take multi-line text and are rendered as text areas.
const MULTILINE_ARGUMENTS: &[&str] = &["manifest", "schema", "message", "payload", "description"];

/// Name of the hidden field that marks a form with input fields, as opposed to a single action
/// button. If its operation fails, such a form is shown again with the user's input.
pub(crate) const FULL_FORM_FIELD: &str = "whole";

/// The argument by which some operations are confirmed. The confirmation page takes its place.
pub(crate) const CONFIRM_ARGUMENT: &str = "confirm";

/// The argument that names the wait which an answer or a signal is for.
pub(crate) const WAIT_ARGUMENT: &str = "wait_id";

/// Operations that need confirmation but delete no data, so their buttons are not red.
const NON_DELETING_OPS: &[OpPath] =
    &[("topics", "replay-dlq"), ("topics", "seek"), ("tasks", "accept")];

/// Returns the CSS class of an operation's button, which is red if the operation deletes data.
pub(crate) fn class(op: &Op) -> &'static str {
    match op.spec.effect {
        Effect::Destructive if !NON_DELETING_OPS.contains(&op.spec.path) => "action danger",
        _ => "action",
    }
}

/// Returns whether `op` sends a task an answer or a signal.
pub(crate) fn ends_wait(op: &Op) -> bool {
    matches!(op.spec.path, ("tasks", "resume" | "signal"))
}

/// Returns whether the form of `op` keeps the argument `name` from being edited. A form that names
/// a wait stays with its task. No form starts a task with a signal, because a running task could
/// take that signal in a wait that no page has shown.
fn is_fixed(op: &Op, name: &str, names_wait: bool) -> bool {
    match name {
        WAIT_ARGUMENT | "start" => ends_wait(op),
        "task" | "subscription" => ends_wait(op) && names_wait,
        _ => false,
    }
}

/// Checks whether the argument `name` takes multi-line text.
pub(crate) fn is_multiline(name: &str) -> bool {
    MULTILINE_ARGUMENTS.contains(&name)
}

/// Returns the URL path of an operation's form.
pub(crate) fn path(op: &Op) -> String {
    let (noun, verb) = op.spec.path;
    let parts: Vec<&str> = [noun, verb].into_iter().filter(|part| !part.is_empty()).collect();
    format!("/operations{}", crate::request::path(&parts))
}

/// Returns an operation's subcommand as a label for display, such as "replay dead letters".
pub(crate) fn verb(op: &Op) -> String {
    op.spec.path.1.replace('-', " ").replace("dlq", "dead letters")
}

/// Returns the page heading for an operation, such as "Topics: create".
pub(crate) fn name(op: &Op) -> String {
    let noun = op.spec.path.0;
    let verb = verb(op);
    if noun.is_empty() { capitalize(&verb) } else { format!("{}: {verb}", capitalize(noun)) }
}

/// Renders the hidden field that carries the CSRF token.
pub(crate) fn csrf_field(shared: &ConsoleState) -> Html {
    html! { input type="hidden" name="token" value=(shared.csrf_token.as_str()); }
}

/// Renders a button that runs the operation `op` with the fixed arguments `fields`. On success, the
/// browser is redirected to the URL path in `then`.
pub(crate) fn button(
    shared: &ConsoleState,
    op: &'static Op,
    fields: &[(&str, &str)],
    then: &str,
    label: &str,
) -> Html {
    let is_allowed = shared.access == Access::On || op.spec.effect == Effect::Read;
    let name_of = |name: &str| {
        // A name with a dot already has its prefix, as in `one.filter`.
        let is_complete = name.contains('.') || name == FULL_FORM_FIELD;
        if is_complete { name.to_owned() } else { format!("arg.{name}") }
    };
    html! {
        form.inline method="post" action=(path(op)) {
            (csrf_field(shared))
            input type="hidden" name="then" value=(then);
            @for (name, value) in fields {
                input type="hidden" name=(name_of(name)) value=(value);
            }
            button class=(class(op)) type="submit" disabled[!is_allowed]
                title=[(!is_allowed).then_some("the console is read-only")] { (label) }
        }
    }
}

/// Renders a link to an operation's form, prefilled with `fields`.
pub(crate) fn link(op: &'static Op, fields: &[(&str, &str)], then: &str, label: &str) -> Html {
    let mut pairs = fields.to_vec();
    pairs.push(("then", then));
    html! { a.action href=(crate::request::with_query(&path(op), &pairs)) { (label) } }
}

/// Renders an operation's form with an input field for each argument. `given` returns the initial
/// value of a field by argument name.
pub(crate) fn render(
    op: &'static Op,
    given: &dyn Fn(&str) -> Option<String>,
    shared: &ConsoleState,
    then: &str,
) -> Html {
    let schema = op.input_schema();
    let properties = schema.get("properties").and_then(Value::as_object);
    let required: Vec<&str> = schema
        .get("required")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    // Use the order of the command line, which puts the main arguments first.
    let command = op.command();
    let ids = command.get_arguments().map(|argument| argument.get_id().as_str().to_owned());
    let named_fields = ids.filter(|id| id != "namespace" || !has(properties, "topic"));
    let named_fields = named_fields.filter(|id| id != CONFIRM_ARGUMENT);
    let named_fields = named_fields.filter_map(|id| Some((id.clone(), properties?.get(&id)?)));
    let manifest = properties
        .and_then(|properties| Some(("manifest".to_owned(), properties.get("manifest")?)));
    let fields: Vec<(String, &Value)> = manifest.into_iter().chain(named_fields).collect();
    let is_allowed = shared.access == Access::On || op.spec.effect == Effect::Read;
    let names_wait = given(WAIT_ARGUMENT).is_some();
    let (fixed, fields): (Vec<_>, Vec<_>) =
        fields.into_iter().partition(|(name, _)| is_fixed(op, name, names_wait));
    let verb = match (op.spec.effect, capitalize(&verb(op))) {
        (Effect::Read, _) => "Show".to_owned(),
        (Effect::Write, verb) => verb,
        (Effect::Destructive, verb) => format!("{verb} …"),
    };
    html! {
        form.fields method="post" action=(path(op)) {
            (csrf_field(shared))
            input type="hidden" name=(FULL_FORM_FIELD) value="yes";
            input type="hidden" name="then" value=(then);
            @for (name, _) in fixed {
                @if let Some(value) = given(&name) {
                    input type="hidden" name={ "arg." (name) } value=(value);
                }
            }
            @for (name, property) in fields {
                @let given = given(&name);
                @let shown = given.as_deref().map(
                    |given| without_secrets(op, &name, property, given)
                );
                @if shown != given { (secrets_omitted()) }
                (field(&name, property, required.contains(&name.as_str()), shown))
            }
            @if is_allowed { button class=(class(op)) type="submit" { (verb) } }
            @else { p.notice { "The console is read-only. Run this operation in a shell." } }
        }
    }
}

fn has(properties: Option<&Map<String, Value>>, name: &str) -> bool {
    properties.is_some_and(|properties| properties.contains_key(name))
}

fn field(name: &str, property: &Value, is_required: bool, given: Option<String>) -> Html {
    let id = format!("f-{name}");
    let kind = property.get("type").and_then(Value::as_str).unwrap_or("string");
    let help = property.get("description").and_then(Value::as_str).unwrap_or_default();
    let mut choices: Vec<&str> = property
        .get("enum")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let field = format!("arg.{name}");
    let label = capitalize(&name.replace('_', " "));
    let hint = format!("{id}-help");
    if property.get("default") == Some(&Value::Bool(true)) {
        // A checkbox cannot send `false`.
        choices = vec!["true", "false"];
    } else if kind == "boolean" {
        return html! {
            div.field.check {
                input id=(id) type="checkbox" name=(field) value="true"
                checked[given.as_deref() == Some("true")] aria-describedby=(hint);
                label for=(id) { (label) }
                p.hint id=(hint) { (help) }
            }
        };
    }
    html! {
        div.field {
            label for=(id) { (label) @if is_required { span.quiet { " (required)" } } }
            @if !choices.is_empty() {
                select id=(id) name=(field) aria-describedby=(hint) {
                    @if !is_required { option value="" { "—" } }
                    @for word in choices {
                        option value=(word) selected[given.as_deref() == Some(word)] { (word) }
                    }
                }
            } @else if kind == "array" || MULTILINE_ARGUMENTS.contains(&name) {
                textarea id=(id) name=(field) rows=(if kind == "array" { 2 } else { 8 })
                    required[is_required] spellcheck="false"
                    aria-describedby=(hint) { (given.unwrap_or_default()) }
            } @else {
                input id=(id) name=(field) type=(if kind == "integer" { "number" } else { "text" })
                    value=(given.unwrap_or_default()) required[is_required]
                    min=[(kind == "integer").then_some("0")] autocomplete="off" spellcheck="false"
                    aria-describedby=(hint);
            }
            p.hint id=(hint) { (help) @if kind == "array" { "; one per line" } }
        }
    }
}

/// Converts the fields of a submitted form to the JSON arguments of `op`.
///
/// # Errors
/// Fails if an integer field does not hold a non-negative integer.
pub(crate) fn arguments(op: &Op, form: &Pairs) -> Result<Map<String, Value>, ConsoleError> {
    let schema = op.input_schema();
    let properties = schema.get("properties").and_then(Value::as_object);
    let mut arguments = Map::new();
    for (name, property) in properties.into_iter().flatten() {
        let field = format!("arg.{name}");
        let given = form.iter().filter(|(key, value)| *key == field && !value.is_empty());
        let given: Vec<&str> = given.map(|(_, value)| value.as_str()).collect();
        // Each `one.` field is one list element and is not split at line breaks.
        let one = format!("one.{name}");
        let elements: Vec<&str> =
            form.iter().filter(|(key, _)| *key == one).map(|(_, value)| value.as_str()).collect();
        if !elements.is_empty() {
            arguments.insert(name.clone(), elements.into_iter().map(Value::from).collect());
            continue;
        }
        let Some(first) = given.first() else { continue };
        let value = match property.get("type").and_then(Value::as_str) {
            Some("boolean") => Value::Bool(*first == "true"),
            Some("integer") => Value::from(first.trim().parse::<u64>().map_err(|_| {
                ConsoleError::invalid(format!(
                    "`{name}` must be an integer, but is `{}`",
                    first.escape_debug()
                ))
                .with_remedy("go back and enter an integer of 0 or more")
            })?),
            Some("array") => given
                .iter()
                .flat_map(|value| value.split('\n'))
                .map(|line| line.trim_end_matches('\r'))
                .filter(|line| !line.is_empty())
                .map(Value::from)
                .collect(),
            _ => Value::from(*first),
        };
        arguments.insert(name.clone(), value);
    }
    Ok(arguments)
}

/// Renders `arguments` as hidden fields, to carry them from a confirmation or plan page to the
/// final submission. Arguments that contain a secret stay on the server, and the page carries only
/// their id.
pub(crate) fn hidden_arguments(
    shared: &ConsoleState,
    op: &Op,
    arguments: &Map<String, Value>,
) -> Html {
    let (secrets, public): (Map<_, _>, Map<_, _>) =
        arguments.clone().into_iter().partition(|(name, value)| op.holds_secret(name, value));
    html! {
        (hidden_fields(&public))
        @if !secrets.is_empty() {
            input type="hidden"
            name=(HELD_SECRETS_FIELD)
            value=(shared.held.hold(shared.principal(), op, secrets).as_str());
        }
    }
}

/// Renders the notice that tells the user to re-enter credentials, because they were left out when
/// the form was shown again.
pub(crate) fn secrets_omitted() -> Html {
    html! {
        p.notice {
            "Values that may contain credentials are not shown again. Re-enter them before \
             submitting."
        }
    }
}

/// Returns the value `given` of a form field with secrets removed, so that it can be shown again. A
/// single value that contains a secret becomes empty; a list loses only the lines that contain one.
fn without_secrets(op: &Op, name: &str, property: &Value, given: &str) -> String {
    if property["type"] != "array" {
        let is_secret = op.holds_secret(name, &Value::from(given));
        return if is_secret { String::new() } else { given.to_owned() };
    }
    let lines: Vec<&str> = given.split('\n').collect();
    let redacted = op.redact(&Map::from_iter([(name.to_owned(), Value::from(lines.clone()))]));
    let pairs = lines.into_iter().zip(redacted[name].as_array().into_iter().flatten());
    let public = pairs.filter(|(line, redacted)| *redacted == line);
    public.map(|(line, _)| line).collect::<Vec<_>>().join("\n")
}

fn hidden_fields(arguments: &Map<String, Value>) -> Html {
    let text = |value: &Value| match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    html! {
        @for (name, value) in arguments {
            @if let Value::Array(values) = value {
                @for value in values {
                    input type="hidden" name={ "one." (name) } value=(text(value));
                }
            } @else {
                input type="hidden" name={ "arg." (name) } value=(text(value));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn form_fields_parse_into_operation_arguments() {
        let op = crate::admin::find("topics", "replay-dlq").expect("listed");
        let form = |pairs: &[(&str, &str)]| -> Pairs {
            pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
        };
        let sent = form(&[
            ("token", "x"),
            ("arg.topic", "/d/t-dlq"),
            ("arg.filter", "a=b\nc=d e"),
            ("arg.offset", " 7 "),
            ("arg.payload", "two\nlines"),
            ("arg.dry_run", "true"),
            ("arg.to", ""),
            ("arg.unknown", "1"),
        ]);
        let one = form(&[("arg.topic", "/d/t-dlq"), ("one.filter", "why=two\nlines")]);
        let document = arguments(op, &one).expect("well formed");
        assert_eq!(document["filter"], json!(["why=two\nlines"]));
        assert!(
            hidden_fields(&document)
                .into_string()
                .contains("name=\"one.filter\" value=\"why=two\nlines\"")
        );
        let document = arguments(op, &sent).expect("well formed");
        assert_eq!(
            Value::Object(document),
            json!({
                "topic": "/d/t-dlq", "filter": ["a=b", "c=d e"], "offset": 7,
                "payload": "two\nlines", "dry_run": true,
            })
        );
        let error = arguments(op, &form(&[("arg.offset", "seven")])).expect_err("no number");
        assert!(error.message.contains("`seven`"), "{}", error.message);
    }
}
