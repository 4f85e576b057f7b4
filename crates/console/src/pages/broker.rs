//! The Broker page: status, connections, recent warnings and addresses.

use super::charts;
use crate::access::Access;
use crate::admin::{OpResult, expect_op};
use crate::broker_names::BrokerNames;
use crate::chart::Unit;
use crate::display::{StatusLevel, bytes, chip, count, number, span, table_time, time};
use crate::form;
use crate::layout::ConsolePage;
use crate::links::{self, number_cell, table_header};
use crate::model::{BrokerOverview, Cluster, Connection, ConnectionList, LogLine};
use crate::problem::ConsoleError;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

/// Number of recent warnings shown.
const WARNINGS: u32 = 10;
/// Maximum number of connections shown.
const CONNECTIONS: u32 = 20;

pub(super) async fn show(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let cluster: OpResult<Cluster> = shared.admin.read(("cluster", "status"), json!({})).await?;
    let status: OpResult<BrokerOverview> =
        shared.admin.read(("", "overview"), json!({"limit": 0})).await?;
    let arguments = json!({"level": "warn", "limit": WARNINGS});
    let logged: OpResult<Vec<LogLine>> = shared.admin.read(("brokers", "logs"), arguments).await?;
    let arguments = json!({"limit": CONNECTIONS});
    let connected: OpResult<ConnectionList> =
        shared.admin.read(("brokers", "connections"), arguments).await?;
    let specs = [
        ("Connections", Unit::Count, None, "danube_connections"),
        ("Memory", Unit::Bytes, None, "process_resident_memory_bytes"),
    ];
    let live = html! {
        (summary(shared, &cluster.data, &status.data))
        (charts::of_broker(shared, status.data.now, &specs).await?)
        (connections(&connected.data))
        (warnings(&logged.data))
    };
    Ok(ConsolePage {
        title: "Broker".to_owned(),
        section: "/broker",
        tabs: super::broker_tabs("/broker"),
        live: Some(live),
        body: html! {
            div.actions {
                (form::link(expect_op(("brokers", "logs")), &[], "/broker", "Search the log"))
            }
            (members(&cluster.data))
        },
        commands: vec![cluster.command, connected.command, logged.command],
        ..ConsolePage::default()
    })
}

fn summary(shared: &ConsoleState, cluster: &Cluster, data: &BrokerOverview) -> Html {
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
            div {
                dt { "Broker" }
                dd {
                    (BrokerNames::of(&cluster.brokers).name(&data.broker_id))
                    ", version " (data.version) ", " (cluster.mode)
                }
            }
            div {
                dt { "Uptime" }
                dd {
                    (span(data.now.saturating_sub(data.started_at))) ", since "
                    (time(data.started_at))
                }
            }
            div { dt { "On disk" } dd {
                (bytes(log.bytes)) " in " (count(log.files, "file", "files")) ", "
                @if log.failures == 0 { "no failed writes" }
                @else {
                    (chip(StatusLevel::Bad, &number(log.failures))) " failed writes since startup"
                }
            } }
            div { dt { "This console" } dd { (access) } }
        }
    }
}

fn connections(connected: &ConnectionList) -> Html {
    let shown = connected.connections.len() as u64;
    html! {
        section aria-labelledby="connections" {
            h2 #connections { "Connections" }
            table.cards {
                (table_header(
                    "Connections, sorted by messages in flight",
                    &["Address", "Client", "Since (UTC)", "#In flight", "Publishes to", "Consumes"],
                ))
                tbody { @for client in &connected.connections { (connection(client)) } }
            }
            @if connected.total > shown {
                p { (shown) " of " (number(connected.total)) " are shown." }
            }
        }
    }
}

fn connection(client: &Connection) -> Html {
    let more = |named: usize, total: u64| {
        let more = total.saturating_sub(named as u64);
        html! {
            @if total == 0 { "—" } @else if more > 0 {
                span.under { "and " (number(more)) " more" }
            }
        }
    };
    html! {
        tr {
            th scope="row" { (client.address) span.under { (client.principal) } }
            td data-label="Client" {
                (if client.wire.is_empty() { "no requests yet" } else { &client.wire })
                span.under { (client.client) }
            }
            td.word data-label="Since" { (table_time(client.since)) }
            (number_cell("In flight", &number(client.in_flight)))
            td data-label="Publishes to" {
                @for topic in &client.publishes { div { (links::topic(topic)) } }
                (more(client.publishes.len(), client.publishes_total))
            }
            td data-label="Consumes" {
                @for consumed in &client.consumes {
                    div {
                        (links::subscription(&consumed.topic, &consumed.subscription)) " of "
                        (consumed.topic)
                    }
                }
                (more(client.consumes.len(), client.consumes_total))
            }
        }
    }
}

fn warnings(lines: &[LogLine]) -> Html {
    html! {
        section aria-labelledby="warnings" {
            h2 #warnings { "Recent warnings" }
            @if lines.len() >= WARNINGS as usize {
                p { "The latest " (WARNINGS) " are shown. See " code { "danube ctl brokers logs" } }
            }
            @if lines.is_empty() {
                p { (chip(StatusLevel::Good, "None")) " The broker has logged no warnings." }
            }
            @else {
                table.cards {
                    (table_header("Warnings, newest first", &["Time (UTC)", "Level", "Message"]))
                    tbody { @for line in lines.iter().rev() {
                        tr {
                            td.word data-label="Time" { (table_time(line.at)) }
                            td.chips data-label="Level" {
                                (chip(
                                    if line.level == "ERROR" { StatusLevel::Bad }
                                    else { StatusLevel::Warn },
                                    &line.level.to_lowercase()
                                ))
                            }
                            td.long data-label="Message" {
                                (line.message)
                                @for (name, value) in &line.fields {
                                    span.under { (name) ": " (value) }
                                }
                            }
                        }
                    } }
                }
            }
        }
    }
}

fn members(cluster: &Cluster) -> Html {
    let names = BrokerNames::of(&cluster.brokers);
    html! {
        section aria-labelledby="brokers" {
            h2 #brokers { "Addresses" }
            table.cards {
                (table_header(
                    "Broker addresses",
                    &["Broker", "State", "Clients", "Admin API", "Metrics"],
                ))
                tbody { @for broker in &cluster.brokers {
                    tr {
                        th scope="row" {
                            (names.name(&broker.broker_id))
                            span.under { span.word { "ID " (broker.broker_id) } }
                        }
                        td data-label="State" { (broker.broker_status) }
                        td data-label="Clients" { code { (broker.broker_addr) } }
                        td data-label="Admin API" { code { (broker.admin_addr) } }
                        td data-label="Metrics" { code { (broker.metrics_addr) } }
                    }
                } }
            }
        }
    }
}
