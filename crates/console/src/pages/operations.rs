//! The Operations pages: a list of all operations, and for each one a form, its command and its MCP
//! tool name.

use crate::admin::find;
use crate::display::{StatusLevel, capitalize, chip, sentence};
use crate::form::{self, name, verb};
use crate::layout::{ConsolePage, error_notice};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, local_target};
use crate::state::ConsoleState;
use danube_ops::tools::{ToolAccess as Caller, tools};
use danube_ops::{Effect, NOUNS, OPS, Op};
use maud::{Html, html};

pub(super) fn list() -> ConsolePage {
    let body = html! {
        p.lead {
            "Every operation is available as a form here, as a command of " code { "danube ctl" }
            ", and as a tool of " code { "danube mcp" } "."
        }
        @for (noun, about) in NOUNS.iter().chain(&[("", "General")]) {
            section aria-labelledby={ "noun-" (noun) } {
                h2 id={ "noun-" (noun) } { (about) }
                dl.rows.tight { @for op in OPS.iter().filter(|op| op.spec.path.0 == *noun) {
                    div {
                        dt { a href=(form::path(op)) { (capitalize(&verb(op))) } }
                        dd {
                            (sentence(&op.about()))
                            @if op.spec.effect == Effect::Destructive { " " (effect(op)) }
                        }
                    }
                } }
            }
        }
    };
    ConsolePage {
        title: "Operations".to_owned(),
        section: "/operations",
        body,
        ..ConsolePage::default()
    }
}

fn example(op: &Op) -> String {
    let (noun, verb) = op.spec.path;
    let words = ["danube ctl", noun, verb, op.spec.example];
    let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
    words.join(" ")
}

/// Returns the `danube ctl` command for an operation with the values that its form is prefilled
/// with, or `None` if no field is prefilled.
fn prefilled_command(op: &Op, given: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let command = op.command();
    let names = command.get_arguments().map(|argument| argument.get_id().as_str());
    let pairs = names.filter_map(|name| Some((format!("arg.{name}"), given(name)?))).collect();
    let arguments = form::arguments(op, &pairs).ok().filter(|found| !found.is_empty())?;
    Some(op.command_line(&arguments))
}

fn tool(op: &Op) -> String {
    let found = tools(Caller::Destructive).find(|tool| tool.op.spec.path == op.spec.path);
    found.map(|tool| tool.name()).unwrap_or_default()
}

fn effect(op: &Op) -> Html {
    match op.spec.effect {
        Effect::Read => chip(StatusLevel::Good, "read-only"),
        Effect::Write => chip(StatusLevel::Info, "write"),
        Effect::Destructive => chip(StatusLevel::Warn, "destructive"),
    }
}

/// Builds the form page of one operation, prefilled from the query string.
pub(super) fn detail(
    shared: &ConsoleState,
    request: &PageRequest,
    noun: &str,
    verb: &str,
) -> Result<ConsolePage, ConsoleError> {
    let op = find(noun, verb).ok_or_else(|| {
        ConsoleError::not_found(format!("there is no operation `{noun} {verb}`"))
            .with_remedy("see the Operations page for the available operations")
    })?;
    Ok(form(shared, op, &|name: &str| request.query(name).map(str::to_owned), then(request), None))
}

/// Returns the page to which the requested form leads back.
pub(super) fn then(request: &PageRequest) -> &str {
    local_target(request.query("then")).unwrap_or("/operations")
}

/// Builds an operation's form page. `given` returns the initial value of each field, and `refused`
/// is the error of the previous submission, if any.
pub(super) fn form(
    shared: &ConsoleState,
    op: &'static Op,
    given: &dyn Fn(&str) -> Option<String>,
    then: &str,
    refused: Option<&ConsoleError>,
) -> ConsolePage {
    let help = op.command().bin_name(example(op)).term_width(90).render_long_help().to_string();
    let body = html! {
        @if let Some(problem) = refused { (error_notice(problem)) }
        p.lead { (sentence(&op.about())) }
        (form::render(op, given, shared, then))
        details #reference {
            summary { h2.inline { "Reference" } }
            dl.rows {
                div { dt { "Effect" } dd { (effect(op)) } }
                div { dt { "Permission" } dd { (op.spec.access.permission_name()) } }
                div { dt { "MCP tool" } dd { code { (tool(op)) } } }
            }
            pre.payload tabindex="0" { (help.trim_end()) }
        }
        div.actions { a.action href=(then) { "Back" } }
    };
    ConsolePage {
        title: name(op),
        section: "/operations",
        breadcrumbs: vec![("Operations".to_owned(), "/operations".to_owned())],
        body,
        commands: vec![prefilled_command(op, given).unwrap_or_else(|| example(op))],
        ..ConsolePage::default()
    }
}
