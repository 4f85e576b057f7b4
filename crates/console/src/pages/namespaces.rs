//! The namespace pages: the list of namespaces, and the limits on each one's topics.

use crate::admin::{OpResult, expect_op};
use crate::form::{self, button};
use crate::layout::ConsolePage;
use crate::links::table_header;
use crate::model::Limits;
use crate::problem::ConsoleError;
use crate::request::{path, with_query};
use crate::state::ConsoleState;
use maud::html;
use serde_json::json;

pub(super) async fn list(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, command: line } =
        shared.admin.read::<Vec<String>>(("namespaces", "list"), json!({})).await?;
    let body = html! {
        p.lead {
            "A namespace is the first segment of a topic name. Its limits apply to all its topics."
        }
        table.cards {
            (table_header("Namespaces", &["Namespace", "Limits"]))
            tbody { @for name in &data {
                tr {
                    th scope="row" {
                        a href=(with_query("/topics", &[("namespace", name)])) { (name) }
                    }
                    td.chips data-label="Limits" {
                        a href=(path(&["namespaces", name])) { "View limits" }
                    }
                }
            } }
        }
        div.actions {
            (form::link(
                expect_op(("namespaces", "create")), &[], "/namespaces", "Create a namespace"
            ))
        }
    };
    Ok(ConsolePage {
        title: "Namespaces".to_owned(),
        section: "/namespaces",
        body,
        commands: vec![line],
        ..ConsolePage::default()
    })
}

pub(super) async fn detail(shared: &ConsoleState, name: &str) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, command: line } =
        shared.admin.read::<Limits>(("namespaces", "policies"), json!({"namespace": name})).await?;
    let here = path(&["namespaces", name]);
    let body = html! {
        p { a href=(with_query("/topics", &[("namespace", name)])) { "Topics of this namespace" } }
        (super::topic::settings("Topic limits", &data.policies, true))
        div.actions {
            (form::link(
                expect_op(("namespaces", "set-policies")),
                &[("namespace", name)],
                &here,
                "Change the limits"
            ))
            (button(
                shared,
                expect_op(("namespaces", "delete")),
                &[("name", name)],
                "/namespaces",
                "Delete …"
            ))
        }
    };
    Ok(ConsolePage {
        title: name.to_owned(),
        section: "/namespaces",
        breadcrumbs: vec![("Namespaces".to_owned(), "/namespaces".to_owned())],
        body,
        commands: vec![line],
        ..ConsolePage::default()
    })
}
