//! The Overview page: problems that need attention, then broker statistics and the largest
//! backlogs.

use super::charts;
use super::topics::{first_steps, table};
use crate::admin::OpResult;
use crate::broker_names::BrokerNames;
use crate::chart::Unit;
use crate::display::{self, bytes, chip, count, describe_status, number, sentence, span};
use crate::layout::ConsolePage;
use crate::links::{self, base_topic};
use crate::model::{AttentionItem, BrokerOverview};
use crate::problem::ConsoleError;
use crate::request::{topic_path, with_query};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

/// Number of topics shown in the table of largest backlogs.
const ROWS: u32 = 10;

pub(super) async fn show(shared: &ConsoleState) -> Result<ConsolePage, ConsoleError> {
    let arguments = json!({"limit": ROWS, "sort": "backlog"});
    let OpResult { mut data, command: line } =
        shared.admin.read::<BrokerOverview>(("", "overview"), arguments).await?;
    name_brokers(shared, &mut data.attention).await;
    let total = &data.total;
    let backlog = if total.unknown_partitions == 0 { "Backlog" } else { "Known backlog" };
    let specs = [
        ("Published", Unit::PerSecond, Some(total.in_per_s), "danube_broker_messages_in_total"),
        ("Acknowledged", Unit::PerSecond, Some(total.out_per_s), "danube_broker_acks_total"),
        (backlog, Unit::Count, Some(total.backlog as f64), "danube_broker_backlog_messages"),
    ];
    let charts = charts::of_broker(shared, data.now, &specs).await?;
    let live = html! {
        @if data.topics > 0 || data.attention_total > 0 { (attention(&data)) }
        @if data.topics == 0 { (first_steps(shared)) }
        @else {
            section aria-labelledby="now" {
                h2 #now { "Activity" }
                (charts)
                @if total.depth.as_ref().is_some_and(|depth| depth.unattended > 0)
                    && !shared.is_tenant()
                {
                    p.quiet {
                        "The backlog's current value includes idle topics and queues that never \
                         had a worker. Its history does not."
                    }
                }
                (stat_tiles(shared, &data))
            }
            section aria-labelledby="largest" {
                h2 #largest { "Largest backlogs" }
                (table(data.rows.iter(), None, None))
                p {
                    a href="/topics?sort=backlog" { "All " (count(data.topics, "topic", "topics")) }
                }
            }
        }
    };
    let title = "Overview".to_owned();
    Ok(ConsolePage {
        title,
        section: "/",
        live: Some(live),
        commands: vec![line],
        ..ConsolePage::default()
    })
}

/// Replaces the broker IDs in the problems of the cluster by names.
async fn name_brokers(shared: &ConsoleState, attention: &mut [AttentionItem]) {
    let needed = attention.iter().any(|item| item.topic.is_empty());
    let names = BrokerNames::read_if(needed, shared).await;
    for item in attention.iter_mut().filter(|item| item.topic.is_empty()) {
        item.why = names.in_text(&item.why);
        item.next = item.next.as_deref().map(|next| names.in_text(next));
    }
}

/// One entry of the "Needs attention" list. The same problem on several partitions of a topic is
/// one entry.
struct AttentionGroup<'a> {
    first: &'a AttentionItem,
    topic: &'a str,
    partitions: u64,
    backlog: u64,
}

fn group_attention(attention: &[AttentionItem]) -> Vec<AttentionGroup<'_>> {
    let mut lines: Vec<AttentionGroup<'_>> = Vec::new();
    for item in attention {
        let topic = base_topic(&item.topic);
        let existing = lines.iter_mut().find(|line| {
            !topic.is_empty()
                && (line.topic, &line.first.code, &line.first.subscription)
                    == (topic, &item.code, &item.subscription)
        });
        match existing {
            Some(line) => {
                line.partitions += 1;
                line.backlog += item.backlog;
            }
            None => lines.push(AttentionGroup {
                first: item,
                topic,
                partitions: 1,
                backlog: item.backlog,
            }),
        }
    }
    lines
}

