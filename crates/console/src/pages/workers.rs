//! The Workers page: each live process that consumes, with its queues and running tasks.

use crate::admin::OpResult;
use crate::display::{StatusLevel, chip, count, number, span};
use crate::layout::ConsolePage;
use crate::links::{self, table_header};
use crate::problem::ConsoleError;
use crate::request::{PageRequest, with_query};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde::Deserialize;
use serde_json::json;

/// Number of workers on the page.
const ROWS: u32 = 500;
/// Maximum number of queues shown in a worker's row.
const QUEUES_SHOWN: usize = 5;

/// The result of `workers list`.
#[derive(Debug, Deserialize)]
struct WorkerList {
    workers: Vec<Worker>,
    has_more: bool,
    unresponsive_brokers: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Worker {
    host: Option<String>,
    pid: Option<u32>,
    address: String,
    client: Option<String>,
    version: Option<String>,
    principal: Option<String>,
    protocols: Vec<String>,
    queues: Vec<WorkerQueue>,
    has_more_queues: bool,
    running: u64,
    is_connected: bool,
    silent_ms: u64,
}

#[derive(Debug, Deserialize)]
struct WorkerQueue {
    topic: String,
    subscription: String,
    running: u64,
}

/// Returns the address of the page that lists the workers of `queue`.
pub(super) fn path_of(queue: &str) -> String {
    with_query("/workers", &[("queue", queue)])
}

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    let queue = request.query("queue").map(str::trim).filter(|queue| !queue.is_empty());
    let arguments = json!({"topic": queue.map(|queue| shared.qualify(queue)), "limit": ROWS});
    let OpResult { data, command } =
        shared.admin.read::<WorkerList>(("workers", "list"), arguments).await?;
    let live = html! {
        @if !data.unresponsive_brokers.is_empty() {
            p.notice.warn {
                "The list is incomplete, because "
                (count(data.unresponsive_brokers.len() as u64, "broker", "brokers"))
                " did not respond."
            }
        }
        @if data.workers.is_empty() {
            p.notice {
                "No worker is live" @if let Some(queue) = queue { " on " (queue) } ". "
                "A process is listed here once it consumes from an existing topic."
            }
        } @else {
            (table(&data))
        }
    };
    Ok(ConsolePage {
        title: "Workers".to_owned(),
        section: "/workers",
        top: html! {
            div.bar {
                (search_form(queue))
                a.action href="/topics?sort=wait" { "Times and failures by queue" }
            }
        },
        live: Some(live),
        commands: vec![command],
        ..ConsolePage::default()
    })
}

fn search_form(queue: Option<&str>) -> Html {
    html! {
        form.search method="get" action="/workers" role="search" {
            div {
                label for="queue" { "Queue" }
                input #queue type="search" name="queue" value=[queue]
                placeholder="emails or /shop/**" autocapitalize="none" spellcheck="false";
            }
            button.action type="submit" { "Show" }
        }
    }
}

fn table(data: &WorkerList) -> Html {
    let running = data.workers.iter().map(|worker| worker.running).sum();
    html! {
        p.quiet role="status" {
            @if data.has_more { "The first " }
            (count(data.workers.len() as u64, "worker", "workers")) ", running "
            (count(running, "task", "tasks"))
            @if data.has_more { ". Name a queue to see others." }
        }
        table.cards {
            (table_header(
                "Live workers", &["Host", "Client", "Queues", "#Running", "Last contact"]
            ))
            tbody { @for worker in &data.workers { (row(worker)) } }
        }
    }
}

fn row(worker: &Worker) -> Html {
    let origin = [
        worker.pid.map(|pid| format!("process {pid}")),
        worker.host.as_ref().map(|_| worker.address.clone()),
        worker.principal.clone(),
    ];
    let origin: Vec<String> = origin.into_iter().flatten().collect();
    html! {
        tr {
            th scope="row" {
                (worker.host.as_ref().unwrap_or(&worker.address))
                @if !origin.is_empty() { " " span.under { (origin.join(" · ")) } }
            }
            td.long {
                (worker.client.as_deref().unwrap_or("unknown"))
                @if let Some(version) = &worker.version { " " (version) }
                " " span.under { (worker.protocols.join(", ")) }
            }
            td.long {
                @for own in worker.queues.iter().take(QUEUES_SHOWN) {
                    (queue(own, worker.queues.len() > 1))
                }
                @if worker.has_more_queues || worker.queues.len() > QUEUES_SHOWN {
                    div.quiet { "and more" }
                }
            }
            td.n data-label="Running" { (number(worker.running)) }
            td data-label="Last contact" {
                @if worker.is_connected { (chip(StatusLevel::Good, "Connected")) }
                @else { span.word { (span(worker.silent_ms)) " ago" } }
            }
        }
    }
}

fn queue(queue: &WorkerQueue, shows_running: bool) -> Html {
    html! {
        div {
            @if queue.topic.contains('*') {
                a href=(with_query("/topics", &[("search", &queue.topic)])) { (queue.topic) }
            } @else {
                (links::topic(&queue.topic))
            }
            " " span.quiet {
                (queue.subscription)
                @if shows_running && queue.running > 0 { ", " (number(queue.running)) " running" }
            }
        }
    }
}
