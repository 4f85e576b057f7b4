//! The topic list. The broker does the searching, sorting and paging, so the page stays fast with
//! ten thousand topics.

use super::times;
use crate::admin::OpResult;
use crate::display::{
    StatusLevel, chip, count, durability, intent_description, intent_label, number, rate,
};
use crate::layout::ConsolePage;
use crate::links::{self, base_topic, number_cell, pager, partition, table_header};
use crate::model::{BrokerOverview, TopicRow};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, topic_path, with_query};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

/// Number of topics per page.
const ROWS: u64 = 50;
/// Number of partitions that one request reads.
const PARTITIONS_PER_READ: u64 = 500;

/// The sort orders of the topic list, as (query value, label).
const ORDERS: &[(&str, &str)] = &[
    ("name", "name"),
    ("backlog", "backlog"),
    ("in", "published per second"),
    ("out", "acknowledged per second"),
    ("blocked", "blocked messages"),
    ("consumers", "consumers"),
    ("messages", "messages stored"),
];

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    let number_of = |name| request.query(name).and_then(|text| text.parse::<u64>().ok());
    let page = number_of("page").unwrap_or(1).clamp(1, 1_000_000);
    let sort = request.query("sort").unwrap_or("name");
    let search = request.query("search");
    let namespace = request.query("namespace");
    let arguments = json!({
        "search": search, "namespace": namespace, "sort": sort,
        "skip": (page > 1).then_some((page - 1) * ROWS), "limit": ROWS,
    });
    let OpResult { data, command: line } =
        shared.admin.read::<BrokerOverview>(("", "overview"), arguments).await?;
    let open = match request.query("open") {
        Some(topic) => Some(ExpandedTopic { topic, rows: partitions(shared, topic).await? }),
        None => None,
    };
    let pages = data.found.div_ceil(ROWS).max(1);
    let toggle = |topic: &str| {
        let is_open = request.query("open") == Some(topic);
        let open = (!is_open).then_some(("open", topic));
        format!("{}#{}", current_url(request, open), anchor(topic))
    };
    let live = html! {
        p.quiet role="status" {
            @match &data.fleet {
                Some(fleet) => {
                    (count(fleet.topics.into(), "topic", "topics")) " of " (number(data.topics))
                }
                None if data.found == data.topics => (count(data.topics, "topic", "topics")),
                None if search.is_some() => {
                    (count(data.found, "topic", "topics")) " of " (number(data.topics))
                }
                None => {
                    (count(data.topics, "topic", "topics")) " in "
                    (count(data.found, "row", "rows"))
                }
            }
            @if pages > 1 { ", page " (number(page)) " of " (number(pages)) }
        }
        @if data.rows.is_empty() {
            (empty_notice(shared, &data, search.is_some() || namespace.is_some()))
        }
        @else if times::is_order(sort) { (times::table(data.fleet.iter().chain(&data.rows))) }
        @else { (table(data.fleet.iter().chain(&data.rows), open.as_ref(), Some(&toggle))) }
        @if pages > 1 { (pager(page, pages, |page| page_url(request, page))) }
    };
    Ok(ConsolePage {
        title: "Topics".to_owned(),
        section: "/topics",
        top: html! {
            div.bar {
                (search_form(search, namespace, sort))
                a.action.main href="/topics/new" { "Create a topic" }
            }
        },
        live: Some(live),
        commands: vec![line],
        ..ConsolePage::default()
    })
}

/// A topic whose row is expanded to show its partitions.
pub(super) struct ExpandedTopic<'a> {
    topic: &'a str,
    rows: Vec<TopicRow>,
}

/// Fetches the statistics of each partition of `topic`, ordered by partition number.
pub(super) async fn partitions(
    shared: &ConsoleState,
    topic: &str,
) -> Result<Vec<TopicRow>, ConsoleError> {
    let search = format!("{topic}-part-");
    let mut rows = Vec::new();
    let mut skip = 0;
    loop {
        let arguments =
            json!({"search": search, "sort": "name", "skip": skip, "limit": PARTITIONS_PER_READ});
        let found = shared.admin.read::<BrokerOverview>(("", "overview"), arguments).await?.data;
        let is_last = (found.rows.len() as u64) < PARTITIONS_PER_READ;
        rows.extend(found.rows.into_iter().filter(|row| base_topic(&row.topic) == topic));
        if is_last {
            break;
        }
        skip += PARTITIONS_PER_READ;
    }
    rows.sort_by_key(|row| partition(&row.topic).parse::<u32>().ok());
    Ok(rows)
}

