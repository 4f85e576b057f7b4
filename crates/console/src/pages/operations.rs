//! The Operations pages: a list of all operations, and for each one a form, its command and its MCP
//! tool name.

use crate::admin::find;
use crate::form::{self, name, verb};
use crate::layout::{Page, refusal};
use crate::problem::Problem;
use crate::request::{Request, local};
use crate::state::Shared;
use crate::words::{Level, capital, chip, sentence};
use danube_ops::tools::{Level as Caller, tools};
use danube_ops::{Effect, NOUNS, OPS, Op};
use maud::{Markup, html};

pub(super) fn list() -> Page {
    let body = html! {
        p.lead { "Every operation is available as a form here, as a command of " code { "danube ctl" } ", and as a tool of " code { "danube mcp" } "." }
        @for (noun, about) in NOUNS.iter().chain(&[("", "General")]) {
            section aria-labelledby={ "noun-" (noun) } {
                h2 id={ "noun-" (noun) } { (about) }
                dl.rows.tight { @for op in OPS.iter().filter(|op| op.spec.path.0 == *noun) {
                    div {
                        dt { a href=(form::path(op)) { (capital(&verb(op))) } }
                        dd { (sentence(&op.about())) @if op.spec.effect == Effect::Destructive { " " (effect(op)) } }
                    }
                } }
            }
        }
    };
    Page { title: "Operations".to_owned(), section: "/operations", body, ..Page::default() }
}

fn example(op: &Op) -> String {
    let (noun, verb) = op.spec.path;
    let words = ["danube ctl", noun, verb, op.spec.example];
    let words: Vec<&str> = words.into_iter().filter(|word| !word.is_empty()).collect();
    words.join(" ")
}

/// Returns the command line for the prefilled arguments, or `None` if there are none.
fn typed(op: &Op, given: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let command = op.command();
    let names = command.get_arguments().map(|argument| argument.get_id().as_str());
    let pairs = names.filter_map(|name| Some((format!("arg.{name}"), given(name)?))).collect();
    let arguments = form::arguments(op, &pairs).ok().filter(|known| !known.is_empty())?;
    Some(op.command_line(&arguments))
}

fn tool(op: &Op) -> String {
    let known = tools(Caller::Destructive).find(|tool| tool.op.spec.path == op.spec.path);
    known.map(|tool| tool.name()).unwrap_or_default()
}

fn effect(op: &Op) -> Markup {
    match op.spec.effect {
        Effect::Read => chip(Level::Good, "read-only"),
        Effect::Write => chip(Level::Calm, "write"),
        Effect::Destructive => chip(Level::Warn, "destructive"),
    }
}

/// Builds the form page of one operation, prefilled from the query string.
pub(super) fn one(
    shared: &Shared,
    request: &Request,
    noun: &str,
    verb: &str,
) -> Result<Page, Problem> {
    let op = find(noun, verb).ok_or_else(|| {
        Problem::not_found(format!("there is no operation `{noun} {verb}`"))
            .next("see the Operations page for the available operations")
    })?;
    let then = local(request.query("then")).unwrap_or("/operations");
    Ok(form(shared, op, &|name: &str| request.query(name).map(str::to_owned), then, None))
}

/// Builds an operation's form page, prefilled from `given`. `refused` is the error of the previous
/// submission, if any.
pub(super) fn form(
    shared: &Shared,
    op: &'static Op,
    given: &dyn Fn(&str) -> Option<String>,
    then: &str,
    refused: Option<&Problem>,
) -> Page {
    let help = op.command().bin_name(example(op)).term_width(90).render_long_help().to_string();
    let body = html! {
        @if let Some(problem) = refused { (refusal(problem)) }
        p.lead { (sentence(&op.about())) }
        (form::of(op, given, shared, then))
        details #reference {
            summary { h2.inline { "Reference" } }
            dl.rows {
                div { dt { "Effect" } dd { (effect(op)) } }
                div { dt { "Permission" } dd { (op.spec.access.needs()) } }
                div { dt { "MCP tool" } dd { code { (tool(op)) } } }
            }
            pre.payload tabindex="0" { (help.trim_end()) }
        }
        div.actions { a.action href=(then) { "Back" } }
    };
    Page {
        title: name(op),
        section: "/operations",
        trail: vec![("Operations".to_owned(), "/operations".to_owned())],
        body,
        lines: vec![typed(op, given).unwrap_or_else(|| example(op))],
        ..Page::default()
    }
}
