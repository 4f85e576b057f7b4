//! The wait time, run time, failure rate and time to drain of queues, in the topic list.

use crate::display::{about, number, percent, rate};
use crate::links::{self, number_cell, table_header};
use crate::model::{TopicRow, TopicStats};
use crate::request::with_query;
use danube_ops::view::duration;
use maud::{Html, html};

/// The sort orders for which the topic list shows [`table`], as (query value, label).
pub(super) const ORDERS: [(&str, &str); 4] = [
    ("wait", "wait time"),
    ("run", "run time"),
    ("failures", "failure rate"),
    ("drain", "time to drain"),
];
/// The lowest failure rate that is shown as a hint in topic tables without a column for it.
const NOTABLE_FAILURE_RATE: f64 = 0.05;

pub(super) fn is_order(sort: &str) -> bool {
    ORDERS.iter().any(|(order, _)| *order == sort)
}

/// Renders hints beside a topic's status: the time to drain its backlog, and a high failure rate.
pub(super) fn hints(figures: &TopicStats) -> Html {
    html! {
        @if let Some(ms) = figures.drain_ms { span.under { (about(ms)) " to drain" } }
        @if let Some(part) = figures.failure_rate.filter(|part| *part >= NOTABLE_FAILURE_RATE) {
            span.under { (percent(part)) " of attempts fail" }
        }
    }
}

pub(super) fn table<'a>(rows: impl Iterator<Item = &'a TopicRow>) -> Html {
    html! {
        table.cards {
            (table_header(
                "Times and failures of each queue",
                &[
                    "Topic",
                    "#Wait time",
                    "#Run time",
                    "#Failure rate",
                    "#Acknowledged",
                    "#Backlog",
                    "#Time to drain",
                    "#Consumers"
                ],
            ))
            tbody { @for row in rows { (times_row(row)) } }
        }
        p.quiet {
            "Times are means over a queue's recent attempts. The time to drain is that of the \
             ready tasks at the current rate, without new ones."
        }
    }
}

fn times_row(row: &TopicRow) -> Html {
    let figures = &row.figures;
    let cell = |label: &str, text: Option<String>| {
        html! { td.n.none[text.is_none()] data-label=(label) { (text.as_deref().unwrap_or("—")) } }
    };
    html! {
        tr {
            th scope="row" {
                @if row.topics == 0 { (links::topic(&row.topic)) } @else {
                    a href=(with_query("/topics", &[("search", &row.topic), ("sort", "wait")])) {
                        (row.topic)
                    }
                }
                @if figures.unknown_partitions > 0 { span.under { "broker unreachable" } }
            }
            (cell("Wait time", figures.wait_ms.map(duration)))
            (cell("Run time", figures.run_ms.map(duration)))
            (cell("Failure rate", figures.failure_rate.map(percent)))
            (number_cell("Acknowledged", &rate(figures.out_per_s)))
            (number_cell("Backlog", &number(figures.backlog)))
            (cell("Time to drain", figures.drain_ms.map(about)))
            (number_cell("Consumers", &number(figures.consumers)))
        }
    }
}
