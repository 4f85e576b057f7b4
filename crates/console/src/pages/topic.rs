//! The pages of one topic: its status (intent, rates, subscriptions, blocked messages, partitions)
//! and its settings.

use super::{TopicTabs, breadcrumbs_above, charts, replication, topics, workers};
use crate::admin::{OpResult, expect_op};
use crate::broker_names::BrokerNames;
use crate::display::{
    StatusLevel, about, chip, describe_status, describe_subscription_type, durability,
    intent_description, intent_label, number, rate, sentence, time_of_day,
};
use crate::form;
use crate::layout::ConsolePage;
use crate::links::{self, number_cell, partition, table_header};
use crate::model::{
    BrokerOverview, Setting, Subscription, Topic, TopicExplanation, TopicRow, TopicStats,
};
use crate::problem::ConsoleError;
use crate::request::{topic_path, with_query};
use crate::state::ConsoleState;
use danube_ops::Op;
use maud::{Html, html};
use serde_json::json;
use std::collections::BTreeMap;

pub(super) async fn show(shared: &ConsoleState, name: &str) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, command: line } = describe(shared, name).await?;
    // The search matches substrings. Sorting by name puts the exact match among the first rows.
    let arguments = json!({"search": name, "sort": "name", "limit": 5});
    let status: OpResult<BrokerOverview> = shared.admin.read(("", "overview"), arguments).await?;
    let parts = match data.partitions.as_slice() {
        [_] => Vec::new(),
        _ => topics::partitions(shared, name).await?,
    };
    let row = status.data.rows.iter().find(|row| row.topic == data.topic);
    let figures = row.map(|row| row.figures.clone()).unwrap_or_default();
    let charts = charts::of_topic(shared, status.data.now, &data, &figures).await?;
    let has_copies = data.replication.as_ref().is_some_and(|state| !state.logs.is_empty());
    let names = BrokerNames::read_if(has_copies, shared).await;
    let live = html! {
        (super::pause::notice(&data))
        @if data.has_task_intent() { (super::depth::no_worker_notice(&figures)) }
        (super::depth::held_notice(&data.topic, &figures))
        (summary(&data, &charts, &figures, row.map_or(0, |row| row.dead_letters)))
        (subscriptions(&data))
        (failing(&data))
        @if !parts.is_empty() { (partitions(&data, &parts)) }
        @if let Some(state) = &data.replication { (replication::of_topic(state, &names)) }
    };
    Ok(ConsolePage {
        title: data.topic.clone(),
        section: "/topics",
        breadcrumbs: breadcrumbs_above(name),
        tabs: TopicTabs::of(&data).tabs("Status"),
        live: Some(live),
        body: next_steps(shared, &data),
        commands: vec![line],
        ..ConsolePage::default()
    })
}

/// Runs `topics describe` for the topic `name`.
pub(super) async fn describe(
    shared: &ConsoleState,
    name: &str,
) -> Result<OpResult<Topic>, ConsoleError> {
    shared.admin.read(("topics", "describe"), json!({"topic": name})).await
}

/// Renders the summary on a topic's status page: its intent (settings preset), durability
/// guarantee, charts and counters.
fn summary(data: &Topic, charts: &Html, figures: &TopicStats, dead_letters: u64) -> Html {
    let stored: u64 = data.partitions.iter().map(|part| part.messages()).sum();
    html! {
        p.lead {
            @match &data.intent {
                Some(entry) => {
                    strong { (intent_label(&entry.intent)) } ". "
                    (intent_description(&entry.intent))
                },
                None => "Created without an intent.",
            }
            @if data.is_reliable() { " An acknowledged publish " } @else { " Its messages are " }
            (durability(&data.delivery, &data.wal_sync_mode, &data.persistence)) "."
        }
        (charts)
        @if let Some(depth) = figures.depth.as_ref().filter(|_| data.is_reliable()) {
            dl.tiles { (super::depth::tiles(depth)) }
        }
        dl.tiles {
            @if data.is_reliable() {
                div {
                    dt { "Messages stored" }
                    dd { a href=(topic_path(&data.topic, &["messages"])) { (number(stored)) } }
                }
            }
            @if let Some(path) = data.dead_letter_topic().map(
                |name| topic_path(&name, &["dead-letters"])
            ) {
                div { dt { "Dead letters" } dd { a href=(path) { (number(dead_letters)) } } }
            }
            div { dt { "Producers" } dd { (number(figures.producers)) } }
            div {
                dt { "Consumers" }
                dd { a href=(workers::path_of(&data.topic)) { (number(figures.consumers)) } }
            }
            @if let Some(ms) = figures.drain_ms {
                div { dt { "Time to drain" } dd { (about(ms)) } }
            }
        }
    }
}

