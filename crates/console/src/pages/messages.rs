//! The message browser: lists stored messages newest first, decoded with their schema, without
//! affecting any subscription.

use super::topic::describe;
use super::{TopicTabs, breadcrumbs_above, breadcrumbs_including};
use crate::admin::{OpResult, expect_op};
use crate::display::{bytes, table_time, time};
use crate::form;
use crate::layout::ConsolePage;
use crate::links::{self, partition, table_header};
use crate::model::{Message, Partition, Topic};
use crate::payload::PayloadView;
use crate::problem::ConsoleError;
use crate::request::{PageRequest, topic_path, with_query};
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::{Value, json};
use std::collections::VecDeque;

/// Number of messages per page.
const PAGE_SIZE: u64 = 20;

/// Converts the query parameters `by`, `offset` and `time` to a position argument such as
/// `offset:7`. Returns `None` if they specify no position.
pub(super) fn position(request: &PageRequest) -> Option<String> {
    match request.query("by") {
        Some("offset") => Some(format!("offset:{}", request.query("offset")?.trim())),
        Some("time") => Some(format!("time:{}", to_rfc3339(request.query("time")?))),
        Some(word @ ("earliest" | "latest")) => Some(word.to_owned()),
        _ => None,
    }
}

/// Converts the value of a `datetime-local` input to RFC 3339, assuming UTC unless it has a zone.
fn to_rfc3339(time: &str) -> String {
    let time = time.trim();
    match time.len() {
        _ if time.ends_with(['Z', 'z'])
            || time.get(11..).is_some_and(|rest| rest.contains(['+', '-'])) =>
        {
            time.to_owned()
        }
        16 => format!("{time}:00Z"),
        _ => format!("{time}Z"),
    }
}

pub(super) async fn list(
    shared: &ConsoleState,
    request: &PageRequest,
    name: &str,
) -> Result<ConsolePage, ConsoleError> {
    let described = describe(shared, name).await?;
    let topic = &described.data;
    let (body, lines) = match request.query("subscription") {
        _ if !topic.is_reliable() => (not_stored_notice(name), vec![described.command]),
        Some(subscription) => unacked_messages(shared, topic, subscription).await?,
        None => newest(shared, request, topic).await?,
    };
    Ok(ConsolePage {
        title: name.to_owned(),
        section: "/topics",
        breadcrumbs: breadcrumbs_above(name),
        tabs: TopicTabs::of(topic).tabs("Messages"),
        body,
        commands: lines,
        ..ConsolePage::default()
    })
}

/// Renders the notice for a topic that stores no messages, with a command to consume it live.
fn not_stored_notice(name: &str) -> Html {
    html! {
        p.notice {
            "This topic stores no messages; they go only to connected consumers. To watch \
             them: "
            (links::consume(name, "me"))
        }
    }
}

/// Renders the next unacknowledged messages of a subscription in delivery order. Also returns the
/// equivalent commands.
async fn unacked_messages(
    shared: &ConsoleState,
    topic: &Topic,
    subscription: &str,
) -> Result<(Html, Vec<String>), ConsoleError> {
    let arguments = json!({"topic": topic.topic, "subscription": subscription, "count": PAGE_SIZE});
    let OpResult { data, command: line } =
        shared.admin.read::<Vec<Message>>(("topics", "peek"), arguments).await?;
    let rows: Vec<MessageRow> = data.into_iter().map(MessageRow::of).collect();
    let body = html! {
        p.lead {
            "The next messages that " strong { (subscription) } " has not acknowledged, in order. "
            a href=(topic_path(&topic.topic, &["messages"])) { "All messages" }
        }
        @if rows.is_empty() { p.notice { "All messages are acknowledged." } }
        @else { (table(topic, &rows)) }
    };
    Ok((body, vec![line]))
}

