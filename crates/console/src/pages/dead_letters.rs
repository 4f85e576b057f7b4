//! The dead-letter pages: list dead letters grouped by failure reason, edit one, and replay one, a
//! group or all.

use super::messages::{editable, facts, read};
use super::{Place, trail_to};
use crate::admin::{Answer, known};
use crate::form::{self, button};
use crate::layout::Page;
use crate::links::{self, base, heads};
use crate::model::{Letter, Message, Replay};
use crate::payload::Body;
use crate::problem::Problem;
use crate::request::topic_path;
use crate::state::Shared;
use crate::words::{Level, chip, count, moment, number};
use danube_ops::Effect;
use maud::{Markup, html};
use serde_json::json;
use std::collections::{BTreeMap, HashMap};

/// Maximum number of dead letters listed on the page.
const LETTERS_MAX: u64 = 200;
/// Maximum number of characters of a failure reason shown in the list.
const REASON_LEN_MAX: usize = 200;

/// Dead letters grouped by subscription and failure reason.
type Groups<'a> = BTreeMap<(Option<&'a str>, Option<&'a str>), Vec<&'a Letter>>;

pub(super) async fn list(shared: &Shared, name: &str) -> Result<Page, Problem> {
    let wanted = json!({"topic": name, "dry_run": true, "limit": LETTERS_MAX});
    let Answer { data, line } =
        shared.admin.read::<Replay>(("topics", "replay-dlq"), wanted).await?;
    let bodies = bodies(shared, name, &data.letters).await?;
    let mut groups: Groups<'_> = BTreeMap::new();
    for letter in &data.letters {
        let of = (letter.subscription.as_deref(), letter.reason.as_deref());
        groups.entry(of).or_default().push(letter);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, letters)| std::cmp::Reverse(letters.len()));
    let waiting = data.letters.len() as u64;
    let is_cut = waiting >= LETTERS_MAX;
    let body = html! {
        p.lead {
            @if waiting == 0 { (chip(Level::Good, "No dead letters")) " Messages that fail permanently appear here with the reason, and can be edited \
                 and replayed." }
            @else {
                (chip(Level::Warn, &count(waiting, "dead letter pending", "dead letters pending")))
                @if is_cut { " Showing the first " (number(LETTERS_MAX)) "; replay them to see the rest." }
            }
        }
        @if data.replayed_before > 0 {
            p.quiet { (count(data.replayed_before, "was", "were")) " already replayed and " (if data.replayed_before == 1 { "is" } else { "are" }) " not shown. "
                a href=(topic_path(name, &["messages"])) { "All messages of this topic" } }
        }
        @for (number, ((subscription, reason), letters)) in groups.iter().enumerate() {
            (group(shared, name, number, *subscription, *reason, letters, &bodies))
        }
        @if waiting > 0 {
            section aria-labelledby="all" {
                h2 #all { "All dead letters" }
                div.actions {
                    (button(shared, known(("topics", "replay-dlq")), &[("topic", name)], &topic_path(name, &["dead-letters"]), "Replay all …"))
                    (form::link(known(("topics", "replay-dlq")), &[("topic", name)], &topic_path(name, &["dead-letters"]), "Replay with options: target topic, rate, attribute filter"))
                }
            }
        }
    };
    // Dead letters are shown as a tab of their source topic.
    let topic = name.strip_suffix("-dlq").unwrap_or(name);
    Ok(Page {
        title: topic.to_owned(),
        section: "/topics",
        trail: trail_to(topic),
        tabs: Place { topic, letters: Some(name.to_owned()) }.tabs("Dead letters"),
        body,
        lines: vec![line],
        ..Page::default()
    })
}

/// Fetches the messages of these dead letters, keyed by offset.
async fn bodies(
    shared: &Shared,
    name: &str,
    letters: &[Letter],
) -> Result<HashMap<u64, Message>, Problem> {
    let (Some(first), Some(last)) = (letters.first(), letters.last()) else {
        return Ok(HashMap::new());
    };
    // The range can include dead letters that were already replayed. They are fetched but not
    // shown.
    let count = (last.offset - first.offset).saturating_add(1).min(LETTERS_MAX * 2);
    let wanted = json!({"topic": name, "from": format!("offset:{}", first.offset), "count": count});
    let answer = shared.admin.read::<Vec<Message>>(("topics", "peek"), wanted).await?;
    Ok(answer.data.into_iter().map(|message| (message.offset, message)).collect())
}

