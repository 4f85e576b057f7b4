//! The Cluster page: health, the load of each broker, and topic moves in progress.

use crate::admin::{Answer, known};
use crate::form::{self, button};
use crate::layout::Page;
use crate::links::{self, figure, heads};
use crate::model::{Cluster, Moves, Spread, Standing};
use crate::problem::Problem;
use crate::request::with_query;
use crate::state::Shared;
use crate::words::{Level, chip, number};
use maud::{Markup, html};
use serde_json::json;

const HERE: &str = "/cluster";

pub(super) async fn show(shared: &Shared) -> Result<Page, Problem> {
    let (cluster, spread, moves): (Answer<Cluster>, Answer<Spread>, Answer<Moves>) = tokio::try_join!(
        shared.admin.read(("cluster", "status"), json!({})),
        shared.admin.read(("brokers", "balance"), json!({})),
        shared.admin.read(("brokers", "moves"), json!({})),
    )?;
    let is_alone = cluster.data.mode == "standalone";
    let live = html! {
        (health(&cluster.data))
        @if !is_alone {
            (brokers(shared, &cluster.data.members, &spread.data))
            (moving(&moves.data))
        }
    };
    let body = html! { @if !is_alone { div.actions {
        (form::link(known(("brokers", "rebalance")), &[], HERE, "Rebalance topics"))
        (form::link(known(("cluster", "load-manager")), &[], HERE, "Set up the load manager"))
        (form::link(known(("cluster", "add-node")), &[], HERE, "Add a broker"))
    } } };
    Ok(Page {
        title: "Cluster".to_owned(),
        section: HERE,
        live: Some(live),
        body,
        lines: vec![cluster.line, spread.line, moves.line],
        ..Page::default()
    })
}

fn health(cluster: &Cluster) -> Markup {
    let level = match cluster.health.as_str() {
        "healthy" => Level::Good,
        "degraded" => Level::Warn,
        _ => Level::Bad,
    };
    html! {
        p { (chip(level, &cluster.health)) }
        @for finding in &cluster.findings {
            p { (finding.what) @if let Some(next) = &finding.next { span.under { (next) } } }
        }
    }
}

fn brokers(shared: &Shared, members: &[Standing], spread: &Spread) -> Markup {
    html! {
        section aria-labelledby="brokers" {
            h2 #brokers { "Brokers" }
            table.cards {
                (heads("Brokers", &["Broker", "State", "Role", "#Topics", "#Local-only topics", "#Load", "Action"]))
                tbody { @for member in members { (broker(shared, member, spread)) } }
            }
        }
    }
}

fn broker(shared: &Shared, member: &Standing, spread: &Spread) -> Markup {
    let id = member.broker_id.to_string();
    let load = spread.brokers.iter().find(|it| it.broker_id == member.broker_id);
    let ask = |op, field, label| form::link(known(op), &[(field, &id)], HERE, label);
    let (level, action) = match member.state.as_str() {
        "active" => (Level::Good, ask(("brokers", "unload"), "broker_id", "Drain …")),
        "silent" => (Level::Warn, html! {}),
        "away" if member.pinned > 0 => {
            (Level::Bad, ask(("topics", "force-move"), "broker_id", "Force-move its topics …"))
        }
        "away" => (Level::Bad, ask(("cluster", "remove-node"), "node_id", "Remove …")),
        _ => {
            let activate = known(("brokers", "activate"));
            (Level::Calm, button(shared, activate, &[("broker_id", &id)], HERE, "Activate"))
        }
    };
    html! {
        tr {
            th scope="row" { (id) span.under { (member.address) } }
            td.chips data-label="State" { (chip(level, &member.state)) span.under { (member.reason) } }
            td data-label="Role" { (member.role) }
            td.n data-label="Topics" {
                a href=(with_query(&form::path(known(("topics", "list"))), &[("broker", &id)])) { (number(member.topics)) }
            }
            (figure("Local-only topics", &number(member.pinned)))
            (figure("Load", &load.map_or("—".to_owned(), |it| format!("{:.2}", it.load))))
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
                    (heads("Topics being moved to another broker", &["Topic", "From", "To", "Since", "Waiting for"]))
                    tbody { @for one in &moves.moves { tr {
                        th scope="row" { (links::topic(&one.topic)) }
                        td data-label="From" { (one.from) }
                        td data-label="To" { (one.to) }
                        td data-label="Since" { (one.since.as_deref().unwrap_or_default()) }
                        td data-label="Waiting for" { (one.waits_for) }
                    } } }
                }
                @if moves.total > moves.moves.len() as u64 { p { (number(moves.total)) " in total." } }
            }
        }
    }
}