/// Renders one page of the messages before the requested position, newest first. Also returns the
/// equivalent commands.
async fn newest(
    shared: &ConsoleState,
    request: &PageRequest,
    topic: &Topic,
) -> Result<(Html, Vec<String>), ConsoleError> {
    let (ends, mut lines) = end_offsets(shared, request, topic).await?;
    let mut heads = Vec::new();
    for (part, end) in topic.partitions.iter().zip(&ends) {
        let (rows, line) = fetch_before(shared, part, *end).await?;
        lines.extend(line);
        heads.push(rows);
    }
    lines.truncate(1);
    let rows = merge(heads);
    let next_ends: Vec<u64> = topic
        .partitions
        .iter()
        .zip(&ends)
        .map(|(part, end)| next_end_offset(&rows, part, *end))
        .collect();
    let has_older =
        topic.partitions.iter().zip(&next_ends).any(|(part, end)| *end > part.start_offset);
    let is_newest = topic.partitions.iter().zip(&ends).all(|(part, end)| *end >= part.next_offset);
    let here = topic_path(&topic.topic, &["messages"]);
    let before = next_ends.iter().map(u64::to_string).collect::<Vec<_>>().join("-");
    let publish = expect_op(("topics", "publish"));
    let body = html! {
        div.bar {
            (start_position_form(&here, request))
            (form::link(publish, &[("topic", &topic.topic)], &here, "Publish a message"))
        }
        @if rows.is_empty() && is_newest {
            p.notice { "There are no messages. Send one: " (links::produce(&topic.topic)) }
        } @else if rows.is_empty() { p.notice { "There are no messages before that position." } }
        @else { (table(topic, &rows)) }
        nav.pager aria-label="Messages" {
            @if !is_newest { a.action href=(here) { "Newest" } }
            @if has_older {
                a.action rel="next" href=(with_query(&here, &[("before", &before)])) { "Older" }
            }
            span.quiet { "Browsing does not affect subscriptions." }
        }
    };
    Ok((body, lines))
}

/// Returns, for each partition, the offset before which the requested page of messages ends. Also
/// returns the `danube ctl` commands equivalent to the lookups that this needed.
async fn end_offsets(
    shared: &ConsoleState,
    request: &PageRequest,
    topic: &Topic,
) -> Result<(Vec<u64>, Vec<String>), ConsoleError> {
    let latest_end = |part: &Partition| part.next_offset;
    let before = request.query("before").unwrap_or_default().split('-').map(str::parse);
    if let Ok(before) = before.collect::<Result<Vec<u64>, _>>()
        && before.len() == topic.partitions.len()
    {
        return Ok((before, Vec::new()));
    }
    let mut ends = Vec::new();
    let mut lines = Vec::new();
    let requested = position(request);
    for part in &topic.partitions {
        ends.push(match (requested.as_deref(), request.query("by")) {
            (None | Some("latest"), _) => latest_end(part),
            (Some("earliest"), _) => part.start_offset.saturating_add(PAGE_SIZE),
            // The message at a requested offset is the newest one shown.
            (Some(from), by) => {
                let arguments = json!({"topic": part.name, "from": from, "count": 1});
                let result =
                    shared.admin.read::<Vec<Message>>(("topics", "peek"), arguments).await?;
                lines.push(result.command);
                let found_offset = result.data.first().map(|message| message.offset);
                found_offset
                    .map_or(latest_end(part), |offset| offset + u64::from(by == Some("offset")))
            }
        });
    }
    Ok((ends, lines))
}

/// Fetches up to one page of a partition's messages before offset `end`, newest first. Also returns
/// the equivalent command.
async fn fetch_before(
    shared: &ConsoleState,
    part: &Partition,
    end: u64,
) -> Result<(VecDeque<MessageRow>, Option<String>), ConsoleError> {
    let end = part.before_gap(end.min(part.next_offset));
    let mut from = part.back_from(end, PAGE_SIZE);
    let mut rows = VecDeque::new();
    let mut first = None;
    // A response can reach its size limit before it has all the messages.
    while from < end {
        let count = part.count_in(from..end).max(1);
        let arguments =
            json!({"topic": part.name, "from": format!("offset:{from}"), "count": count});
        let OpResult { data, command: line } =
            shared.admin.read::<Vec<Message>>(("topics", "peek"), arguments).await?;
        first.get_or_insert(line);
        let Some(next) = data.last().map(|message| message.offset.saturating_add(1)) else { break };
        let in_range = data.into_iter().filter(|message| message.offset < end);
        in_range.map(MessageRow::of).for_each(|row| rows.push_front(row));
        from = next;
    }
    Ok((rows, first))
}

/// Merges per-partition message lists into one page, newest first, preserving the order within each
/// partition.
fn merge(mut heads: Vec<VecDeque<MessageRow>>) -> Vec<MessageRow> {
    let mut rows = Vec::new();
    while rows.len() < PAGE_SIZE as usize {
        let heads = heads.iter_mut().filter(|head| !head.is_empty());
        let newest = heads.max_by_key(|head| head.front().map(|row| row.published));
        let Some(row) = newest.and_then(VecDeque::pop_front) else { break };
        rows.push(row);
    }
    rows
}