fn subscriptions(data: &Topic) -> Html {
    let mut by_name: BTreeMap<&str, Vec<&Subscription>> = BTreeMap::new();
    for entry in &data.subscriptions {
        by_name.entry(&entry.name).or_default().push(entry);
    }
    html! {
        section aria-labelledby="subscriptions" {
            h2 #subscriptions { "Subscriptions" }
            @if by_name.is_empty() && data.has_task_intent() {
                p.notice { "No subscriptions yet. " (links::start_worker(&data.topic)) }
            } @else if by_name.is_empty() {
                p.notice {
                    "No subscriptions yet. A consumer creates its subscription when it first \
                     connects: "
                    (links::consume(&data.topic, "my-service"))
                }
            } @else {
                table.cards {
                    (table_header(
                        "Subscriptions and their delivery status",
                        &[
                            "Subscription",
                            "#Backlog",
                            "#In flight",
                            "#Retrying",
                            "#Blocked",
                            "#Consumers",
                            "Status"
                        ],
                    ))
                    tbody { @for (name, parts) in &by_name { (subscription(data, name, parts)) } }
                }
            }
        }
    }
}

/// Renders the table row of a subscription: totals over all partitions, and the most urgent status
/// among them.
fn subscription(data: &Topic, name: &str, parts: &[&Subscription]) -> Html {
    let sum = |of: fn(&Subscription) -> u64| number(parts.iter().map(|part| of(part)).sum());
    let connected =
        |part: &Subscription| part.consumers.iter().filter(|consumer| consumer.connected).count();
    let Some(urgent) = parts.iter().max_by_key(|part| describe_status(&part.why_code).level) else {
        return html! {};
    };
    let why = describe_status(&urgent.why_code);
    let same_status = parts.iter().filter(|part| part.why_code == urgent.why_code).count();
    html! {
        tr {
            th scope="row" {
                (links::subscription(&data.topic, name))
                span.under title=(describe_subscription_type(&urgent.r#type)) {
                    (urgent.r#type)
                    @if urgent.ordered { ", ordered" }
                    @if !urgent.filter.is_empty() { ", filtered" }
                }
            }
            (number_cell("Backlog", &sum(|part| part.backlog)))
            (number_cell("In flight", &sum(|part| part.in_flight)))
            (number_cell("Retrying", &sum(|part| part.waiting)))
            (number_cell("Blocked", &sum(|part| part.blocked)))
            td.n data-label="Consumers" {
                (parts.iter().map(|part| connected(part)).max().unwrap_or(0))
            }
            td.chips data-label="Status" {
                (chip(why.level, why.label))
                @if same_status < parts.len() {
                    " on " (same_status) " of " (parts.len()) " partitions"
                }
                @if why.level != StatusLevel::Good { span.under { (sentence(&urgent.why)) } }
            }
        }
    }
}

fn failing(data: &Topic) -> Html {
    let all = data
        .subscriptions
        .iter()
        .flat_map(|entry| entry.failing.iter().map(move |failing| (entry, failing)));
    let blocked: Vec<_> = all.filter(|(_, failing)| failing.blocked).collect();
    let shown = blocked.len() as u64;
    let total: u64 = data.subscriptions.iter().map(|entry| entry.blocked).sum();
    html! {
        @if !blocked.is_empty() {
            section aria-labelledby="blocked" {
                h2 #blocked { "Blocked keys and messages" }
                @if shown < total { p { (number(shown)) " of " (number(total)) " are shown." } }
                table.cards {
                    (table_header(
                "Blocking messages",
                &["Message", "Key", "Subscription", "Since", "#Attempts", "Last reason"],
            ))
                    tbody {
                        @for (entry, failing) in blocked {
                            tr {
                                th scope="row" { (links::message(&entry.topic, failing.offset)) }
                                (links::key(failing.key.as_deref()))
                                td data-label="Subscription" {
                                    (links::subscription(&entry.topic, &entry.name))
                                }
                                td data-label="Since" {
                                    @match failing.blocked_since {
                                        Some(at) => (time_of_day(at)),
                                        None => "before the last restart",
                                    }
                                }
                                td.n data-label="Attempts" { (failing.attempts) }
                                td data-label="Reason" { (failing.reason) }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// Renders a topic's action buttons, and a hint on publishing if the topic is empty.
fn next_steps(shared: &ConsoleState, data: &Topic) -> Html {
    let here = topic_path(&data.topic, &[]);
    let topic = [("topic", data.topic.as_str())];
    let is_new = data.is_reliable() && data.partitions.iter().all(|part| part.next_offset == 0);
    html! {
        @if is_new {
            p.notice { "This topic is empty. Send a message: " (links::produce(&data.topic)) }
        }
        div.actions {
            @if data.intent.as_ref().is_some_and(|entry| entry.intent == "task_queue") {
                a.action href=(with_query("/tasks", &[("queue", &data.topic)])) { "View its tasks" }
            }
            (form::link(expect_op(("topics", "publish")), &topic, &here, "Publish a message"))
            (form::link(
                expect_op(("topics", "create-subscription")), &topic, &here, "Create a subscription"
            ))
            (super::pause::toggle(shared, data, None))
        }
    }
}

fn partitions(data: &Topic, rows: &[TopicRow]) -> Html {
    html! {
        section aria-labelledby="partitions" {
            h2 #partitions { "Partitions" }
            table.cards {
                (table_header(
                    "Partition statistics",
                    &[
                        "Partition",
                        "#Published",
                        "#Acknowledged",
                        "#Backlog",
                        "#First offset",
                        "#Next offset"
                    ],
                ))
                tbody {
                    @for part in &data.partitions {
                        @let figures = rows.iter().find(
                            |row| row.topic == part.name
                        ).map(|row| &row.figures);
                        tr {
                            th scope="row" {
                                a href=(topic_path(&part.name, &[])) { (partition(&part.name)) }
                            }
                            (number_cell(
                                "Published", &rate(figures.map_or(0.0, |now| now.in_per_s))
                            ))
                            (number_cell(
                                "Acknowledged", &rate(figures.map_or(0.0, |now| now.out_per_s))
                            ))
                            (number_cell("Backlog", &number(figures.map_or(0, |now| now.backlog))))
                            (number_cell("First offset", &number(part.start_offset)))
                            (number_cell("Next offset", &number(part.next_offset)))
                        }
                    }
                }
            }
        }
    }
}

/// Builds a topic's Settings tab: each setting with its source, and the actions that change the
/// topic.
pub(super) async fn settings_page(
    shared: &ConsoleState,
    name: &str,
) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, .. } = describe(shared, name).await?;
    let arguments = json!({"topic": name});
    let explained: OpResult<TopicExplanation> =
        shared.admin.read(("topics", "explain"), arguments).await?;
    Ok(ConsolePage {
        title: data.topic.clone(),
        section: "/topics",
        breadcrumbs: breadcrumbs_above(name),
        tabs: TopicTabs::of(&data).tabs("Settings"),
        body: html! {
            (guarantees(&data, &explained.data))
            (settings("Settings", &explained.data.settings, true))
            (actions(shared, &data))
        },
        commands: vec![explained.command],
        ..ConsolePage::default()
    })
}

fn actions(shared: &ConsoleState, data: &Topic) -> Html {
    let here = topic_path(&data.topic, &["settings"]);
    let topic = [("topic", data.topic.as_str())];
    let button =
        |op: &'static Op, then: &str, label: &str| form::button(shared, op, &topic, then, label);
    html! {
        div.actions {
            (form::link(expect_op(("topics", "configure")), &topic, &here, "Change settings"))
            (form::link(expect_op(("topics", "configure-schema")), &topic, &here, "Set a schema"))
            (button(expect_op(("topics", "unload")), &here, "Unload the topic"))
            @if data.is_reliable() {
                (button(expect_op(("topics", "purge")), &here, "Purge messages …"))
            }
            (button(expect_op(("topics", "delete")), "/topics", "Delete the topic …"))
        }
    }
}

fn guarantees(data: &Topic, explained: &TopicExplanation) -> Html {
    html! {
        section aria-labelledby="meaning" {
            h2 #meaning { "Guarantees" }
            dl.rows {
                div { dt { "Publish" } dd { (sentence(&explained.publish)) } }
                div { dt { "Ack" } dd { (sentence(&explained.ack)) } }
                @for (name, of) in &explained.subscriptions {
                    @if let Some(failures) = &of.failures {
                        div { dt { "Failures in " (name) } dd { (sentence(failures)) } }
                    }
                }
                div { dt { "Schema" } dd {
                    @match &data.schema_subject {
                        Some(subject) => {
                            a href=(crate::request::path(&["schemas", subject])) { (subject) }
                            @if let Some(version) = data.schema_version { ", version " (version) }
                            @if let Some(kind) = &data.schema_type { ", " (kind) }
                            @if let Some(policy) = &data.validation_policy {
                                ", validation " (policy)
                            }
                        }
                        None => "none",
                    }
                } }
            }
        }
    }
}

/// Renders a collapsible table of settings with the source of each value.
pub(super) fn settings(title: &str, settings: &[Setting], is_open: bool) -> Html {
    html! {
        details open[is_open] {
            summary { h2.inline { (title) } }
            table.cards {
                (table_header(title, &["Setting", "Value", "Source"]))
                tbody {
                    @for setting in settings {
                        tr {
                            th scope="row" { (setting.name) }
                            td data-label="Value" {
                                (setting.value) @if shows_unit(setting) { " " (setting.unit) }
                            }
                            td data-label="Source" { (origin(&setting.origin)) }
                        }
                    }
                }
            }
        }
    }
}

/// Returns whether to show a unit after a setting's value. Durations get none, because the
/// setting's name already ends in `_ms`.
fn shows_unit(setting: &Setting) -> bool {
    let is_number = setting.value.bytes().all(|byte| byte.is_ascii_digit());
    is_number && !setting.unit.is_empty() && setting.unit != "ms"
}

/// Renders the source of a setting, highlighting overrides to set them apart from inherited values.
fn origin(origin: &str) -> Html {
    match origin {
        "override" => chip(StatusLevel::Info, "override"),
        other => html! { span.quiet { (other) } },
    }
}