/// Returns the URL of the topic list with the current search, sort and page parameters. `more` adds
/// or replaces one parameter.
fn current_url(request: &PageRequest, more: Option<(&str, &str)>) -> String {
    let kept = ["search", "namespace", "sort", "page"].into_iter();
    let kept = kept.filter(|name| more.is_none_or(|(new, _)| new != *name));
    let mut pairs: Vec<_> = kept.filter_map(|name| Some((name, request.query(name)?))).collect();
    pairs.extend(more);
    with_query("/topics", &pairs)
}

/// Returns the HTML id of a topic's table row.
fn anchor(topic: &str) -> String {
    topic.trim_start_matches('/').replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

fn search_form(search: Option<&str>, namespace: Option<&str>, sort: &str) -> Html {
    html! {
        form.search method="get" action="/topics" role="search" {
            div { label for="search" { "Name or pattern" }
                input #search type="search" name="search" value=[search] autocomplete="off"
                spellcheck="false"; }
            div { label for="namespace" { "Namespace" }
                input #namespace type="text" name="namespace" value=[namespace] autocomplete="off"
                spellcheck="false"; }
            div { label for="sort" { "Sort by" }
                select #sort name="sort" {
                    @for (order, label) in ORDERS.iter().chain(&times::ORDERS) {
                        option value=(order) selected[*order == sort] { (label) }
                    }
                } }
            button.action type="submit" { "Show" }
        }
    }
}

fn empty_notice(shared: &ConsoleState, data: &BrokerOverview, is_searched: bool) -> Html {
    html! {
        @if data.topics == 0 { (first_steps(shared)) }
        @else if data.found == 0 && is_searched {
            p.notice { "No topics match. " a href="/topics" { "Show all" } }
        } @else {
            p.notice { "This page is past the end. " a href="/topics" { "Go to the first page" } }
        }
    }
}

/// Renders the getting-started steps for a broker that has no topics.
pub(super) fn first_steps(shared: &ConsoleState) -> Html {
    let topic = shared.qualify("orders");
    html! {
        section.steps aria-labelledby="begin" {
            h2 #begin { "There are no topics yet" }
            ol {
                li {
                    "Choose a name and an intent: "
                    a.action.main href="/topics/new" { "Create a topic" }
                }
                li { "Start a consumer: " (links::consume(&topic, "my-service")) }
                li { "Send a message: " (links::produce(&topic)) }
            }
        }
    }
}

/// Renders the topic table. `open` is the expanded topic, and `toggle` returns the URL that expands
/// or collapses a topic.
pub(super) fn table<'a>(
    rows: impl Iterator<Item = &'a TopicRow>,
    open: Option<&ExpandedTopic<'_>>,
    toggle: Option<&dyn Fn(&str) -> String>,
) -> Html {
    html! {
        table.cards {
            (table_header(
                "Topic statistics",
                &[
                    "Topic",
                    "Intent",
                    "#Published",
                    "#Acknowledged",
                    "#Backlog",
                    "#Ready",
                    "#Running",
                    "#Consumers",
                    "State"
                ],
            ))
            tbody { @for row in rows {
                (topic_row(row, open, toggle))
                @if let Some(open) = open.filter(|open| open.topic == row.topic) {
                    @for part in &open.rows { (partition_row(part)) }
                }
            } }
        }
    }
}