/// Returns the offset in one partition before which the next page of older messages ends: the
/// lowest offset in `rows`, or the current end if `rows` has no message of that partition.
fn next_end_offset(rows: &[MessageRow], part: &Partition, end: u64) -> u64 {
    let shown = rows.iter().filter(|row| row.topic == part.name).map(|row| row.offset);
    shown.min().unwrap_or(end.min(part.next_offset))
}

/// One row of the message table.
struct MessageRow {
    topic: String,
    offset: u64,
    published: u64,
    key: Option<String>,
    size: u64,
    payload: String,
}

impl MessageRow {
    fn of(message: Message) -> MessageRow {
        let payload = PayloadView::of(&message).preview();
        let Message { topic, offset, publish_time, routing_key: key, size, .. } = message;
        MessageRow { topic, offset, published: publish_time, key, size, payload }
    }
}

fn table(topic: &Topic, rows: &[MessageRow]) -> Html {
    let has_parts = topic.partitions.len() > 1;
    let columns: &[&str] = if has_parts {
        &["Message", "#Partition", "Published (UTC)", "Key", "#Size", "Payload"]
    } else {
        &["Message", "Published (UTC)", "Key", "#Size", "Payload"]
    };
    html! {
        table.cards {
            (table_header("Messages", columns))
            tbody { @for row in rows {
                tr {
                    th scope="row" { (links::message(&row.topic, row.offset)) }
                    @if has_parts { td.n data-label="Partition" { (partition(&row.topic)) } }
                    td.word data-label="Published" { (table_time(row.published)) }
                    (links::key(row.key.as_deref()))
                    td.n data-label="Size" { (bytes(row.size)) }
                    td.long data-label="Payload" { code { (row.payload) } }
                }
            } }
        }
    }
}

fn start_position_form(here: &str, request: &PageRequest) -> Html {
    let options = [
        ("", "the newest"),
        ("offset", "an offset"),
        ("time", "a time (UTC)"),
        ("earliest", "the oldest"),
    ];
    position_form(request, here, "Show messages up to", &options, "Show")
}

/// Renders a form for choosing a position in a topic. [`position`] parses its query parameters.
pub(super) fn position_form(
    request: &PageRequest,
    action: &str,
    label: &str,
    options: &[(&str, &str)],
    submit: &str,
) -> Html {
    let by = request.query("by").or(options.first().map(|(word, _)| *word));
    html! {
        form.search method="get" action=(action) {
            div {
                label for="by" { (label) }
                select #by name="by" {
                    @for (word, option_label) in options {
                        option value=(word) selected[Some(*word) == by] { (option_label) }
                    }
                }
            }
            div.by-offset {
                label for="offset" { "Offset" }
                input #offset type="number" min="0" name="offset" value=[request.query("offset")];
            }
            div.by-time {
                label for="time" { "Time" }
                input #time type="datetime-local" step="1" name="time"
                value=[request.query("time")];
            }
            button.action type="submit" { (submit) }
        }
    }
}

/// Fetches the message at `offset` in the topic `name`.
pub(super) async fn read(
    shared: &ConsoleState,
    name: &str,
    offset: &str,
) -> Result<OpResult<Message>, ConsoleError> {
    let requested: u64 = offset.parse().map_err(|_| {
        ConsoleError::not_found(format!("`{}` is not a valid offset", offset.escape_debug()))
            .with_remedy("use an integer offset from the message list")
    })?;
    let arguments = json!({"topic": name, "from": format!("offset:{requested}"), "count": 1});
    let result = shared.admin.read::<Vec<Message>>(("topics", "peek"), arguments).await?;
    let found = result.data.into_iter().find(|message| message.offset == requested);
    let data = found.ok_or_else(|| {
        ConsoleError::not_found(format!("topic `{name}` has no message at offset {requested}"))
            .with_remedy(
                "it may have been removed by retention or not be published yet; the topic's page \
                 shows the available offsets",
            )
    })?;
    Ok(OpResult { data, command: result.command })
}

