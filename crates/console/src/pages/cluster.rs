//! The Cluster page: health, the load of each broker, topic moves in progress, replication and
//! backups.

use super::replication;
use crate::admin::{OpResult, expect_op};
use crate::display::{StatusLevel, chip, number, span};
use crate::form::{self, button};
use crate::layout::ConsolePage;
use crate::links::{self, number_cell, table_header};
use crate::model::{Backups, Cluster, LoadDistribution, MemberStatusRow, Moves};
use crate::problem::ConsoleError;
use crate::request::with_query;
use crate::state::ConsoleState;
use maud::{Markup, html};
use serde_json::json;

const HERE: &str = "/cluster";

pub(super) async fn show(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let (cluster, distribution, moves): (
        OpResult<Cluster>,
        OpResult<LoadDistribution>,
        OpResult<Moves>,
    ) = tokio::try_join!(
        shared.admin.read(("cluster", "status"), json!({})),
        shared.admin.read(("brokers", "balance"), json!({})),
        shared.admin.read(("brokers", "moves"), json!({})),
    )?;
    let is_standalone = cluster.data.mode == "standalone";
    let live = html! {
        (health(&cluster.data))
        @if !is_standalone {
            (brokers(shared, &cluster.data.members, &distribution.data))
            (moving(&moves.data))
        }
        @if let Some(state) = &cluster.data.replication { (replication::of_cluster(state)) }
        @if let Some(state) = &cluster.data.backup { (backups(state)) }
    };
    let body = html! { @if !is_standalone { div.actions {
        (form::link(expect_op(("brokers", "rebalance")), &[], HERE, "Rebalance topics"))
        (form::link(expect_op(("cluster", "load-manager")), &[], HERE, "Set up the load manager"))
        (form::link(expect_op(("cluster", "replication")), &[], HERE, "Set up replication"))
        (form::link(expect_op(("cluster", "add-node")), &[], HERE, "Add a broker"))
    } } };
    Ok(ConsolePage {
        title: "Cluster".to_owned(),
        section: HERE,
        live: Some(live),
        body,
        commands: vec![cluster.command, distribution.command, moves.command],
        ..ConsolePage::default()
    })
}

fn health(cluster: &Cluster) -> Markup {
    let level = match cluster.health.as_str() {
        "healthy" => StatusLevel::Good,
        "degraded" => StatusLevel::Warn,
        _ => StatusLevel::Bad,
    };
    html! {
        p { (chip(level, &cluster.health)) }
        @for finding in &cluster.findings {
            p { (finding.what) @if let Some(next) = &finding.next { span.under { (next) } } }
        }
    }
}

fn backups(state: &Backups) -> Markup {
    html! {
        section aria-labelledby="backups" {
            h2 #backups { "Backups" }
            @match &state.last_good {
                Some(good) => p {
                    "The last good backup is " (span(good.age_ms)) " old, at " (good.location) "."
                },
                None => p { "There is no backup." },
            }
            @if let Some(failure) = &state.last_failure {
                p { (chip(StatusLevel::Bad, "failed")) " " (failure.why) }
            }
            div.actions { (form::link(expect_op(("cluster", "backup")), &[], HERE, "Back up")) }
        }
    }
}

fn brokers(
    shared: &ConsoleState,
    members: &[MemberStatusRow],
    distribution: &LoadDistribution,
) -> Markup {
    html! {
        section aria-labelledby="brokers" {
            h2 #brokers { "Brokers" }
            table.cards {
                (table_header(
                    "Brokers",
                    &["Broker", "State", "Role", "#Topics", "#Local-only topics", "#Load", "Action"]
                ))
                tbody { @for member in members { (broker(shared, member, distribution)) } }
            }
        }
    }
}

fn broker(
    shared: &ConsoleState,
    member: &MemberStatusRow,
    distribution: &LoadDistribution,
) -> Markup {
    let id = member.broker_id.to_string();
    let load = distribution.brokers.iter().find(|entry| entry.broker_id == member.broker_id);
    let op_link = |op, field, label| form::link(expect_op(op), &[(field, &id)], HERE, label);
    let (level, action) = match member.state.as_str() {
        "active" => (StatusLevel::Good, op_link(("brokers", "unload"), "broker_id", "Drain …")),
        "silent" => (StatusLevel::Warn, html! {}),
        "away" if member.pinned > 0 => (
            StatusLevel::Bad,
            op_link(("topics", "force-move"), "broker_id", "Force-move its topics …"),
        ),
        "away" => (StatusLevel::Bad, op_link(("cluster", "remove-node"), "node_id", "Remove …")),
        _ => {
            let activate = expect_op(("brokers", "activate"));
            (StatusLevel::Info, button(shared, activate, &[("broker_id", &id)], HERE, "Activate"))
        }
    };
    html! {
        tr {
            th scope="row" { (id) span.under { (member.address) } }
            td.chips data-label="State" {
                (chip(level, &member.state)) span.under { (member.reason) }
            }
            td data-label="Role" { (member.role) }
            td.n data-label="Topics" {
                a href=(with_query(
                    &form::path(expect_op(("topics", "list"))), &[("broker", &id)]
                )) { (number(member.topics)) }
            }
            (number_cell("Local-only topics", &number(member.pinned)))
            (number_cell(
                "Load", &load.map_or("—".to_owned(), |entry| format!("{:.2}", entry.load))
            ))
            td data-label="Action" { (action) }
        }
    }
}

fn moving(moves: &Moves) -> Markup {
    html! {
        section aria-labelledby="moves" {
            h2 #moves { "Topic moves" }
            @if moves.moves.is_empty() { p { "No topics are being moved." } }
            @else {
                table.cards {
                    (table_header(
                        "Topics being moved to another broker",
                        &["Topic", "From", "To", "Since", "Waiting for"]
                    ))
                    tbody { @for topic_move in &moves.moves { tr {
                        th scope="row" { (links::topic(&topic_move.topic)) }
                        td data-label="From" { (topic_move.from) }
                        td data-label="To" { (topic_move.to) }
                        td data-label="Since" { (topic_move.since.as_deref().unwrap_or_default()) }
                        td data-label="Waiting for" { (topic_move.waits_for) }
                    } } }
                }
                @if moves.total > moves.moves.len() as u64 {
                    p { (number(moves.total)) " in total." }
                }
            }
        }
    }
}
