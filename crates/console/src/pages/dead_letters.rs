//! The dead-letter pages: list dead letters grouped by cause, edit one, and replay one, a
//! group or all.

use super::messages::{editable, metadata, read};
use super::{TopicTabs, breadcrumbs_above};
use crate::admin::{OpResult, expect_op};
use crate::display::{StatusLevel, chip, count, number, table_time};
use crate::form::{self, button};
use crate::layout::ConsolePage;
use crate::links::{self, base_topic, table_header};
use crate::model::{BrokerOverview, DeadLetterEntry, Message, ReplayPreview};
use crate::payload::PayloadView;
use crate::problem::ConsoleError;
use crate::request::topic_path;
use crate::state::ConsoleState;
use danube_ops::{Effect, failure_cause};
use maud::{Html, html};
use serde_json::json;
use std::collections::{BTreeMap, HashMap};

/// Maximum number of dead letters listed on the page.
const DEAD_LETTERS_MAX: u64 = 200;
/// Maximum number of characters of a failure reason shown in the list.
const REASON_LEN_MAX: usize = 200;

/// Dead letters grouped by subscription and the cause of their failure.
type Groups<'a> = BTreeMap<(Option<&'a str>, Option<String>), Vec<&'a DeadLetterEntry>>;

pub(super) async fn list(shared: &ConsoleState, name: &str) -> Result<ConsolePage, ConsoleError> {
    let arguments = json!({"topic": name, "dry_run": true, "limit": DEAD_LETTERS_MAX});
    let OpResult { data, command: line } =
        shared.admin.read::<ReplayPreview>(("topics", "replay-dlq"), arguments).await?;
    let bodies = fetch_messages(shared, name, &data.letters).await?;
    let mut groups: Groups<'_> = BTreeMap::new();
    for dead_letter in &data.letters {
        let group_key = (
            dead_letter.subscription.as_deref(),
            dead_letter.reason.as_deref().map(failure_cause::of),
        );
        groups.entry(group_key).or_default().push(dead_letter);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, dead_letters)| std::cmp::Reverse(dead_letters.len()));
    let waiting = data.letters.len() as u64;
    let is_truncated = waiting >= DEAD_LETTERS_MAX;
    let pending = if is_truncated { count_pending(shared, name).await } else { Some(waiting) };
    let pending = match pending {
        Some(pending) => count(pending, "dead letter pending", "dead letters pending"),
        None => format!("At least {} dead letters pending", number(waiting)),
    };
    let body = html! {
        p.lead {
            @if waiting == 0 { (chip(StatusLevel::Good, "No dead letters")) " Messages that fail \
                permanently appear here with the reason, and can be edited and replayed." }
            @else {
                (chip(StatusLevel::Warn, &pending))
                @if is_truncated {
                    " Showing the first " (number(DEAD_LETTERS_MAX))
                    "; replay them to see the rest."
                }
            }
        }
        @if data.replayed_before > 0 {
            p.quiet { (count(data.replayed_before, "dead letter was", "dead letters were")) " \
                already replayed or discarded, and "
                (if data.replayed_before == 1 { "is" } else { "are" }) " not shown. "
                a href=(topic_path(name, &["messages"])) { "All messages of this topic" } }
        }
        @for (number, ((subscription, cause), dead_letters)) in groups.iter().enumerate() {
            (group(shared, name, number, *subscription, cause.as_deref(), dead_letters, &bodies))
        }
        @if waiting > 0 {
            section aria-labelledby="all" {
                h2 #all { "All dead letters" }
                div.actions {
                    (button(
                        shared,
                        expect_op(("topics", "replay-dlq")),
                        &[("topic", name)],
                        &topic_path(name, &["dead-letters"]),
                        "Replay all …"
                    ))
                    (form::link(
                        expect_op(("topics", "replay-dlq")),
                        &[("topic", name)],
                        &topic_path(name, &["dead-letters"]),
                        "Replay with options: target topic, rate, attribute filter"
                    ))
                }
            }
        }
    };
    // Dead letters are shown as a tab of their source topic.
    let topic = name.strip_suffix("-dlq").unwrap_or(name);
    Ok(ConsolePage {
        title: topic.to_owned(),
        section: "/topics",
        breadcrumbs: breadcrumbs_above(topic),
        tabs: TopicTabs { topic, dead_letter_topic: Some(name.to_owned()) }.tabs("Dead letters"),
        body,
        commands: vec![line],
        ..ConsolePage::default()
    })
}