fn group(
    shared: &Shared,
    name: &str,
    number: usize,
    subscription: Option<&str>,
    reason: Option<&str>,
    letters: &[&Letter],
    bodies: &HashMap<u64, Message>,
) -> Markup {
    let here = topic_path(name, &["dead-letters"]);
    let why = reason.map(|reason| format!("x-failure-reason={reason}"));
    let mut fields = vec![("topic", name)];
    fields.extend(subscription.map(|subscription| ("subscription", subscription)));
    fields.extend(why.as_deref().map(|why| ("one.filter", why)));
    let id = format!("group-{number}");
    let mut targets: Vec<&str> = letters.iter().map(|letter| base(&letter.to)).collect();
    targets.sort_unstable();
    targets.dedup();
    html! {
        section.group aria-labelledby=(id) {
            h2 id=(id) { (short(reason.unwrap_or("No reason was given"))) }
            div.bar {
                p.quiet {
                    (count(letters.len() as u64, "dead letter", "dead letters"))
                    @if let Some(subscription) = subscription { ", failed in subscription " strong { (subscription) } }
                    @if let [to] = targets.as_slice() && !to.is_empty() { "; replays to " (links::topic(to)) }
                }
                @if letters.len() > 1 {
                    (button(shared, known(("topics", "replay-dlq")), &fields, &here, "Replay this group …"))
                }
            }
            table.cards {
                (heads(
                    "Dead letters of this group",
                    &["Message", "Published (UTC)", "#Attempts", "Key", "Payload", "Actions"],
                ))
                // Newest first, like the other message lists.
                tbody { @for letter in letters.iter().rev() {
                    (line(shared, name, letter, bodies.get(&letter.offset)))
                } }
            }
        }
    }
}

fn line(shared: &Shared, name: &str, letter: &Letter, message: Option<&Message>) -> Markup {
    let offset = letter.offset.to_string();
    let path = topic_path(name, &["dead-letters", &offset]);
    let here = topic_path(name, &["dead-letters"]);
    let one = [("topic", name), ("offset", offset.as_str())];
    html! {
        tr {
            th scope="row" {
                a href=(path) { "offset\u{a0}" (letter.offset) }
                @if letter.replay_count > 1 { span.under { "replayed " (count((letter.replay_count - 1).into(), "time", "times")) " before" } }
            }
            td.word data-label="Published" { @if let Some(message) = message { (moment(message.publish_time)) } }
            td.n data-label="Attempts" { (message.and_then(attempts).unwrap_or("—")) }
            (links::key(letter.key.as_deref()))
            td.long data-label="Payload" {
                @if let Some(message) = message { code { (Body::of(message).short()) } }
                @if let Some(error) = &letter.error { p { (chip(Level::Warn, "Cannot be replayed yet")) " " (error) } }
            }
            td.doing data-label="Actions" {
                a.action href=(path) { "Edit" }
                (button(shared, known(("topics", "replay-dlq")), &one, &here, "Replay …"))
                (button(shared, known(("topics", "discard")), &one, &here, "Discard …"))
            }
        }
    }
}

/// Returns the number of delivery attempts made before the message was dead-lettered.
fn attempts(message: &Message) -> Option<&str> {
    message.attributes.get("x-delivery-attempt").map(String::as_str)
}

fn short(text: &str) -> String {
    match text.char_indices().nth(REASON_LEN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Builds the page of one dead letter, with a form to edit and replay its payload.
pub(super) async fn one(shared: &Shared, name: &str, offset: &str) -> Result<Page, Problem> {
    let Answer { data, line } = read(shared, name, offset).await?;
    let op = known(("topics", "replay-dlq"));
    let here = topic_path(name, &["dead-letters"]);
    let offset = data.offset.to_string();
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
        @if let Some(text) = editable(&data) {
            form.fields method="post" action=(form::path(op)) {
                (form::token(shared))
                input type="hidden" name="then" value=(here);
                @for (name, value) in fields { input type="hidden" name={ "arg." (name) } value=(value); }
                div.field {
                    label for="payload" { "Payload" }
                    textarea #payload name="arg.payload" rows="9" spellcheck="false" aria-describedby="payload-help" { "\n" (text) }
                    p.hint #payload-help { "The edited payload is validated against the target topic's schema and \
                         replayed with the same key and attributes. The stored dead letter is not \
                         changed." }
                }
                div.actions { button.action type="submit" disabled[!is_allowed] { "Replay with this payload …" } }
            }
        } @else {
            h2 { "Payload" }
            (Body::of(&data).whole())
            p.notice { "This payload is not plain text, so it cannot be edited here. It can be replayed \
                 unchanged." }
            div.actions { (button(shared, op, &fields, &here, "Replay unchanged …")) }
        }
        h2 { "Metadata" }
        (facts(&data))
    };
    let payload = editable(&data).map(|_| "…");
    let replay = json!({"topic": name, "offset": data.offset, "payload": payload});
    let replay = op.command_line(&crate::admin::arguments(replay));
    let mut trail = trail_to(name);
    trail.push(("Dead letters".to_owned(), here.clone()));
    Ok(Page {
        title: format!("Dead letter {}", data.offset),
        section: "/topics",
        trail,
        body,
        lines: vec![line, replay],
        ..Page::default()
    })
}
