//! The Edge page: forwarding to the cluster, and the MQTT listener.

use crate::admin::OpResult;
use crate::display::{StatusLevel, bytes, chip, count, number, span};
use crate::layout::ConsolePage;
use crate::model::{EdgeStatus, MqttStatus};
use crate::problem::ConsoleError;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

pub(super) async fn show(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let status: OpResult<EdgeStatus> = shared.admin.read(("edge", "status"), json!({})).await?;
    Ok(ConsolePage {
        title: "Broker".to_owned(),
        section: "/broker",
        tabs: super::broker_tabs("/edge"),
        live: Some(html! { (forwarding(&status.data)) (mqtt(status.data.mqtt.as_ref())) }),
        commands: vec![status.command],
        ..ConsolePage::default()
    })
}

fn forwarding(edge: &EdgeStatus) -> Html {
    let link = match (edge.connected, &edge.last_error) {
        (true, None) => chip(StatusLevel::Good, "Connected"),
        (true, Some(_)) => chip(StatusLevel::Warn, "Connected, with errors"),
        (false, _) => chip(StatusLevel::Bad, "Not connected"),
    };
    html! {
        section aria-labelledby="forwarding" {
            h2 #forwarding { "Forwarding" }
            @if let Some(name) = &edge.edge_name {
                dl.rows {
                    div { dt { "Edge" } dd { (name) } }
                    div { dt { "Cluster" } dd { (link) " " (edge.cluster_url) } }
                    div { dt { "Backlog" } dd {
                        (count(edge.backlog, "message", "messages")) ", "
                        (bytes(edge.backlog_bytes)) " of " (bytes(edge.max_bytes))
                        @if edge.backlog > 0 { "; the oldest has waited " (span(edge.oldest_ms)) }
                    } }
                    div { dt { "Since startup" } dd {
                        (number(edge.forwarded)) " forwarded, " (number(edge.dropped)) " dropped, "
                        (number(edge.dead_lettered)) " dead-lettered"
                    } }
                    @if let Some(why) = &edge.last_error {
                        div { dt { "Last error" } dd { (why) } }
                    }
                }
            } @else {
                p {
                    "This broker is not an edge. With " code { "--mode edge" }
                    ", a broker forwards a namespace to a cluster."
                }
            }
        }
    }
}

fn mqtt(listener: Option<&MqttStatus>) -> Html {
    html! {
        section aria-labelledby="mqtt" {
            h2 #mqtt { "MQTT" }
            @if let Some(mqtt) = listener {
                dl.rows {
                    div { dt { "Address" } dd { (mqtt.address) } }
                    div { dt { "Connections" } dd { (number(mqtt.connections)) } }
                    div { dt { "Since startup" } dd {
                        (number(mqtt.stored)) " stored, " (number(mqtt.unmapped))
                        " without a mapping, "
                        (number(mqtt.refused)) " refused"
                    } }
                    @if let Some(why) = &mqtt.last_error {
                        div { dt { "Last refusal" } dd { (why) } }
                    }
                }
            } @else {
                p { "The MQTT listener is off. Turn it on with " code { "--mqtt-addr" } "." }
            }
        }
    }
}