/// Returns the total number of dead letters when their list is truncated. The broker's overview has
/// that number in the row of the source topic, if `name` is its default dead-letter topic.
async fn count_pending(shared: &ConsoleState, name: &str) -> Option<u64> {
    let source = name.strip_suffix("-dlq")?;
    let arguments = json!({"search": source, "sort": "name", "limit": 5});
    let overview = shared.admin.read::<BrokerOverview>(("", "overview"), arguments).await.ok()?;
    let row = overview.data.rows.into_iter().find(|row| row.topic == source)?;
    Some(row.dead_letters).filter(|pending| *pending >= DEAD_LETTERS_MAX)
}

/// Fetches the stored messages for these dead-letter entries, keyed by offset.
async fn fetch_messages(
    shared: &ConsoleState,
    name: &str,
    dead_letters: &[DeadLetterEntry],
) -> Result<HashMap<u64, Message>, ConsoleError> {
    let (Some(first), Some(last)) = (dead_letters.first(), dead_letters.last()) else {
        return Ok(HashMap::new());
    };
    // The range can include dead letters that were already replayed. They are fetched but not
    // shown.
    let count = (last.offset - first.offset).saturating_add(1).min(DEAD_LETTERS_MAX * 2);
    let arguments =
        json!({"topic": name, "from": format!("offset:{}", first.offset), "count": count});
    let result = shared.admin.read::<Vec<Message>>(("topics", "peek"), arguments).await?;
    Ok(result.data.into_iter().map(|message| (message.offset, message)).collect())
}

fn group(
    shared: &ConsoleState,
    name: &str,
    number: usize,
    subscription: Option<&str>,
    cause: Option<&str>,
    dead_letters: &[&DeadLetterEntry],
    bodies: &HashMap<u64, Message>,
) -> Html {
    let here = topic_path(name, &["dead-letters"]);
    let reason_filter = cause.map(|cause| format!("{}={cause}", failure_cause::FILTER_KEY));
    let first_reason = dead_letters.first().and_then(|first| first.reason.as_deref());
    let reasons_differ = dead_letters.iter().any(|other| other.reason.as_deref() != first_reason);
    let reason = if reasons_differ { cause } else { first_reason };
    let mut fields = vec![("topic", name)];
    fields.extend(subscription.map(|subscription| ("subscription", subscription)));
    fields.extend(reason_filter.as_deref().map(|reason_filter| ("one.filter", reason_filter)));
    let id = format!("group-{number}");
    let mut targets: Vec<&str> =
        dead_letters.iter().map(|dead_letter| base_topic(&dead_letter.to)).collect();
    targets.sort_unstable();
    targets.dedup();
    html! {
        section.group aria-labelledby=(id) {
            h2 id=(id) { (truncate_reason(reason.unwrap_or("No reason was given"))) }
            div.bar {
                p.quiet {
                    (count(dead_letters.len() as u64, "dead letter", "dead letters"))
                    @if let Some(subscription) = subscription {
                        ", failed in subscription " strong { (subscription) }
                    }
                    @if let [to] = targets.as_slice() && !to.is_empty() {
                        "; replays to " (links::topic(to))
                    }
                }
                @if dead_letters.len() > 1 {
                    (button(
                        shared,
                        expect_op(("topics", "replay-dlq")),
                        &fields,
                        &here,
                        "Replay this group …"
                    ))
                }
            }
            table.cards {
                (table_header(
                    "Dead letters of this group",
                    &["Message", "Published (UTC)", "#Attempts", "Key", "Payload", "Actions"],
                ))
                // Newest first, like the other message lists.
                tbody { @for dead_letter in dead_letters.iter().rev() {
                    (row(
                        shared, name, dead_letter, bodies.get(&dead_letter.offset), reasons_differ
                    ))
                } }
            }
        }
    }
}