fn attention(data: &BrokerOverview) -> Html {
    let rest = data.attention_total.saturating_sub(data.attention.len() as u64);
    html! {
        section aria-labelledby="attention" {
            h2 #attention { "Needs attention" }
            @if data.attention.is_empty() {
                p.calm { (chip(display::StatusLevel::Good, "OK")) " Nothing needs attention." }
            }
            ol.attention {
                @for item in group_attention(&data.attention) { (attention_entry(&item)) }
            }
            @if rest > 0 {
                p.quiet { (count(rest, "more item needs", "more items need")) " attention." }
            }
        }
    }
}

fn attention_entry(line: &AttentionGroup<'_>) -> Html {
    let item = line.first;
    let is_idle = item.needs_answer == Some(0);
    let description = describe_status(if is_idle { "awaiting_signal" } else { &item.code });
    // A problem on several partitions links to the page of the whole topic.
    let target = if line.partitions > 1 { line.topic } else { &item.topic };
    let (path, label) = match (&item.subscription, item.code.as_str()) {
        (_, "dead_letters") => (topic_path(target, &["dead-letters"]), "Inspect and replay"),
        (_, "held") => (super::depth::held_path(line.topic), "Review the change"),
        (_, "awaiting_answer") => {
            let label = if is_idle { "View its tasks" } else { "Review and answer" };
            (super::tasks::needs_input_path(line.topic), label)
        }
        (Some(name), code) => {
            let label = match code {
                "key_blocked" | "blocked" => "Find the message",
                "no_consumer" | "no_consumer_for_key" => "View consumers",
                _ => "View details",
            };
            (topic_path(target, &["subscriptions", name]), label)
        }
        (None, "no_worker") => (with_query("/tasks", &[("queue", line.topic)]), "View its tasks"),
        (None, _) if item.topic.is_empty() => ("/cluster".to_owned(), "View the cluster"),
        (None, _) => (topic_path(target, &[]), "View the topic"),
    };
    // Show dead letters under the name of their source topic.
    let topic = match item.code.as_str() {
        "dead_letters" => target.strip_suffix("-dlq").unwrap_or(target),
        _ => target,
    };
    html! {
        li {
            (chip(description.level, description.label))
            div {
                p.what {
                    @if item.topic.is_empty() { (description.advice) } @else {
                        (links::topic(topic))
                    }
                    @if let Some(name) = &item.subscription {
                        " › " a href=(topic_path(target, &["subscriptions", name])) { (name) }
                    }
                }
                p {
                    @if line.partitions > 1 {
                        "On " (line.partitions) " partitions; on the first: "
                    }
                    (sentence(&item.why))
                }
                @if let Some(next) = &item.next { p.quiet { "Next: " (next) } }
                @if line.backlog > 0 && !matches!(
                    item.code.as_str(), "dead_letters" | "awaiting_answer" | "no_worker"
                ) {
                    p.quiet {
                        (count(line.backlog, "message in the backlog", "messages in the backlog"))
                        "."
                    }
                }
            }
            a.action href=(path) { (label) }
        }
    }
}

fn stat_tiles(shared: &ConsoleState, data: &BrokerOverview) -> Html {
    let total = &data.total;
    let failures = count(data.log.failures, "failed write", "failed writes");
    html! {
        @if let Some(depth) = &total.depth { dl.tiles { (super::depth::tiles(depth)) } }
        dl.tiles {
            div {
                dt { "Oldest unacknowledged" }
                dd {
                    @match &data.oldest {
                        Some(oldest) => {
                            a href=(topic_path(
                                &oldest.topic, &["subscriptions", &oldest.subscription]
                            )) {
                                (span(data.now.saturating_sub(oldest.publish_time)))
                            }
                        }
                        None => "none",
                    }
                }
                @if let Some(oldest) = &data.oldest {
                    dd.quiet { "offset " (oldest.offset) " of " (oldest.topic) }
                }
            }
            div { dt { "Consumers" } dd { (number(total.consumers)) }
                dd.quiet {
                    (count(total.producers, "producer", "producers")) ", "
                    (count(total.subscriptions, "subscription", "subscriptions"))
                } }
            div { dt { "Topics" } dd { (number(data.topics)) }
                dd.quiet { (count(total.messages, "message", "messages")) " stored" } }
            @if !shared.is_tenant() { div { dt { "On disk" } dd { (bytes(data.log.bytes)) }
                dd.quiet {
                    @if data.log.failures == 0 { "no failed writes" }
                    @else { (chip(display::StatusLevel::Bad, &failures)) }
                }
            } }
        }
    }
}
