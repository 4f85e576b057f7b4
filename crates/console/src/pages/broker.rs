//! The Broker page: status, connections, recent warnings and addresses.

use super::charts;
use crate::access::Access;
use crate::admin::{Answer, known};
use crate::chart::Unit;
use crate::form;
use crate::layout::Page;
use crate::links::{self, figure, heads};
use crate::model::{Cluster, Connected, Connection, LogLine, Status};
use crate::problem::Problem;
use crate::state::Shared;
use crate::words::{Level, bytes, chip, count, moment, number, span, time};
use maud::{Markup, html};
use serde_json::json;

/// Number of recent warnings shown.
const WARNINGS: u32 = 10;
/// Maximum number of connections shown.
const CONNECTIONS: u32 = 20;

pub(super) async fn show(shared: &Shared) -> Result<Page, Problem> {
    let cluster: Answer<Cluster> = shared.admin.read(("cluster", "status"), json!({})).await?;
    let status: Answer<Status> = shared.admin.read(("", "overview"), json!({"limit": 0})).await?;
    let asked = json!({"level": "warn", "limit": WARNINGS});
    let logged: Answer<Vec<LogLine>> = shared.admin.read(("brokers", "logs"), asked).await?;
    let asked = json!({"limit": CONNECTIONS});
    let connected: Answer<Connected> = shared.admin.read(("brokers", "connections"), asked).await?;
    let drawn = [
        ("Connections", Unit::Count, None, "danube_connections"),
        ("Memory", Unit::Bytes, None, "process_resident_memory_bytes"),
    ];
    let live = html! {
        (facts(shared, &cluster.data, &status.data))
        (charts::of_broker(shared, status.data.now, &drawn).await?)
        (connections(&connected.data))
        (warnings(&logged.data))
    };
    Ok(Page {
        title: "Broker".to_owned(),
        section: "/broker",
        live: Some(live),
        body: html! {
            div.actions { (form::link(known(("brokers", "logs")), &[], "/broker", "Search the log")) }
            (members(&cluster.data))
        },
        lines: vec![cluster.line, connected.line, logged.line],
        ..Page::default()
    })
}

fn facts(shared: &Shared, cluster: &Cluster, data: &Status) -> Markup {
    let log = &data.log;
    let access = match shared.access {
        Access::On => {
            "read-write: users can make changes, limited by their permissions if authentication \
             is on"
        }
        Access::ReadOnly | Access::Off => "read-only: make changes in a shell",
    };
    html! {
        dl.rows {
            div { dt { "Broker" } dd { (data.broker_id) ", version " (data.version) ", " (cluster.mode) } }
            div { dt { "Uptime" } dd { (span(data.now.saturating_sub(data.started_at))) ", since " (time(data.started_at)) } }
            div { dt { "On disk" } dd {
                (bytes(log.bytes)) " in " (count(log.files, "file", "files")) ", "
                @if log.failures == 0 { "no failed writes" }
                @else { (chip(Level::Bad, &number(log.failures))) " failed writes since startup" }
            } }
            div { dt { "This console" } dd { (access) } }
        }
    }
}

fn connections(connected: &Connected) -> Markup {
    let shown = connected.connections.len() as u64;
    html! {
        section aria-labelledby="connections" {
            h2 #connections { "Connections" }
            table.cards {
                (heads(
                    "Connections, sorted by messages in flight",
                    &["Address", "Client", "Since (UTC)", "#In flight", "Publishes to", "Consumes"],
                ))
                tbody { @for one in &connected.connections { (connection(one)) } }
            }
            @if connected.total > shown { p { (shown) " of " (number(connected.total)) " are shown." } }
        }
    }
}

fn connection(one: &Connection) -> Markup {
    let more = |named: usize, total: u64| {
        let more = total.saturating_sub(named as u64);
        html! { @if total == 0 { "—" } @else if more > 0 { span.under { "and " (number(more)) " more" } } }
    };
    html! {
        tr {
            th scope="row" { (one.address) span.under { (one.principal) } }
            td data-label="Client" {
                (if one.wire.is_empty() { "no requests yet" } else { &one.wire })
                span.under { (one.client) }
            }
            td.word data-label="Since" { (moment(one.since)) }
            (figure("In flight", &number(one.in_flight)))
            td data-label="Publishes to" {
                @for topic in &one.publishes { div { (links::topic(topic)) } }
                (more(one.publishes.len(), one.publishes_total))
            }
            td data-label="Consumes" {
                @for known in &one.consumes {
                    div { (links::subscription(&known.topic, &known.subscription)) " of " (known.topic) }
                }
                (more(one.consumes.len(), one.consumes_total))
            }
        }
    }
}

fn warnings(lines: &[LogLine]) -> Markup {
    html! {
        section aria-labelledby="warnings" {
            h2 #warnings { "Recent warnings" }
            @if lines.is_empty() { p { (chip(Level::Good, "None")) " The broker has logged no warnings." } }
            @else {
                table.cards {
                    (heads("Warnings, newest first", &["Time (UTC)", "Level", "Message"]))
                    tbody { @for line in lines.iter().rev() {
                        tr {
                            td.word data-label="Time" { (moment(line.at)) }
                            td.chips data-label="Level" {
                                (chip(if line.level == "ERROR" { Level::Bad } else { Level::Warn }, &line.level.to_lowercase()))
                            }
                            td.long data-label="Message" {
                                (line.message)
                                @for (name, value) in &line.fields { span.under { (name) ": " (value) } }
                            }
                        }
                    } }
                }
            }
        }
    }
}

fn members(cluster: &Cluster) -> Markup {
    html! {
        section aria-labelledby="brokers" {
            h2 #brokers { "Addresses" }
            table.cards {
                (heads(
                    "Broker addresses",
                    &["Broker", "State", "Clients", "Admin API", "Metrics"],
                ))
                tbody { @for known in &cluster.brokers {
                    tr {
                        th scope="row" { (known.broker_id) }
                        td data-label="State" { (known.broker_status) }
                        td data-label="Clients" { code { (known.broker_addr) } }
                        td data-label="Admin API" { code { (known.admin_addr) } }
                        td data-label="Metrics" { code { (known.metrics_addr) } }
                    }
                } }
            }
        }
    }
}
