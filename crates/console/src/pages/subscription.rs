//! The page of one subscription: its delivery status with remedies, its consumers, its failing
//! messages and its failure policy.

use super::trail_of_topic;
use crate::admin::{Answer, known};
use crate::form::{self, button};
use crate::layout::Page;
use crate::links::{self, base, figure, heads, partition};
use crate::model::{Consumer, Explained, Explanation, Failing, Subscription, Topic};
use crate::problem::Problem;
use crate::request::{topic_path, with_query};
use crate::state::Shared;
use crate::words::{Level, chip, clock, count, number, reason, sentence, sharing, span};
use axum::http::StatusCode;
use maud::{Markup, html};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

pub(super) async fn show(shared: &Shared, topic: &str, name: &str) -> Result<Page, Problem> {
    let wanted = json!({"topic": topic});
    let described: Answer<Topic> =
        shared.admin.read(("topics", "describe"), wanted.clone()).await?;
    let explained: Answer<Explanation> = shared.admin.read(("topics", "explain"), wanted).await?;
    let each: Vec<&Subscription> =
        described.data.subscriptions.iter().filter(|known| known.name == name).collect();
    let Some(first) = each.first() else {
        return Err(Problem::not_found(format!("topic `{topic}` has no subscription `{name}`"))
            .next("the topic's page lists its subscriptions"));
    };
    let now = shared_now();
    let letters = letters(first);
    let has_letters = match each.iter().any(|one| is_blocked(one)) {
        // The dead-letter topic matters only when the page offers to dead-letter a blocked message.
        true => has_topic(shared, &letters).await?,
        false => true,
    };
    let to = Letters { name: &letters, is_there: has_letters };
    let live = html! {
        @for one in urgent(&each) { (why(shared, topic, one, &to, now)) }
        (figures(&each))
        @if each.len() > 1 { (partitions(&each)) }
        @if each.iter().any(|one| !one.failing.is_empty()) { (failing(&each, now)) }
        (consumers(first, &each))
    };
    let body = html! {
        (actions(shared, topic, first))
        @if let Some(of) = explained.data.subscriptions.get(name) { (failures(topic, name, of)) }
    };
    let op = known(("topics", "why"));
    let arguments = crate::admin::arguments(json!({"topic": topic, "subscription": name}));
    Ok(Page {
        title: name.to_owned(),
        section: "/topics",
        trail: trail_of_topic(topic),
        live: Some(live),
        body,
        lines: vec![op.command_line(&arguments), described.line],
        ..Page::default()
    })
}

/// Selects the partitions whose status is shown, most urgent first: every blocked partition, and
/// one partition for each other problem.
fn urgent<'a>(each: &[&'a Subscription]) -> Vec<&'a Subscription> {
    let mut sorted = each.to_vec();
    sorted.sort_by_key(|one| {
        std::cmp::Reverse((is_blocked(one), reason(&one.why_code).level, one.backlog))
    });
    let mut told: Vec<&Subscription> = Vec::new();
    for one in sorted {
        let is_told = |known: &&Subscription| known.why_code == one.why_code;
        let is_calm = reason(&one.why_code).level < Level::Warn;
        if is_blocked(one) || !told.iter().any(is_told) && (told.is_empty() || !is_calm) {
            told.push(one);
        }
    }
    told
}

/// The dead-letter topic that a subscription uses or would use, and whether it exists.
struct Letters<'a> {
    name: &'a str,
    is_there: bool,
}

fn letters(one: &Subscription) -> String {
    let named = one.failure_policy.as_ref().and_then(|policy| policy.dead_letter_topic.clone());
    named.unwrap_or_else(|| format!("{}-dlq", base(&one.topic)))
}

fn is_blocked(one: &Subscription) -> bool {
    one.failing.iter().any(|failing| failing.blocked)
}

