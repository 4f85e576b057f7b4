//! The schema pages: subjects, their versions, and a diff between two versions.

use crate::admin::{OpResult, expect_op};
use crate::display::table_time;
use crate::form;
use crate::layout::ConsolePage;
use crate::links::table_header;
use crate::model::{ListedVersion, Subject, Version};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, path, with_query};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

/// Number of leading characters of a schema fingerprint that are shown, which is enough to tell
/// versions apart.
const FINGERPRINT_LEN: usize = "sha256:".len() + 12;

pub(super) async fn list(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, command: line } =
        shared.admin.read::<Vec<Subject>>(("schemas", "list-subjects"), json!({})).await?;
    let body = html! {
        @if data.is_empty() {
            p.notice { "No schemas are registered. With a schema, a topic validates messages \
                before storing them, and the console can decode Avro and Protobuf." }
        } @else {
            table.cards {
                (table_header("Subjects", &["Subject", "Type", "#Latest version", "Compatibility"]))
            tbody { @for subject in &data {
                    tr {
                        th scope="row" {
                            a href=(path(&["schemas", &subject.subject])) { (subject.subject) }
                        }
                        td data-label="Type" { (subject.schema_type) }
                        td.n data-label="Latest version" { (subject.latest_version) }
                        td data-label="Compatibility" {
                            (describe_compatibility(&subject.compatibility_mode))
                        }
                    }
                } }
            }
        }
        @if shared.is_tenant() {
            p.quiet {
                "Begin the name of a new subject with your namespace, as in "
                code { (shared.namespace()) "/orders" } "."
            }
        }
        div.actions {
            (form::link(expect_op(("schemas", "register")), &[], "/schemas", "Register a schema"))
        }
    };
    Ok(ConsolePage {
        title: "Schemas".to_owned(),
        section: "/schemas",
        body,
        commands: vec![line],
        ..ConsolePage::default()
    })
}

pub(super) async fn detail(
    shared: &ConsoleState,
    request: &PageRequest,
    subject: &str,
) -> Result<ConsolePage, ConsoleError> {
    let arguments = json!({"subject": subject});
    let OpResult { data: versions, command: line } =
        shared.admin.read::<Vec<ListedVersion>>(("schemas", "versions"), arguments).await?;
    let latest = versions.iter().map(|entry| entry.version).max().unwrap_or(1);
    let version_param = |name| request.query(name).and_then(|text| text.parse::<u32>().ok());
    let new = version_param("new").unwrap_or(latest);
    let before = versions.iter().map(|entry| entry.version).filter(|entry| *entry < new).max();
    let old = version_param("old").or(before);
    let latest = version(shared, subject, new).await?;
    let older = match old {
        Some(old) if old != new => Some(version(shared, subject, old).await?),
        _ => None,
    };
    let here = path(&["schemas", subject]);
    let body = html! {
        p.lead {
            (latest.data.schema_type) " · "
            (describe_compatibility(&latest.data.compatibility_mode))
        }
        (table(&here, &versions))
        (compare_form(&here, &versions, old, new))
        @match &older {
            Some(older) => {
                h2 { "From version " (older.data.version) " to version " (latest.data.version) }
                (difference(
                    &pretty_definition(&older.data.definition),
                    &pretty_definition(&latest.data.definition)
                ))
            }
            None => {
                h2 { "Version " (latest.data.version) }
                pre.payload tabindex="0" { (pretty_definition(&latest.data.definition)) }
            }
        }
        div.actions {
            (form::link(
                expect_op(("schemas", "register")),
                &[("subject", subject), ("schema_type", &latest.data.schema_type)],
                &here,
                "Register a version"
            ))
            (form::link(
                expect_op(("schemas", "check")),
                &[("subject", subject), ("schema_type", &latest.data.schema_type)],
                &here,
                "Check compatibility"
            ))
            (form::link(
                expect_op(("schemas", "set-compatibility")),
                &[("subject", subject)],
                &here,
                "Set the compatibility mode"
            ))
            (form::link(
                expect_op(("schemas", "history")), &[("subject", subject)], &here, "History"
            ))
            (form::link(
                expect_op(("schemas", "delete")),
                &[("subject", subject)],
                "/schemas",
                "Delete a version …"
            ))
        }
    };
    Ok(ConsolePage {
        title: subject.to_owned(),
        section: "/schemas",
        breadcrumbs: vec![("Schemas".to_owned(), "/schemas".to_owned())],
        body,
        commands: vec![line, latest.command],
        ..ConsolePage::default()
    })
}

