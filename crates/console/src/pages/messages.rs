//! The message browser: lists stored messages newest first, decoded with their schema, without
//! affecting any subscription.

use super::topic::describe;
use super::{Place, trail_of_topic, trail_to};
use crate::admin::{Answer, known};
use crate::form;
use crate::layout::Page;
use crate::links::{self, heads, partition};
use crate::model::{Message, Partition, Topic};
use crate::payload::Body;
use crate::problem::Problem;
use crate::request::{Request, topic_path, with_query};
use crate::state::Shared;
use crate::words::{bytes, moment, time};
use maud::{Markup, html};
use serde_json::{Value, json};
use std::collections::VecDeque;

/// Number of messages per page.
const COUNT: u64 = 20;

/// Converts the query parameters `by`, `offset` and `time` to a position argument such as
/// `offset:7`. Returns `None` if they specify no position.
pub(super) fn position(request: &Request) -> Option<String> {
    match request.query("by") {
        Some("offset") => Some(format!("offset:{}", request.query("offset")?.trim())),
        Some("time") => Some(format!("time:{}", zoned(request.query("time")?))),
        Some(word @ ("earliest" | "latest")) => Some(word.to_owned()),
        _ => None,
    }
}

/// Converts the value of a `datetime-local` input to RFC 3339, assuming UTC unless it has a zone.
fn zoned(time: &str) -> String {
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

pub(super) async fn list(shared: &Shared, request: &Request, name: &str) -> Result<Page, Problem> {
    let described = describe(shared, name).await?;
    let topic = &described.data;
    let (body, lines) = match request.query("subscription") {
        _ if !topic.is_kept() => (listen(name), vec![described.line]),
        Some(subscription) => unfinished(shared, topic, subscription).await?,
        None => newest(shared, request, topic).await?,
    };
    Ok(Page {
        title: name.to_owned(),
        section: "/topics",
        trail: trail_to(name),
        tabs: Place::of(topic).tabs("Messages"),
        body,
        lines,
        ..Page::default()
    })
}

/// Renders the notice for a topic that stores no messages, with a command to consume it live.
fn listen(name: &str) -> Markup {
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
async fn unfinished(
    shared: &Shared,
    topic: &Topic,
    subscription: &str,
) -> Result<(Markup, Vec<String>), Problem> {
    let wanted = json!({"topic": topic.topic, "subscription": subscription, "count": COUNT});
    let Answer { data, line } =
        shared.admin.read::<Vec<Message>>(("topics", "peek"), wanted).await?;
    let rows: Vec<Row> = data.into_iter().map(Row::of).collect();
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
    shared: &Shared,
    request: &Request,
    topic: &Topic,
) -> Result<(Markup, Vec<String>), Problem> {
    let (ends, mut lines) = ends(shared, request, topic).await?;
    let mut heads = Vec::new();
    for (part, end) in topic.partitions.iter().zip(&ends) {
        let (rows, line) = last(shared, part, *end).await?;
        lines.extend(line);
        heads.push(rows);
    }
    lines.truncate(1);
    let rows = merge(heads);
    let left: Vec<u64> =
        topic.partitions.iter().zip(&ends).map(|(part, end)| left(&rows, part, *end)).collect();
    let has_older = topic.partitions.iter().zip(&left).any(|(part, end)| *end > part.start_offset);
    let is_newest = topic.partitions.iter().zip(&ends).all(|(part, end)| *end >= part.next_offset);
    let here = topic_path(&topic.topic, &["messages"]);
    let before = left.iter().map(u64::to_string).collect::<Vec<_>>().join("-");
    let publish = known(("topics", "publish"));
    let body = html! {
        div.bar {
            (begin(&here, request))
            (form::link(publish, &[("topic", &topic.topic)], &here, "Publish a message"))
        }
        @if rows.is_empty() && is_newest {
            p.notice { "There are no messages. Send one: " (links::produce(&topic.topic)) }
        } @else if rows.is_empty() { p.notice { "There are no messages before that position." } }
        @else { (table(topic, &rows)) }
        nav.pager aria-label="Messages" {
            @if !is_newest { a.action href=(here) { "Newest" } }
            @if has_older { a.action rel="next" href=(with_query(&here, &[("before", &before)])) { "Older" } }
            span.quiet { "Browsing does not affect subscriptions." }
        }
    };
    Ok((body, lines))
}

/// Returns the exclusive end offset of the requested page in each partition, and the commands used
/// to find them.
async fn ends(
    shared: &Shared,
    request: &Request,
    topic: &Topic,
) -> Result<(Vec<u64>, Vec<String>), Problem> {
    let whole = |part: &Partition| part.next_offset;
    let before = request.query("before").unwrap_or_default().split('-').map(str::parse);
    if let Ok(before) = before.collect::<Result<Vec<u64>, _>>()
        && before.len() == topic.partitions.len()
    {
        return Ok((before, Vec::new()));
    }
    let (mut ends, mut lines) = (Vec::new(), Vec::new());
    let wanted = position(request);
    for part in &topic.partitions {
        ends.push(match (wanted.as_deref(), request.query("by")) {
            (None | Some("latest"), _) => whole(part),
            (Some("earliest"), _) => part.start_offset.saturating_add(COUNT),
            // The message at a requested offset is the newest one shown.
            (Some(from), by) => {
                let asked = json!({"topic": part.name, "from": from, "count": 1});
                let answer = shared.admin.read::<Vec<Message>>(("topics", "peek"), asked).await?;
                lines.push(answer.line);
                let there = answer.data.first().map(|message| message.offset);
                there.map_or(whole(part), |offset| offset + u64::from(by == Some("offset")))
            }
        });
    }
    Ok((ends, lines))
}

/// Fetches up to one page of a partition's messages before offset `end`, newest first. Also returns
/// the equivalent command.
async fn last(
    shared: &Shared,
    part: &Partition,
    end: u64,
) -> Result<(VecDeque<Row>, Option<String>), Problem> {
    let end = part.before_gap(end.min(part.next_offset));
    let (mut from, mut rows, mut first) = (end.saturating_sub(COUNT), VecDeque::new(), None);
    from = from.max(part.start_offset);
    // A response can reach its size limit before it has all the messages.
    while from < end {
        let asked =
            json!({"topic": part.name, "from": format!("offset:{from}"), "count": end - from});
        let Answer { data, line } =
            shared.admin.read::<Vec<Message>>(("topics", "peek"), asked).await?;
        first.get_or_insert(line);
        let Some(next) = data.last().map(|message| message.offset.saturating_add(1)) else { break };
        let there = data.into_iter().filter(|message| message.offset < end);
        there.map(Row::of).for_each(|row| rows.push_front(row));
        from = next;
    }
    Ok((rows, first))
}

/// Merges per-partition message lists into one page, newest first, preserving the order within each
/// partition.
fn merge(mut heads: Vec<VecDeque<Row>>) -> Vec<Row> {
    let mut rows = Vec::new();
    while rows.len() < COUNT as usize {
        let heads = heads.iter_mut().filter(|head| !head.is_empty());
        let newest = heads.max_by_key(|head| head.front().map(|row| row.published));
        let Some(row) = newest.and_then(VecDeque::pop_front) else { break };
        rows.push(row);
    }
    rows
}

/// Returns a partition's exclusive end offset for the next (older) page.
fn left(rows: &[Row], part: &Partition, end: u64) -> u64 {
    let shown = rows.iter().filter(|row| row.topic == part.name).map(|row| row.offset);
    shown.min().unwrap_or(end.min(part.next_offset))
}

/// One row of the message table.
struct Row {
    topic: String,
    offset: u64,
    published: u64,
    key: Option<String>,
    size: u64,
    payload: String,
}

impl Row {
    fn of(message: Message) -> Row {
        let payload = Body::of(&message).short();
        let Message { topic, offset, publish_time, routing_key: key, size, .. } = message;
        Row { topic, offset, published: publish_time, key, size, payload }
    }
}

fn table(topic: &Topic, rows: &[Row]) -> Markup {
    let has_parts = topic.partitions.len() > 1;
    let columns: &[&str] = match has_parts {
        true => &["Message", "#Partition", "Published (UTC)", "Key", "#Size", "Payload"],
        false => &["Message", "Published (UTC)", "Key", "#Size", "Payload"],
    };
    html! {
        table.cards {
            (heads("Messages", columns))
            tbody { @for row in rows {
                tr {
                    th scope="row" { (links::message(&row.topic, row.offset)) }
                    @if has_parts { td.n data-label="Partition" { (partition(&row.topic)) } }
                    td.word data-label="Published" { (moment(row.published)) }
                    (links::key(row.key.as_deref()))
                    td.n data-label="Size" { (bytes(row.size)) }
                    td.long data-label="Payload" { code { (row.payload) } }
                }
            } }
        }
    }
}

fn begin(here: &str, request: &Request) -> Markup {
    let words = [
        ("", "the newest"),
        ("offset", "an offset"),
        ("time", "a time (UTC)"),
        ("earliest", "the oldest"),
    ];
    place(request, here, "Show backwards from", &words, "Show")
}

/// Renders a form for choosing a position in a topic. [`position`] parses its query parameters.
pub(super) fn place(
    request: &Request,
    action: &str,
    label: &str,
    words: &[(&str, &str)],
    submit: &str,
) -> Markup {
    let by = request.query("by").or(words.first().map(|(word, _)| *word));
    html! {
        form.search method="get" action=(action) {
            div {
                label for="by" { (label) }
                select #by name="by" {
                    @for (word, meaning) in words {
                        option value=(word) selected[Some(*word) == by] { (meaning) }
                    }
                }
            }
            div.by-offset {
                label for="offset" { "Offset" }
                input #offset type="number" min="0" name="offset" value=[request.query("offset")];
            }
            div.by-time {
                label for="time" { "Time" }
                input #time type="datetime-local" step="1" name="time" value=[request.query("time")];
            }
            button.action type="submit" { (submit) }
        }
    }
}

/// Fetches the message at `offset` in the topic `name`.
pub(super) async fn read(
    shared: &Shared,
    name: &str,
    offset: &str,
) -> Result<Answer<Message>, Problem> {
    let wanted: u64 = offset.parse().map_err(|_| {
        Problem::not_found(format!("`{}` is not a valid offset", offset.escape_debug()))
            .next("use an integer offset from the message list")
    })?;
    let asked = json!({"topic": name, "from": format!("offset:{wanted}"), "count": 1});
    let answer = shared.admin.read::<Vec<Message>>(("topics", "peek"), asked).await?;
    let found = answer.data.into_iter().find(|message| message.offset == wanted);
    let data = found.ok_or_else(|| {
        Problem::not_found(format!("topic `{name}` has no message at offset {wanted}")).next(
            "it may have been removed by retention or not be published yet; the topic's page \
                 shows the available offsets",
        )
    })?;
    Ok(Answer { data, line: answer.line })
}

pub(super) async fn one(shared: &Shared, name: &str, offset: &str) -> Result<Page, Problem> {
    let Answer { data, line } = read(shared, name, offset).await?;
    let beside = |offset: u64| topic_path(name, &["messages", &offset.to_string()]);
    let body = html! {
        p.quiet { (bytes(data.size)) ", decoded as " (data.encoding) }
        (Body::of(&data).whole())
        (facts(&data))
        nav.pager aria-label="Messages" {
            a.action rel="next" href=(beside(data.offset.saturating_add(1))) { "Newer" }
            @if data.offset > 0 { a.action rel="prev" href=(beside(data.offset - 1)) { "Older" } }
        }
    };
    let mut trail = trail_of_topic(name);
    trail.push(("Messages".to_owned(), topic_path(name, &["messages"])));
    Ok(Page {
        title: format!("Offset {}", data.offset),
        section: "/topics",
        trail,
        body,
        lines: vec![line],
        ..Page::default()
    })
}

/// Renders a message's metadata: topic, publish time, producer, key, schema and attributes.
pub(super) fn facts(message: &Message) -> Markup {
    let schema = message.schema_id.map(|id| match message.schema_version {
        Some(version) => format!("id {id}, version {version}"),
        None => format!("id {id}"),
    });
    // Attributes added by the broker start with `x-`. They are listed separately.
    let (noted, own): (Vec<_>, Vec<_>) =
        message.attributes.iter().partition(|(name, _)| name.starts_with("x-"));
    let attribute =
        |name: &str, value: &str| html! { div { dt { code { (name) } } dd { (value) } } };
    html! {
        dl.rows {
            div { dt { "Topic" } dd { (links::topic(&message.topic)) } }
            div { dt { "Published" } dd { (time(message.publish_time)) " by " (message.producer_name) } }
            div { dt { "Key" } dd { @match &message.routing_key { Some(key) => code { (key) }, None => span.quiet { "none" } } } }
            @if let Some(schema) = schema { div { dt { "Schema" } dd { (schema) } } }
            @for (name, value) in own { (attribute(name, value)) }
        }
        @if !noted.is_empty() {
            details {
                summary { "Attributes added by the broker" }
                dl.rows { @for (name, value) in noted { (attribute(name, value)) } }
            }
        }
    }
}

/// Returns the payload if it is text that survives a round trip through a text area unchanged.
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
    fn the_newest_of_all_partitions_come_first_and_the_next_page_goes_on_behind_them() {
        let row = |topic: &str, offset, published| Row {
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
        assert_eq!(left(&rows[..2], &part("/n/t-part-0"), 10), 9);
        assert_eq!(left(&rows[..2], &part("/n/t-part-1"), 6), 5);
        assert_eq!(
            left(&rows[..2], &part("/n/t-part-2"), 7),
            7,
            "no message of this partition was shown yet"
        );
    }

    #[test]
    fn a_browsers_time_is_utc_unless_it_says_otherwise() {
        for (given, wanted) in [
            ("2026-11-30T12:03", "2026-11-30T12:03:00Z"),
            ("2026-11-30T12:03:05", "2026-11-30T12:03:05Z"),
            ("2026-11-30T12:03:05Z", "2026-11-30T12:03:05Z"),
            ("2026-11-30T12:03:05+01:00", "2026-11-30T12:03:05+01:00"),
        ] {
            assert_eq!(zoned(given), wanted);
        }
    }
}
