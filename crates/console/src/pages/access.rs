//! The Access page: roles, role bindings and tokens.

use crate::admin::{OpResult, expect_op};
use crate::display::{StatusLevel, chip};
use crate::form::{self, button};
use crate::layout::ConsolePage;
use crate::links::{table_header, topic};
use crate::model::{Binding, Identity, Role};
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

const HERE: &str = "/access";

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    let who = request.query("who");
    let on = request.query("on");
    let arguments = json!({"principal": who, "on": on});
    let OpResult { data: bindings, command: line } =
        shared.admin.read::<Vec<Binding>>(("security bindings", "list"), arguments).await?;
    let roles = shared.admin.read::<Vec<Role>>(("security roles", "list"), json!({})).await?;
    let identity = shared.admin.read::<Identity>(("security", "whoami"), json!({})).await?;
    let body = html! {
        @if identity.data.principal.is_none() {
            div.notice.warn { p {
                strong { "Authentication is off." }
                " Every client has full access. These roles and bindings apply once the \
                 broker is started with "
                code { "--auth-mode auto-tls" } " or " code { "tls" } "."
            } }
        }
        (search(who, on))
        @if bindings.is_empty() {
            p.notice {
                @if who.or(on).is_some() {
                    "No role bindings match this search."
                } @else { "There are no role bindings yet." }
            }
        } @else { (table(shared, &bindings, &roles.data)) }
        div.actions {
            (form::link(
                expect_op(("security bindings", "create")),
                &[
                    ("principal_name", who.unwrap_or_default()),
                    ("resource", on.unwrap_or_default())
                ],
                HERE,
                "Grant a role"
            ))
            (form::link(
                expect_op(("security", "check")),
                &[("principal", who.unwrap_or_default()), ("resource", on.unwrap_or_default())],
                HERE,
                "Check a permission"
            ))
            (form::link(expect_op(("security tokens", "issue")), &[], HERE, "Issue a token"))
            (form::link(expect_op(("security tokens", "revoke")), &[], HERE, "Revoke tokens …"))
        }
        h2 { "Roles" }
        (table_of_roles(shared, &roles.data))
        div.actions {
            (form::link(expect_op(("security roles", "create")), &[], HERE, "Create a role"))
        }
    };
    Ok(ConsolePage {
        title: "Access".to_owned(),
        section: HERE,
        body,
        commands: vec![line, roles.command],
        ..ConsolePage::default()
    })
}

fn search(who: Option<&str>, on: Option<&str>) -> Html {
    html! {
        form.search method="get" action=(HERE) {
            div {
                label for="who" { "Principal" } input #who type="search" name="who"
                value=[who] placeholder="ann" autocomplete="off" spellcheck="false";
            }
            div {
                label for="on" { "Topic or namespace" } input #on type="search" name="on"
                value=[on] placeholder="/agents/tasks" autocomplete="off" spellcheck="false";
            }
            button.action type="submit" { "Search" }
        }
    }
}

fn table(shared: &ConsoleState, bindings: &[Binding], roles: &[Role]) -> Html {
    let permissions = |name: &str| {
        let role = roles.iter().find(|role| role.name == name);
        role.map(|role| role.permissions.join(", "))
    };
    html! {
        table.cards {
            (table_header(
                "Role bindings", &["Principal", "Roles", "Resource", "Binding", "Action"]
            ))
            tbody { @for binding in bindings {
                tr {
                    th scope="row" {
                        (binding.principal_name)
                        span.under {
                            @if binding.principal_type == "user" { "user" }
                            @else { "service account" }
                        }
                    }
                    td.chips data-label="Roles" {
                        @for name in &binding.role_names {
                            span title=[permissions(name)] { (name) } " "
                        }
                    }
                    td data-label="Resource" { (binding_scope(binding)) }
                    td data-label="Binding" { (binding.id) }
                    td data-label="Action" {
                        (button(
                            shared,
                            expect_op(("security bindings", "delete")),
                            &[
                                ("id", &binding.id),
                                ("scope", &binding.scope),
                                ("resource", &binding.resource_name)
                            ],
                            HERE,
                            "Delete …"
                        ))
                    }
                }
            } }
        }
    }
}

/// Renders the scope of a role binding. A topic name without a wildcard links to its page.
fn binding_scope(binding: &Binding) -> Html {
    let name = &binding.resource_name;
    html! {
        @match binding.scope.as_str() {
            "cluster" => "whole cluster",
            "namespace" => { "all topics in " (name) },
            _ if name.contains('*') => (name),
            _ => (topic(name)),
        }
    }
}

fn table_of_roles(shared: &ConsoleState, roles: &[Role]) -> Html {
    html! {
        table.cards {
            (table_header("Roles", &["Role", "Permissions", "Action"]))
            tbody { @for role in roles {
                tr {
                    th scope="row" { (role.name) }
                    td data-label="Permissions" { (role.permissions.join(", ")) }
                    td data-label="Action" {
                        @if role.system { (chip(StatusLevel::Info, "built in")) }
                        @else {
                            (button(
                                shared,
                                expect_op(("security roles", "delete")),
                                &[("name", &role.name)],
                                HERE,
                                "Delete …"
                            ))
                        }
                    }
                }
            } }
        }
    }
}
