//! The Seek page: choose a new cursor position for a subscription, preview the effect, then move
//! the cursor.

use super::messages::{place, position};
use super::trail_of_topic;
use crate::admin::{Answer, known};
use crate::form::button;
use crate::layout::Page;
use crate::links::{figure, heads};
use crate::model::{Message, Sought, Topic};
use crate::payload::Body;
use crate::problem::Problem;
use crate::request::{Request, topic_path};
use crate::state::Shared;
use crate::words::{count, number, time};
use maud::{Markup, html};
use serde_json::json;

pub(super) async fn show(
    shared: &Shared,
    request: &Request,
    topic: &str,
    subscription: &str,
) -> Result<Page, Problem> {
    let described: Answer<Topic> =
        shared.admin.read(("topics", "describe"), json!({"topic": topic})).await?;
    let wanted = position(request);
    let op = known(("topics", "seek"));
    let mut lines = vec![described.line.clone()];
    let preview = match &wanted {
        None => html! {},
        Some(to) => {
            let asked =
                json!({"topic": topic, "subscription": subscription, "to": to, "dry_run": true});
            let sought: Answer<Sought> = shared.admin.read(("topics", "seek"), asked).await?;
            let next = first(shared, &sought.data).await?;
            let done = json!({"topic": topic, "subscription": subscription, "to": to});
            lines = vec![op.command_line(&crate::admin::arguments(done))];
            let then = topic_path(topic, &["subscriptions", subscription]);
            let fields = [("topic", topic), ("subscription", subscription), ("to", to.as_str())];
            html! {
                section aria-labelledby="means" {
                    h2 #means { "Preview" }
                    @for part in &sought.data.partitions { (meaning(&described.data, part)) }
                    @if let Some(message) = &next { (message_there(message)) }
                    div.actions {
                        (button(shared, op, &fields, &then, "Move the cursor …"))
                        a.action href=(then) { "Cancel" }
                    }
                }
            }
        }
    };
    let body = html! {
        (standing(&described.data, subscription))
        (form(request, topic, subscription))
        (preview)
    };
    let mut trail = trail_of_topic(topic);
    trail.push((subscription.to_owned(), topic_path(topic, &["subscriptions", subscription])));
    Ok(Page { title: "Seek".to_owned(), section: "/topics", trail, body, lines, ..Page::default() })
}

/// Renders a subscription's current cursor and backlog in each partition.
fn standing(topic: &Topic, subscription: &str) -> Markup {
    let each = topic.subscriptions.iter().filter(|known| known.name == subscription);
    html! {
        table.cards {
            (heads(
                "Current position of the subscription",
                &["Partition", "#Cursor", "#First offset", "#Next offset", "#Backlog"],
            ))
            tbody { @for known in each {
                @let part = topic.partitions.iter().find(|part| part.name == known.topic);
                tr {
                    th scope="row" { (known.topic) }
                    (figure("Cursor", &number(known.cursor)))
                    td.n data-label="First offset" { (part.map_or(0, |part| part.start_offset)) }
                    td.n data-label="Next offset" { (part.map_or(0, |part| part.next_offset)) }
                    (figure("Backlog", &number(known.backlog)))
                }
            } }
        }
    }
}

fn form(request: &Request, topic: &str, subscription: &str) -> Markup {
    let words = [
        ("offset", "an offset"),
        ("time", "a time (UTC)"),
        ("earliest", "the earliest"),
        ("latest", "the latest"),
    ];
    let here = topic_path(topic, &["subscriptions", subscription, "seek"]);
    place(request, &here, "Move the cursor to", &words, "Preview")
}

fn meaning(topic: &Topic, part: &crate::model::SoughtPartition) -> Markup {
    let (old, new) = (part.old_offset, part.new_offset);
    let end = topic.partitions.iter().find(|known| known.name == part.topic);
    let left = end.map_or(0, |end| end.next_offset.saturating_sub(new));
    html! {
        p {
            strong { (part.topic) } ": "
            @if let Some(error) = &part.error { (error) }
            @else if new < old {
                "moves back from " (number(old)) " to " (number(new)) ": "
                (count(old - new, "message is", "messages are")) " delivered again."
            } @else if new > old {
                "moves forward from " (number(old)) " to " (number(new)) ": up to "
                (count(new - old, "message is", "messages are")) " treated as acknowledged and never delivered to this subscription."
            } @else { "stays at " (number(old)) "; unacknowledged messages are delivered again." }
            " That leaves " (count(left, "message", "messages")) " after the cursor. Unacknowledged deliveries are cancelled, and attempt counts are reset."
        }
    }
}

/// Fetches the first message that would be delivered after the seek. Returns `None` if the topic
/// has several partitions.
async fn first(shared: &Shared, sought: &Sought) -> Result<Option<Message>, Problem> {
    let [part] = sought.partitions.as_slice() else { return Ok(None) };
    let asked =
        json!({"topic": part.topic, "from": format!("offset:{}", part.new_offset), "count": 1});
    let answer = shared.admin.read::<Vec<Message>>(("topics", "peek"), asked).await?;
    Ok(answer.data.into_iter().next())
}

fn message_there(message: &Message) -> Markup {
    html! {
        p.quiet {
            "The first message delivered will be offset " (message.offset) ", published " (time(message.publish_time))
            @if let Some(key) = &message.routing_key { ", key " (key) } ":"
        }
        pre.payload tabindex="0" { (Body::of(message).short()) }
    }
}