async fn version(
    shared: &ConsoleState,
    subject: &str,
    version: u32,
) -> Result<OpResult<Version>, ConsoleError> {
    shared.admin.read(("schemas", "get"), json!({"subject": subject, "version": version})).await
}

fn table(here: &str, versions: &[ListedVersion]) -> Html {
    html! {
        table.cards {
            (table_header(
                "Versions", &["Version", "Registered (UTC)", "By", "Description", "Fingerprint"]
            ))
            tbody { @for entry in versions.iter().rev() {
                tr {
                    th scope="row" {
                        a href=(with_query(
                            here, &[("new", &entry.version.to_string())]
                        )) { "version " (entry.version) }
                    }
                    td.word data-label="Registered" {
                        (table_time(entry.created_at.saturating_mul(1_000)))
                    }
                    td data-label="By" { (entry.created_by) }
                    td data-label="Description" { (entry.description) }
                    td data-label="Fingerprint" {
                        code title=(entry.fingerprint) {
                            (entry.fingerprint.get(..FINGERPRINT_LEN).unwrap_or(&entry.fingerprint))
                            "…"
                        }
                    }
                }
            } }
        }
    }
}

fn compare_form(here: &str, versions: &[ListedVersion], old: Option<u32>, new: u32) -> Html {
    let options = |chosen: Option<u32>| {
        html! {
            @for entry in versions {
                option value=(entry.version)
                selected[chosen == Some(entry.version)] { "version " (entry.version) }
            }
        }
    };
    html! {
        @if versions.len() > 1 {
            form.search method="get" action=(here) {
                div { label for="old" { "From" } select #old name="old" { (options(old)) } }
                div { label for="new" { "To" } select #new name="new" { (options(Some(new))) } }
                button.action type="submit" { "Compare" }
            }
        }
    }
}

/// Describes a subject's compatibility mode.
fn describe_compatibility(mode: &str) -> Html {
    match mode {
        "none" => html! { "no compatibility check" },
        mode => html! { "new versions must be " strong { (mode) } " compatible" },
    }
}

/// Pretty-prints a JSON schema definition so that it can be compared line by line. Other formats
/// are returned unchanged.
fn pretty_definition(definition: &str) -> String {
    match serde_json::from_str::<Value>(definition) {
        Ok(_) => crate::payload::pretty_print(definition),
        Err(_) => definition.to_owned(),
    }
}

/// Renders a line diff, with changes marked by `+` and `-` as well as by colour.
fn difference(old: &str, new: &str) -> Html {
    let diff = TextDiff::from_lines(old, new);
    html! {
        @if old == new { p.quiet { "The two versions are the same." } }
        pre.payload.diff tabindex="0" {
            @for change in diff.iter_all_changes() {
                @let text = change.value().trim_end_matches('\n');
                @match change.tag() {
                    ChangeTag::Delete => { del { "- " (text) } "\n" }
                    ChangeTag::Insert => { ins { "+ " (text) } "\n" }
                    ChangeTag::Equal => { "  " (text) "\n" }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_is_marked_with_signs_and_escaped() {
        let shown = difference("a\nb\n", "a\n<b>\n").into_string();
        assert!(shown.contains("  a\n<del>- b</del>\n<ins>+ &lt;b&gt;</ins>"), "{shown}");
        assert!(difference("a", "a").into_string().contains("the same"));
    }
}