fn topic_row(
    row: &TopicRow,
    open: Option<&ExpandedTopic<'_>>,
    toggle: Option<&dyn Fn(&str) -> String>,
) -> Html {
    let is_open = open.is_some_and(|open| open.topic == row.topic);
    let partitions = count(row.partitions.into(), "partition", "partitions");
    // A dead-letter topic has a row of its own if its source is not listed.
    let source = row.topic.strip_suffix("-dlq").unwrap_or(&row.topic);
    let dead_letters_path = topic_path(&format!("{source}-dlq"), &["dead-letters"]);
    html! {
        tr id=(anchor(&row.topic)) {
            th scope="row" {
                @match row.topics {
                    0 => (links::topic(&row.topic)),
                    topics => {
                        a href=(with_query(
                            "/topics", &[("search", &row.topic), ("sort", "backlog")]
                        )) { (row.topic) }
                        span.under { (count(topics.into(), "topic", "topics")) }
                    }
                }
                @match toggle {
                    _ if row.partitions == 0 => {},
                    Some(toggle) => a.under.fold href=(toggle(&row.topic))
                    aria-expanded=(is_open) { (partitions) },
                    None => span.under { (partitions) },
                }
            }
            td.chips data-label="Intent" {
                @match &row.intent {
                    Some(name) => span title=(intent_description(name)) { (intent_label(name)) },
                    None => span.quiet { "no intent" },
                }
                span.under { (durability(&row.delivery, &row.wal_sync_mode, &row.persistence)) }
            }
            (stat_cells(row))
            td.chips data-label="State" {
                (state(row))
                (times::hints(&row.figures))
                @match (row.dead_letters, row.topics) {
                    (0, _) => {},
                    (total, 1..) => span.under { (count(total, "dead letter", "dead letters")) },
                    (waiting, 0) => a.under href=(dead_letters_path) {
                        (count(waiting, "dead letter", "dead letters"))
                    },
                }
            }
        }
    }
}

/// Renders the row of a partition below its expanded topic.
fn partition_row(row: &TopicRow) -> Html {
    html! {
        tr.part {
            th scope="row" {
                a href=(topic_path(&row.topic, &[])) { "partition " (partition(&row.topic)) }
            }
            td {}
            (stat_cells(row))
            td.chips data-label="State" { (state(row)) }
        }
    }
}

fn stat_cells(row: &TopicRow) -> Html {
    let figures = &row.figures;
    let cell = |label, is_zero, text: String| match (figures.unknown_partitions, is_zero) {
        (0, _) => number_cell(label, &text),
        (_, true) => number_cell(label, "unknown"),
        (_, false) => number_cell(label, &format!("at least {text}")),
    };
    let running = figures.depth.as_ref().map_or(figures.in_flight, |depth| depth.running);
    html! {
        (cell("Published", figures.in_per_s == 0.0, rate(figures.in_per_s)))
        (cell("Acknowledged", figures.out_per_s == 0.0, rate(figures.out_per_s)))
        (cell("Backlog", figures.backlog == 0, number(figures.backlog)))
        @match &figures.depth {
            Some(depth) => (cell("Ready", depth.ready == 0, number(depth.ready))),
            None => (number_cell("Ready", "unknown")),
        }
        (cell("Running", running == 0, number(running)))
        (cell("Consumers", figures.consumers == 0, number(figures.consumers)))
    }
}

fn state(row: &TopicRow) -> Html {
    let figures = &row.figures;
    if figures.unknown_partitions == 0
        && figures.blocked == 0
        && let Some(state) = super::depth::standstill(row)
    {
        return state;
    }
    match () {
        () if figures.unknown_partitions > 0 => chip(StatusLevel::Bad, "Broker unreachable"),
        () if figures.blocked > 0 => {
            chip(StatusLevel::Bad, &format!("{} blocked", number(figures.blocked)))
        }
        () if figures.waiting > 0 => {
            chip(StatusLevel::Info, &format!("{} retrying", number(figures.waiting)))
        }
        () if figures.backlog > 0 => chip(StatusLevel::Info, "Working"),
        () if figures.subscriptions == 0 => chip(StatusLevel::Info, "No subscription"),
        () => chip(StatusLevel::Good, "Drained"),
    }
}

fn page_url(request: &PageRequest, page: u64) -> String {
    current_url(request, Some(("page", &page.to_string())))
}
