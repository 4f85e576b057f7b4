//! The Apply page: takes a manifest, shows the plan of changes, and applies it.

use crate::access::Access;
use crate::admin::{OpResult, expect_op};
use crate::display::{StatusLevel, chip, count, sentence};
use crate::form;
use crate::layout::ConsolePage;
use crate::model::{Field, Plan, PlanItem};
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::{Value, json};

const EXAMPLE: &str = "namespaces:\n  - agents\ntopics:\n  - name: /agents/tasks\n    intent: \
    task_queue\n    partitions: 6\n";

/// Builds the page on which a manifest is entered.
pub(crate) fn form(shared: &ConsoleState, manifest: &str) -> ConsolePage {
    let export = expect_op(("", "export"));
    ConsolePage {
        title: "Apply a manifest".to_owned(),
        section: "/apply",
        body: html! {
            p.lead { "A manifest declares namespaces, schemas, templates, topics and \
                subscriptions. You see a plan first; nothing changes until you apply it." }
            (fields(shared, manifest))
            div.actions {
                (form::link(export, &[], "/apply", "Export as a manifest"))
                (form::link(expect_op(("", "drift")), &[], "/apply", "Show drift"))
            }
        },
        commands: vec!["danube ctl apply -f manifest.yaml --dry-run".to_owned()],
        ..ConsolePage::default()
    }
}

fn fields(shared: &ConsoleState, manifest: &str) -> Html {
    html! {
        form.fields method="post" action="/apply" {
            (form::csrf_field(shared))
            div.field {
                label for="manifest" { "Manifest, in YAML or JSON" }
                textarea #manifest name="manifest" rows="14" spellcheck="false"
                required placeholder=(EXAMPLE) { "\n" (manifest) }
            }
            div.actions { button.action type="submit" { "Plan" } }
        }
    }
}

/// Builds the page that shows what the submitted manifest would change.
///
/// # Errors
/// Fails if the manifest is missing or invalid.
pub(crate) async fn plan(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    let manifest = request.field("manifest").ok_or_else(|| {
        ConsoleError::invalid("the manifest is empty").with_remedy("go back and paste one")
    })?;
    let dry_run_arguments = json!({"manifest": manifest, "dry_run": true});
    let op = expect_op(("", "apply"));
    let OpResult { data, command: line } =
        shared.admin.read::<Plan>(("", "apply"), dry_run_arguments).await?;
    let arguments = crate::admin::arguments(json!({"manifest": manifest}));
    let is_secret = op.holds_secret("manifest", &arguments["manifest"]);
    let summary = &data.summary;
    let changes = summary.create + summary.update + summary.prune;
    let body = html! {
        p.lead {
            @if data.refused { (chip(StatusLevel::Bad, "Cannot be applied")) }
            @else if changes == 0 { (chip(StatusLevel::Good, "Nothing to do")) }
            @else { (chip(StatusLevel::Info, "Planned")) }
            " " (summary.create) " to create, " (summary.update) " to update, " (summary.prune)
            " to prune, "
            (summary.unchanged) " unchanged"
            @if summary.conflict + summary.blocked > 0 {
                ", " (summary.conflict) " in conflict, " (summary.blocked) " blocked"
            }
            ". Owner: " (data.owner) "."
        }
        ol.plan { @for item in &data.items { (plan_item(item)) } }
        @if !data.undeclared.is_empty() {
            p.quiet {
                (count(data.undeclared.len() as u64, "object", "objects"))
                " no longer declared by this owner: " (data.undeclared.join(", ")) ". "
                code { "danube ctl apply --prune" } " removes them."
            }
        }
        @if changes > 0 && !data.refused {
            form method="post" action=(form::path(op)) {
                (form::csrf_field(shared))
                (form::hidden_arguments(shared, op, &arguments))
                input type="hidden" name="then" value="/topics";
                div.actions {
                    @if shared.access == Access::On { button.action type="submit" { "Apply" } }
                    @else {
                        span.notice { "The console is read-only. Apply the manifest in a shell." }
                    }
                }
            }
        }
        h2 { "Manifest" }
        @if is_secret { (form::secrets_omitted()) }
        (fields(shared, if is_secret { "" } else { manifest }))
    };
    Ok(ConsolePage {
        title: "Plan".to_owned(),
        section: "/apply",
        breadcrumbs: vec![("Apply".to_owned(), "/apply".to_owned())],
        body,
        commands: vec![line, op.command_line(&arguments)],
        ..ConsolePage::default()
    })
}

fn plan_item(item: &PlanItem) -> Html {
    let (level, sign) = match item.action.as_str() {
        "create" => (StatusLevel::Good, "+"),
        "update" => (StatusLevel::Info, "~"),
        "prune" => (StatusLevel::Bad, "−"),
        "conflict" | "blocked" => (StatusLevel::Bad, "!"),
        _ => (StatusLevel::Info, "="),
    };
    html! {
        li class={ "plan-" (item.action) } {
            p {
                span.sign aria-hidden="true" { (sign) } " "
                @if item.action == "unchanged" { span.quiet { "unchanged" } }
                @else { (chip(level, &item.action)) }
                " " (item.kind) " " strong { (item.name) }
                @if let Some(at) = &item.at { span.quiet { " (" (at) ")" } }
            }
            @if !item.fields.is_empty() {
                ul { @for field in &item.fields { li { (change(field)) } } }
            }
            @if let Some(why) = &item.why { p { (sentence(why)) } }
            @for warning in &item.warnings {
                p { (chip(StatusLevel::Warn, "Warning")) " " (sentence(warning)) }
            }
        }
    }
}

fn change(field: &Field) -> Html {
    let shown = |value: &Option<Value>| match value {
        None => "not set".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    html! {
        code { (field.field) } ": "
        @if field.old.is_some() { del { (shown(&field.old)) } " → " }
        ins { (shown(&field.new)) }
    }
}
