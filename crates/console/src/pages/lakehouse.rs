//! The Lakehouse page: the lag of each export, and the exporters that brokers run.

use crate::admin::OpResult;
use crate::broker_names::BrokerNames;
use crate::display::{StatusLevel, capitalize, chip, count, number};
use crate::layout::ConsolePage;
use crate::links::{self, number_cell, table_header};
use crate::model::{ExporterProcess, LakehouseStatus};
use crate::problem::ConsoleError;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

pub(super) async fn show(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let status: OpResult<LakehouseStatus> =
        shared.admin.read(("lakehouse", "status"), json!({})).await?;
    let data = &status.data;
    let has_brokers = !data.exporters.is_empty() || !data.unresponsive_brokers.is_empty();
    let names = BrokerNames::read_if(has_brokers, shared).await;
    let live = html! { (exporters(&data.exporters, &names)) (exports(data, &names)) };
    Ok(ConsolePage {
        title: "Broker".to_owned(),
        section: "/broker",
        tabs: super::broker_tabs("/lakehouse"),
        live: Some(live),
        commands: vec![status.command],
        ..ConsolePage::default()
    })
}

fn exporters(processes: &[ExporterProcess], names: &BrokerNames) -> Html {
    let level = |state: &str| match state {
        "running" => StatusLevel::Good,
        "restarting" => StatusLevel::Bad,
        _ => StatusLevel::Info,
    };
    html! {
        section aria-labelledby="exporters" {
            h2 #exporters { "Exporters" }
            @if processes.is_empty() {
                p {
                    "No broker runs an exporter. Set " code { "DANUBE_LAKEHOUSE_CONFIG" }
                    ", or run "
                    code { "danube-lakehouse" } " on its own."
                }
            } @else {
                table.cards {
                    (table_header(
                        "Exporters that brokers run", &["Broker", "State", "#Restarts", "Last exit"]
                    ))
                    tbody { @for process in processes { tr {
                        th scope="row" { (names.name(&process.broker_id)) }
                        td.chips data-label="State" {
                            (chip(level(&process.state), &capitalize(&process.state)))
                        }
                        (number_cell("Restarts", &number(process.restarts)))
                        td data-label="Last exit" { (process.last_exit.as_deref().unwrap_or("—")) }
                    } } }
                }
            }
        }
    }
}

fn exports(status: &LakehouseStatus, names: &BrokerNames) -> Html {
    let shown = status.exports.len() as u64;
    html! {
        section aria-labelledby="exports" {
            h2 #exports { "Exported topics" }
            @for broker in &status.unresponsive_brokers {
                p {
                    (chip(StatusLevel::Warn, "Incomplete")) " Broker " (names.name(broker))
                    " does not respond, so its topics are omitted."
                }
            }
            @if shown == 0 { p { "No topic is exported." } }
            @else {
                p {
                    (count(status.lag, "message is", "messages are"))
                    " not yet committed to a table."
                }
                table.cards {
                    (table_header(
                        "Exported topics, sorted by lag",
                        &["Topic", "Subscription", "#Cursor", "#Lag"]
                    ))
                    tbody { @for export in &status.exports { tr {
                        th scope="row" { (links::topic(&export.topic)) }
                        td data-label="Subscription" {
                            (links::subscription(&export.topic, &export.subscription))
                        }
                        (number_cell("Cursor", &number(export.cursor)))
                        (number_cell("Lag", &number(export.lag)))
                    } } }
                }
                @if status.total > shown {
                    p { (shown) " of " (number(status.total)) " are shown." }
                }
            }
        }
    }
}
