//! The Replication section of the Cluster page and of a topic's page.

use crate::broker_names::BrokerNames;
use crate::display::{StatusLevel, bytes, chip, number};
use crate::links::{number_cell, table_header};
use crate::model::{ClusterReplication, LogCopy, ReplicaHost, ReplicatedLog, TopicReplication};
use maud::{Html, html};

const ABSENT: &str = "—";

pub(super) fn of_cluster(replication: &ClusterReplication, names: &BrokerNames) -> Html {
    section(&html! {
        @if let Some(why) = &replication.why_inactive { p { "Nothing is replicated: " (why) "." } }
        @for log in &replication.logs {
            (heading(log, names))
            p { "It survives " (log.survives) "." }
            (copies(log, names))
        }
        @if !replication.hosts.is_empty() { (hosts(&replication.hosts, names)) }
    })
}

/// Renders nothing for a topic that stores no messages or is in remote storage.
pub(super) fn of_topic(replication: &TopicReplication, names: &BrokerNames) -> Html {
    let TopicReplication { survives, warning, logs } = replication;
    if warning.is_none() && logs.is_empty() {
        return html! {};
    }
    section(&html! {
        @if let Some(warning) = warning { p { "This topic is " (names.in_text(warning)) "." } }
        @if !logs.is_empty() { p { "It now survives " (survives) "." } }
        @for log in logs { (heading(log, names)) (copies(log, names)) }
    })
}

fn section(content: &Html) -> Html {
    html! { section aria-labelledby="replication" { h2 #replication { "Replication" } (content) } }
}

fn heading(log: &ReplicatedLog, names: &BrokerNames) -> Html {
    let lag = log.lag_ms.map_or("unknown".to_owned(), |ms| format!("{} ms", number(ms)));
    html! {
        h3 { "Log of broker " (names.name(&log.owner)) }
        p.quiet { "Replication lag: " (lag) }
    }
}

fn copies(log: &ReplicatedLog, names: &BrokerNames) -> Html {
    let caption = format!("Copies of the log of broker {}", names.name(&log.owner));
    html! {
        table.cards {
            (table_header(
                &caption, &["Copy on", "Zone", "State", "#Entries behind", "#To fetch", "#Disk"]
            ))
            tbody { @for copy in &log.copies { (copy_row(copy, names)) } }
        }
    }
}

fn copy_row(copy: &LogCopy, names: &BrokerNames) -> Html {
    let (level, label, responds) = match copy.state.as_str() {
        "in_sync" => (StatusLevel::Good, "In sync", true),
        "catching_up" => (StatusLevel::Warn, "Catching up", true),
        "unavailable" => (StatusLevel::Bad, "Unavailable", false),
        _ => (StatusLevel::Warn, "Unknown", false),
    };
    let cell = |label, value: Option<String>| {
        number_cell(label, value.as_deref().filter(|_| responds).unwrap_or(ABSENT))
    };
    html! {
        tr {
            th scope="row" { (names.name(&copy.broker_id)) }
            td data-label="Zone" { (copy.zone.as_deref().unwrap_or(ABSENT)) }
            td.chips data-label="State" {
                (chip(level, label))
                @if let Some(why) = &copy.why { span.under { (names.in_text(why)) } }
            }
            (cell("Entries behind", Some(number(copy.lag_entries))))
            (cell("To fetch", Some(bytes(copy.missing_bytes))))
            (cell("Disk", copy.disk_bytes.map(bytes)))
        }
    }
}

fn hosts(hosts: &[ReplicaHost], names: &BrokerNames) -> Html {
    html! {
        h3 { "Replicas on each broker" }
        table.cards {
            (table_header(
                "Disk use and repairs",
                &["Broker", "Zone", "#Replicas", "#Disk", "#Scrubbed", "#Repairs"]
            ))
            tbody { @for host in hosts { tr {
                th scope="row" { (names.name(&host.broker_id)) }
                td data-label="Zone" { (host.zone.as_deref().unwrap_or(ABSENT)) }
                (number_cell("Replicas", &number(host.replicas)))
                (number_cell("Disk", &bytes(host.disk_bytes)))
                (number_cell("Scrubbed", &bytes(host.scrubbed_bytes)))
                (number_cell("Repairs", &number(host.repairs)))
            } } }
        }
    }
}