pub(super) async fn detail(
    shared: &ConsoleState,
    name: &str,
    offset: &str,
) -> Result<ConsolePage, ConsoleError> {
    let OpResult { data, command: line } = read(shared, name, offset).await?;
    // A caller that may read messages need not be allowed to describe their topic.
    let described = describe(shared, name).await.ok();
    let mut parts = described.iter().flat_map(|topic| &topic.data.partitions);
    let part = parts.find(|part| part.name == data.topic);
    let next = data.offset.saturating_add(1);
    let newer = part.map_or(next, |part| part.after_gap(next));
    let older = part.map_or(data.offset.saturating_sub(1), |part| part.back_from(data.offset, 1));
    let message_path = |offset: u64| topic_path(name, &["messages", &offset.to_string()]);
    let body = html! {
        p.quiet { (bytes(data.size)) ", decoded as " (data.encoding) }
        (PayloadView::of(&data).render_full())
        (metadata(&data))
        nav.pager aria-label="Messages" {
            a.action rel="next" href=(message_path(newer)) { "Newer" }
            @if older < data.offset {
                a.action rel="prev" href=(message_path(older)) { "Older" }
            }
            a.action href=(links::task_path(
                &format!("{}@{}", data.topic, data.offset)
            )) { "View as a task" }
        }
    };
    let mut trail = breadcrumbs_including(name);
    trail.push(("Messages".to_owned(), topic_path(name, &["messages"])));
    Ok(ConsolePage {
        title: format!("Offset {}", data.offset),
        section: "/topics",
        breadcrumbs: trail,
        body,
        commands: vec![line],
        ..ConsolePage::default()
    })
}

/// Renders a message's metadata: topic, publish time, producer, key, schema and attributes.
pub(super) fn metadata(message: &Message) -> Html {
    let schema = message.schema_id.map(|id| match message.schema_version {
        Some(version) => format!("id {id}, version {version}"),
        None => format!("id {id}"),
    });
    // Attributes added by the broker start with `x-`. They are listed separately.
    let (broker_attributes, user_attributes): (Vec<_>, Vec<_>) =
        message.attributes.iter().partition(|(name, _)| name.starts_with("x-"));
    let attribute =
        |name: &str, value: &str| html! { div { dt { code { (name) } } dd { (value) } } };
    html! {
        dl.rows {
            div { dt { "Topic" } dd { (links::topic(&message.topic)) } }
            div {
                dt { "Published" }
                dd {
                    (time(message.publish_time))
                    @if !message.producer_name.is_empty() { " by " (message.producer_name) }
                }
            }
            div {
                dt { "Key" } dd {
                    @match &message.routing_key {
                        Some(key) => code { (key) }, None => span.quiet { "none" }
                    }
                }
            }
            @if let Some(schema) = schema { div { dt { "Schema" } dd { (schema) } } }
            @for (name, value) in user_attributes { (attribute(name, value)) }
        }
        @if !broker_attributes.is_empty() {
            details #broker-attributes {
                summary { "Attributes added by the broker" }
                dl.rows { @for (name, value) in broker_attributes { (attribute(name, value)) } }
            }
        }
    }
}

/// Returns the payload as a string if it can be edited in an HTML text area without being altered:
/// it must be text without carriage returns.
pub(super) fn editable(message: &Message) -> Option<String> {
    match (&message.payload, message.encoding.as_str()) {
        (Value::String(text), "text") if !text.contains('\r') => Some(text.clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_merge_newest_first_and_the_next_page_continues() {
        let row = |topic: &str, offset, published| MessageRow {
            topic: topic.into(),
            offset,
            published,
            key: None,
            size: 0,
            payload: String::new(),
        };
        // The publish times in the second partition are out of order.
        let parts = || {
            vec![
                VecDeque::from([row("/n/t-part-0", 9, 40), row("/n/t-part-0", 8, 10)]),
                VecDeque::from([row("/n/t-part-1", 5, 20), row("/n/t-part-1", 4, 30)]),
            ]
        };
        let rows = merge(parts());
        let order: Vec<u64> = rows.iter().map(|row| row.offset).collect();
        assert_eq!(order, [9, 5, 4, 8]);
        let part = |name: &str| Partition {
            name: name.into(),
            start_offset: 0,
            gaps: Vec::new(),
            next_offset: 10,
        };
        assert_eq!(next_end_offset(&rows[..2], &part("/n/t-part-0"), 10), 9);
        assert_eq!(next_end_offset(&rows[..2], &part("/n/t-part-1"), 6), 5);
        assert_eq!(
            next_end_offset(&rows[..2], &part("/n/t-part-2"), 7),
            7,
            "no message of this partition was shown yet"
        );
    }

    #[test]
    fn browser_time_defaults_to_utc() {
        for (given, expected) in [
            ("2026-11-30T12:03", "2026-11-30T12:03:00Z"),
            ("2026-11-30T12:03:05", "2026-11-30T12:03:05Z"),
            ("2026-11-30T12:03:05Z", "2026-11-30T12:03:05Z"),
            ("2026-11-30T12:03:05+01:00", "2026-11-30T12:03:05+01:00"),
        ] {
            assert_eq!(to_rfc3339(given), expected);
        }
    }
}
