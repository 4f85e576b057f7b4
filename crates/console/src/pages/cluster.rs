//! The Cluster page: health, the load of each broker, topic moves in progress, replication and
//! backups.

use super::replication;
use crate::admin::{OpResult, expect_op};
use crate::broker_names::BrokerNames;
use crate::display::{StatusLevel, chip, number, span};
use crate::form::{self, button};
use crate::layout::ConsolePage;
use crate::links::{self, number_cell, table_header};
use crate::model::{
    Backups, Cluster, ClusterReplication, LoadDistribution, MemberStatusRow, Moves,
};
use crate::problem::ConsoleError;
use crate::request::with_query;
use crate::state::ConsoleState;
use maud::{Html, html};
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
    let names = BrokerNames::of(&cluster.data.brokers);
    let live = html! {
        (health(&cluster.data, &names))
        @if !is_standalone {
            (brokers(shared, &cluster.data.members, &distribution.data, &names))
            (moving(&moves.data, &names))
        }
        @if let Some(state) = &cluster.data.replication { (replication::of_cluster(state, &names)) }
        @if let Some(state) = &cluster.data.backup { (backups(state)) }
        @if !is_standalone { (actions(cluster.data.replication.as_ref())) }
    };
    Ok(ConsolePage {
        title: "Cluster".to_owned(),
        section: HERE,
        live: Some(live),
        commands: vec![cluster.command, distribution.command, moves.command],
        ..ConsolePage::default()
    })
}

fn actions(replication: Option<&ClusterReplication>) -> Html {
    let (flag, switch) = if replication.is_some_and(|state| state.enabled) {
        ("disable", "Turn replication off …")
    } else {
        ("enable", "Turn replication on …")
    };
    let link = |op, label| form::link(expect_op(op), &[], HERE, label);
    html! {
        div.actions {
            (link(("brokers", "rebalance"), "Rebalance topics"))
            (link(("cluster", "load-manager"), "Load manager settings"))
            (form::link(expect_op(("cluster", "replication")), &[(flag, "true")], HERE, switch))
            (link(("cluster", "add-node"), "Add a broker"))
        }
    }
}

fn health(cluster: &Cluster, names: &BrokerNames) -> Html {
    let level = match cluster.health.as_str() {
        "healthy" => StatusLevel::Good,
        "degraded" => StatusLevel::Warn,
        _ => StatusLevel::Bad,
    };
    html! {
        p { (chip(level, &cluster.health)) }
        @for finding in &cluster.findings {
            p {
                (names.in_text(&finding.what))
                @if let Some(next) = &finding.next { span.under { (names.in_text(next)) } }
            }
        }
    }
}

fn backups(state: &Backups) -> Html {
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
    names: &BrokerNames,
) -> Html {
    html! {
        section aria-labelledby="brokers" {
            h2 #brokers { "Brokers" }
            table.cards {
                (table_header(
                    "Brokers",
                    &["Broker", "State", "Role", "#Topics", "#Local-only topics", "#Load", "Action"]
                ))
                tbody { @for member in members { (broker(shared, member, distribution, names)) } }
            }
        }
    }
}

fn broker(
    shared: &ConsoleState,
    member: &MemberStatusRow,
    distribution: &LoadDistribution,
    names: &BrokerNames,
) -> Html {
    let id = member.broker_id.to_string();
    let load = distribution.brokers.iter().find(|entry| entry.broker_id == member.broker_id);
    let op_link = |op, field, label| form::link(expect_op(op), &[(field, &id)], HERE, label);
    let (level, action) = match member.state.as_str() {
        "active" => (StatusLevel::Good, op_link(("brokers", "unload"), "broker_id", "Drain …")),
        "silent" => (StatusLevel::Warn, html! {}),
        "not_serving" => (StatusLevel::Bad, html! {}),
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
            th scope="row" {
                (names.name(&id))
                span.under { (member.address) " · " span.word { "ID " (id) } }
            }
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

fn moving(moves: &Moves, names: &BrokerNames) -> Html {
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
                        td data-label="From" { (names.name(&topic_move.from)) }
                        td data-label="To" { (names.name(&topic_move.to)) }
                        td data-label="Since" { (topic_move.since.as_deref().unwrap_or_default()) }
                        td data-label="Waiting for" { (names.in_text(&topic_move.waits_for)) }
                    } } }
                }
                @if moves.total > moves.moves.len() as u64 {
                    p { (number(moves.total)) " in total." }
                }
            }
        }
    }
}