async fn has_topic(shared: &Shared, name: &str) -> Result<bool, Problem> {
    let wanted = json!({"topic": name});
    match shared.admin.read::<Topic>(("topics", "describe"), wanted).await {
        Ok(_) => Ok(true),
        Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(false),
        Err(problem) => Err(problem),
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch. Used only to display relative
/// times.
fn shared_now() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Renders the status panel of one partition: why delivery is not progressing, and what the
/// operator can do.
fn why(shared: &Shared, topic: &str, one: &Subscription, to: &Letters<'_>, now: u64) -> Markup {
    let blocking = one.failing.iter().find(|failing| failing.blocked);
    let code = match (blocking, one.why_code.as_str()) {
        // A blocking message takes precedence over other reasons, such as having no consumer.
        (Some(_), code) if !matches!(code, "key_blocked" | "blocked") => "blocked",
        (_, code) => code,
    };
    let known_reason = reason(code);
    let class = match known_reason.level {
        Level::Bad => "why bad",
        Level::Warn => "why warn",
        Level::Calm => "why calm",
        Level::Good => "why good",
    };
    html! {
        section class=(class) aria-label="Delivery status" {
            p { (chip(known_reason.level, known_reason.word)) @if one.topic != topic { " on partition " (partition(&one.topic)) } }
            p.because {
                @match blocking {
                    Some(failing) => (blocked(one, failing, now)),
                    None => (sentence(&one.why)),
                }
            }
            @if blocking.is_some() && !matches!(one.why_code.as_str(), "key_blocked" | "blocked") {
                p { "Also: " (sentence(&one.why)) }
            }
            @if let (None, Some(failing)) = (blocking, one.failing.first()) {
                p { (again(failing, now)) }
            }
            p.quiet { (known_reason.advice) }
            @if let Some(failing) = blocking { (remedies(shared, one, failing, to)) }
        }
    }
}

fn figures(each: &[&Subscription]) -> Markup {
    let sum = |of: fn(&Subscription) -> u64| each.iter().map(|one| of(one)).sum::<u64>();
    let window = sum(|one| one.max_unacked_messages.into());
    let (unmatched, dropped) = (sum(|one| one.unmatched), sum(|one| one.dropped));
    html! {
        dl.tiles.small {
            div { dt { "Backlog" } dd { (number(sum(|one| one.backlog))) } }
            div { dt { "In flight" } dd { (number(sum(|one| one.in_flight))) @if window > 0 { span.quiet { " of " (number(window)) } } } }
            div { dt { "Retrying" } dd { (number(sum(|one| one.waiting))) } }
            div { dt { "Blocked" } dd { (number(sum(|one| one.blocked))) } }
            @if let [one] = each { div { dt { "Cursor" } dd { (number(one.cursor)) } } }
            @if unmatched > 0 { div { dt { "Skipped: no matching filter" } dd { (number(unmatched)) } } }
            @if dropped > 0 { div { dt { "Dropped" } dd { (number(dropped)) } } }
        }
    }
}

fn partitions(each: &[&Subscription]) -> Markup {
    html! {
        section aria-labelledby="partitions" {
            h2 #partitions { "Partitions" }
            table.cards {
                (heads(
                    "Subscription status by partition",
                    &["Partition", "#Cursor", "#Backlog", "#In flight", "#Retrying", "#Blocked", "Status"],
                ))
                tbody { @for one in each {
                    @let why = reason(&one.why_code);
                    tr {
                        th scope="row" { (links::subscription_by(partition(&one.topic), &one.topic, &one.name)) }
                        (figure("Cursor", &number(one.cursor)))
                        (figure("Backlog", &number(one.backlog)))
                        (figure("In flight", &number(one.in_flight)))
                        (figure("Retrying", &number(one.waiting)))
                        (figure("Blocked", &number(one.blocked)))
                        td.chips data-label="Status" { (chip(why.level, why.word)) }
                    }
                } }
            }
        }
    }
}

/// Describes a blocking message: "Blocked since 12:03:05 by offset 41, key order-7, after 6
/// attempts; the last reason was …".
fn blocked(one: &Subscription, failing: &Failing, now: u64) -> Markup {
    let path = topic_path(&one.topic, &["messages", &failing.offset.to_string()]);
    html! {
        "Blocked "
        @if let Some(at) = failing.blocked_since { "since " (clock(at)) " (" (span(now.saturating_sub(at))) ") " }
        @else { "since before the last broker restart " }
        "by " a href=(path) { "offset\u{a0}" (failing.offset) }
        @if let Some(key) = &failing.key { ", key " code { (key) } }
        ", after " (count(failing.attempts.into(), "attempt", "attempts"))
        @if failing.reason.is_empty() { "; no reason was given." }
        @else { "; the last reason was: " q { (failing.reason) } }
    }
}

fn again(failing: &Failing, now: u64) -> Markup {
    html! {
        "Offset " (failing.offset)
        @if let Some(key) = &failing.key { ", key " code { (key) } }
        ", failed " (count(failing.attempts.into(), "time", "times"))
        @if !failing.reason.is_empty() { "; the last reason was: " q { (failing.reason) } }
        @if let Some(at) = failing.due_at { "; next attempt in " (span(at.saturating_sub(now))) } "."
    }
}

fn remedies(shared: &Shared, one: &Subscription, failing: &Failing, to: &Letters<'_>) -> Markup {
    let here = topic_path(&one.topic, &["subscriptions", &one.name]);
    let offset = failing.offset.to_string();
    let next = failing.offset.saturating_add(1).to_string();
    let dead_letter = [
        ("topic", base(&one.topic)),
        ("subscription", one.name.as_str()),
        ("poison_policy", "dead_letter"),
    ];
    let skip = crate::request::with_query(
        &topic_path(&one.topic, &["subscriptions", &one.name, "seek"]),
        &[("by", "offset"), ("offset", next.as_str())],
    );
    html! {
        div.actions {
            a.action href=(topic_path(&one.topic, &["messages", &offset])) { "Read the message" }
            @if to.is_there {
                (button(shared, known(("topics", "set-failure-policy")), &dead_letter, &here, "Move to the dead-letter topic"))
            } @else {
                (button(shared, known(("topics", "create")), &[("topic", to.name), ("intent", "event_stream")], &here, "Create the dead-letter topic first"))
            }
            @if one.cursor == failing.offset { a.action href=(skip) { "Move the cursor past it …" } }
        }
        p.quiet {
            "Dead-lettering the message sets the failure policy of this subscription to "
            code { "dead_letter" } ". Blocked messages and future permanent failures are copied to " (to.name) ", where they can be edited and replayed."
        }
    }
}

fn failing(each: &[&Subscription], now: u64) -> Markup {
    html! {
        section aria-labelledby="failing" {
            h2 #failing { "Failing messages" }
            table.cards {
                (heads(
                    "Unacknowledged messages that have failed",
                    &["Message", "Key", "State", "#Attempts", "Last reason"],
                ))
                tbody { @for one in each { @for failing in &one.failing {
                    tr {
                        th scope="row" {
                            (links::message(&one.topic, failing.offset))
                            @if each.len() > 1 { span.under { "partition " (partition(&one.topic)) } }
                        }
                        (links::key(failing.key.as_deref()))
                        td.chips data-label="State" { (state(failing, now)) }
                        td.n data-label="Attempts" { (failing.attempts) }
                        td data-label="Reason" { (failing.reason) }
                    }
                } } }
            }
        }
    }
}

fn state(failing: &Failing, now: u64) -> Markup {
    match (failing.blocked, failing.blocked_since, failing.due_at) {
        (true, Some(at), _) => html! { (chip(Level::Bad, "Blocked")) " since " (clock(at)) },
        (true, None, _) => chip(Level::Bad, "Blocked"),
        (false, _, Some(at)) => html! {
            (chip(Level::Calm, "Retrying")) " in " (span(at.saturating_sub(now)))
        },
        (false, _, None) => chip(Level::Calm, "In progress"),
    }
}

/// Renders the consumer table. A consumer attached to several partitions is one row.
fn consumers(first: &Subscription, each: &[&Subscription]) -> Markup {
    let mut by_name: BTreeMap<&str, Vec<&Consumer>> = BTreeMap::new();
    for consumer in each.iter().flat_map(|one| &one.consumers) {
        by_name.entry(&consumer.name).or_default().push(consumer);
    }
    html! {
        section aria-labelledby="consumers" {
            h2 #consumers { "Consumers" }
            @if by_name.is_empty() {
                p.notice { "No consumer has connected yet. Start one: " (links::consume(base(&first.topic), &first.name)) }
            } @else {
                table.cards {
                    (heads("Consumers and their in-flight messages", &["Consumer", "State", "#In flight", "Keys"]))
                    tbody { @for (name, parts) in &by_name { (consumer(name, parts)) } }
                }
            }
            p.quiet { (first.r#type) ": " (sharing(&first.r#type)) "." }
        }
    }
}

fn consumer(name: &str, parts: &[&Consumer]) -> Markup {
    let connected = parts.iter().filter(|part| part.connected).count();
    let held = parts.iter().map(|part| part.in_flight).sum();
    let keys: BTreeSet<&str> =
        parts.iter().flat_map(|part| &part.key_filters).map(String::as_str).collect();
    let keys: Vec<&str> = keys.into_iter().collect();
    html! {
        tr {
            th scope="row" {
                (name)
                @if let Some(pattern) = parts.iter().find_map(|part| part.pattern.as_deref()) {
                    span.under { "subscribed to the pattern " a href=(with_query("/topics", &[("search", pattern)])) { (pattern) } }
                }
            }
            td.chips data-label="State" {
                @if connected > 0 { (chip(Level::Good, "Connected")) } @else { (chip(Level::Warn, "Disconnected")) }
                @if parts.len() > 1 { span.under { "on " (connected) " partitions" } }
            }
            (figure("In flight", &number(held)))
            td data-label="Keys" { @if keys.is_empty() { "all" } @else { (keys.join(", ")) } }
        }
    }
}

fn actions(shared: &Shared, topic: &str, one: &Subscription) -> Markup {
    let here = topic_path(topic, &["subscriptions", &one.name]);
    let back = topic_path(topic, &[]);
    let names = [("topic", topic), ("subscription", one.name.as_str())];
    let from = with_query(&topic_path(topic, &["messages"]), &[("subscription", &one.name)]);
    let letters = one.failure_policy.as_ref().and_then(|known| known.dead_letter_topic.as_deref());
    html! {
        div.actions {
            a.action href=(from) { "Unacknowledged messages" }
            @if let Some(letters) = letters { a.action href=(topic_path(letters, &["dead-letters"])) { "Dead letters" } }
            a.action href=(topic_path(topic, &["subscriptions", &one.name, "seek"])) { "Seek …" }
            (form::link(known(("topics", "set-dispatch-config")), &names, &here, "Change the in-flight limit"))
            (button(shared, known(("topics", "unsubscribe")), &names, &back, "Remove the subscription …"))
        }
    }
}

/// Renders a summary of the subscription's failure policy, and its settings.
fn failures(topic: &str, name: &str, of: &Explained) -> Markup {
    let here = topic_path(topic, &["subscriptions", name]);
    let names = [("topic", topic), ("subscription", name)];
    html! {
        section aria-labelledby="policy" {
            h2 #policy { "Failure policy" }
            @if let Some(said) = &of.failures { p.lead { (sentence(said)) } }
            div.actions { (form::link(known(("topics", "set-failure-policy")), &names, &here, "Change the failure policy")) }
            (super::topic::settings("All settings", &of.settings, false))
        }
    }
}
