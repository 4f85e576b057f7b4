//! The Seek page: choose a new cursor position for a subscription, preview the effect, then move
//! the cursor.

use super::breadcrumbs_including;
use super::messages::{position, position_form};
use crate::admin::{OpResult, expect_op};
use crate::display::{count, number, time};
use crate::form::button;
use crate::layout::ConsolePage;
use crate::links::{number_cell, table_header};
use crate::model::{Message, SeekPreview, Topic};
use crate::payload::PayloadView;
use crate::problem::ConsoleError;
use crate::request::{PageRequest, topic_path};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

pub(super) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
    topic: &str,
    subscription: &str,
) -> Result<ConsolePage, ConsoleError> {
    let described: OpResult<Topic> =
        shared.admin.read(("topics", "describe"), json!({"topic": topic})).await?;
    let target = position(request);
    let op = expect_op(("topics", "seek"));
    let mut lines = vec![described.command.clone()];
    let preview = match &target {
        None => html! {},
        Some(to) => {
            let arguments =
                json!({"topic": topic, "subscription": subscription, "to": to, "dry_run": true});
            let dry_run: OpResult<SeekPreview> =
                shared.admin.read(("topics", "seek"), arguments).await?;
            let next = first_message(shared, &dry_run.data).await?;
            let seek_arguments = json!({"topic": topic, "subscription": subscription, "to": to});
            lines = vec![op.command_line(&crate::admin::arguments(seek_arguments))];
            let then = topic_path(topic, &["subscriptions", subscription]);
            let fields = [("topic", topic), ("subscription", subscription), ("to", to.as_str())];
            html! {
                section aria-labelledby="means" {
                    h2 #means { "Preview" }
                    @for part in &dry_run.data.partitions { (describe_seek(&described.data, part)) }
                    @if let Some(message) = &next { (first_message_preview(message)) }
                    div.actions {
                        (button(shared, op, &fields, &then, "Move the cursor …"))
                        a.action href=(then) { "Cancel" }
                    }
                }
            }
        }
    };
    let body = html! {
        (current_position(&described.data, subscription))
        (form(request, topic, subscription))
        (preview)
    };
    let mut trail = breadcrumbs_including(topic);
    trail.push((subscription.to_owned(), topic_path(topic, &["subscriptions", subscription])));
    Ok(ConsolePage {
        title: "Seek".to_owned(),
        section: "/topics",
        breadcrumbs: trail,
        body,
        commands: lines,
        ..ConsolePage::default()
    })
}

/// Renders a subscription's current cursor and backlog in each partition.
fn current_position(topic: &Topic, subscription: &str) -> Html {
    let per_partition = topic.subscriptions.iter().filter(|entry| entry.name == subscription);
    html! {
        table.cards {
            (table_header(
                "Current position of the subscription",
                &["Partition", "#Cursor", "#First offset", "#Next offset", "#Backlog"],
            ))
            tbody { @for entry in per_partition {
                @let part = topic.partitions.iter().find(|part| part.name == entry.topic);
                tr {
                    th scope="row" { (entry.topic) }
                    (number_cell("Cursor", &number(entry.cursor)))
                    td.n data-label="First offset" { (part.map_or(0, |part| part.start_offset)) }
                    td.n data-label="Next offset" { (part.map_or(0, |part| part.next_offset)) }
                    (number_cell("Backlog", &number(entry.backlog)))
                }
            } }
        }
    }
}

fn form(request: &PageRequest, topic: &str, subscription: &str) -> Html {
    let words = [
        ("offset", "an offset"),
        ("time", "a time (UTC)"),
        ("earliest", "the earliest"),
        ("latest", "the latest"),
    ];
    let here = topic_path(topic, &["subscriptions", subscription, "seek"]);
    position_form(request, &here, "Move the cursor to", &words, "Preview")
}

fn describe_seek(topic: &Topic, part: &crate::model::PartitionSeekPreview) -> Html {
    let old = part.old_offset;
    let new = part.new_offset;
    let stored = topic.partitions.iter().find(|entry| entry.name == part.topic);
    let passed = stored.map_or(0, |stored| stored.count_in(old.min(new)..old.max(new)));
    let remaining = stored.map_or(0, |stored| stored.count_in(new..stored.next_offset));
    html! {
        p {
            strong { (part.topic) } ": "
            @if let Some(error) = &part.error { (error) }
            @else if new < old {
                "moves back from " (number(old)) " to " (number(new)) ": up to "
                (count(passed, "message is", "messages are")) " delivered again."
            } @else if new > old {
                "moves forward from " (number(old)) " to " (number(new)) ": up to "
                (count(passed, "message is", "messages are"))
                " treated as acknowledged and never delivered to this subscription."
            } @else { "stays at " (number(old)) "; unacknowledged messages are delivered again." }
            " That leaves up to " (count(remaining, "message", "messages"))
            " after the cursor. Unacknowledged deliveries are cancelled, and attempt counts are \
             reset."
        }
    }
}

/// Fetches the first message that would be delivered after the seek. Returns `None` if the topic
/// has several partitions.
async fn first_message(
    shared: &ConsoleState,
    preview: &SeekPreview,
) -> Result<Option<Message>, ConsoleError> {
    let [part] = preview.partitions.as_slice() else { return Ok(None) };
    let arguments =
        json!({"topic": part.topic, "from": format!("offset:{}", part.new_offset), "count": 1});
    let result = shared.admin.read::<Vec<Message>>(("topics", "peek"), arguments).await?;
    Ok(result.data.into_iter().next())
}

fn first_message_preview(message: &Message) -> Html {
    html! {
        p.quiet {
            "The first message delivered will be offset " (message.offset) ", published "
            (time(message.publish_time))
            @if let Some(key) = &message.routing_key { ", key " (key) } ":"
        }
        pre.payload tabindex="0" { (PayloadView::of(message).preview()) }
    }
}