fn row(
    shared: &ConsoleState,
    name: &str,
    dead_letter: &DeadLetterEntry,
    message: Option<&Message>,
    shows_reason: bool,
) -> Html {
    let offset = dead_letter.offset.to_string();
    let path = topic_path(name, &["dead-letters", &offset]);
    let here = topic_path(name, &["dead-letters"]);
    let fields = [("topic", name), ("offset", offset.as_str())];
    html! {
        tr {
            th scope="row" {
                a.word href=(path) { "offset\u{a0}" (dead_letter.offset) }
                @if dead_letter.replay_count > 1 {
                    span.under {
                        "replayed " (count((dead_letter.replay_count - 1).into(), "time", "times"))
                        " before"
                    }
                }
            }
            td.word data-label="Published" {
                @if let Some(message) = message { (table_time(message.publish_time)) }
            }
            td.n data-label="Attempts" { (message.and_then(attempts).unwrap_or("—")) }
            (links::key(dead_letter.key.as_deref()))
            td.long data-label="Payload" {
                @if let Some(message) = message { code { (PayloadView::of(message).preview()) } }
                @if let (true, Some(reason)) = (shows_reason, &dead_letter.reason) {
                    span.under { (truncate_reason(reason)) }
                }
                @if let Some(error) = &dead_letter.error {
                    p { (chip(StatusLevel::Warn, "Cannot be replayed yet")) " " (error) }
                    @if let Some(task) = &dead_letter.task {
                        p { a href=(links::task_path(task)) { (task) } }
                    }
                }
            }
            td.doing data-label="Actions" {
                a.action href=(path) { "Edit" }
                (button(shared, expect_op(("topics", "replay-dlq")), &fields, &here, "Replay …"))
                (button(shared, expect_op(("topics", "discard")), &fields, &here, "Discard …"))
            }
        }
    }
}

/// Returns the number of delivery attempts made before the message was dead-lettered.
fn attempts(message: &Message) -> Option<&str> {
    message.attributes.get("x-delivery-attempt").map(String::as_str)
}

fn truncate_reason(text: &str) -> String {
    match text.char_indices().nth(REASON_LEN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Builds the page of one dead letter, with a form to edit and replay its payload.
pub(super) async fn detail(
    shared: &ConsoleState,
    name: &str,
    offset: &str,
) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, command: line } = read(shared, name, offset).await?;
    let op = expect_op(("topics", "replay-dlq"));
    let here = topic_path(name, &["dead-letters"]);
    let offset = data.offset.to_string();
    let arguments = json!({"topic": name, "dry_run": true, "offset": data.offset});
    // A user who may only read the dead letter still gets its page.
    let preview = shared.admin.read::<ReplayPreview>(op.spec.path, arguments).await;
    let is_pending = !preview.is_ok_and(|preview| preview.data.replayed_before > 0);
    let fields = [("topic", name), ("offset", offset.as_str())];
    let is_allowed = shared.access == crate::Access::On || op.spec.effect == Effect::Read;
    let reason = data.attributes.get("x-failure-reason").map(String::as_str);
    let body = html! {
        div.notice.warn {
            p {
                "Failure reason: " strong { (reason.unwrap_or("no reason was given")) }
                @if let Some(attempts) = attempts(&data) { " (attempt " (attempts) ")" }
            }
        }
        @if !is_pending {
            p.notice { "This dead letter was already replayed or discarded." }
            h2 { "Payload" }
            (PayloadView::of(&data).render_full())
        } @else if let Some(text) = editable(&data) {
            form.fields method="post" action=(form::path(op)) {
                (form::csrf_field(shared))
                input type="hidden" name="then" value=(here);
                @for (name, value) in &fields {
                    input type="hidden" name={ "arg." (name) } value=(value);
                }
                div.field {
                    label for="payload" { "Payload" }
                    textarea #payload name="arg.payload" rows="9" spellcheck="false"
                    aria-describedby="payload-help" { "\n" (text) }
                    p.hint #payload-help { "The edited payload is validated against the target \
                        topic's schema and replayed with the same key and attributes. The stored \
                        dead letter is not changed." }
                }
                div.actions {
                    button.action type="submit"
                    disabled[!is_allowed] { "Replay with this payload …" }
                }
            }
        } @else {
            h2 { "Payload" }
            (PayloadView::of(&data).render_full())
            p.notice { "This payload is not plain text, so it cannot be edited here. It can be \
                replayed unchanged." }
            div.actions { (button(shared, op, &fields, &here, "Replay unchanged …")) }
        }
        h2 { "Metadata" }
        (metadata(&data))
    };
    let payload = editable(&data).map(|_| "…");
    let replay = json!({
        "topic": name,
        "offset": data.offset,
        "payload": payload,
    });
    let mut commands = vec![line];
    commands.extend(is_pending.then(|| op.command_line(&crate::admin::arguments(replay))));
    let mut breadcrumbs = breadcrumbs_above(name);
    breadcrumbs.push(("Dead letters".to_owned(), here.clone()));
    Ok(ConsolePage {
        title: format!("Dead letter {}", data.offset),
        section: "/topics",
        breadcrumbs,
        body,
        commands,
        ..ConsolePage::default()
    })
}
