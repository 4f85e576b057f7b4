//! Pieces that many pages have: the way to a topic, a subscription, a message; the head of a table;
//! a figure with its chart.

use crate::request::topic_path;
use danube_ops::text::{excerpt, shell_flag};
use maud::{Markup, html};

/// Bytes of a routing key that a table shows.
const KEY_LEN_MAX: usize = 256;

/// To a topic, by its name.
pub(crate) fn topic(name: &str) -> Markup {
    html! { a href=(topic_path(name, &[])) { (name) } }
}

/// To a subscription, by its name.
pub(crate) fn subscription(topic: &str, name: &str) -> Markup {
    subscription_by(name, topic, name)
}

/// The same under another word.
pub(crate) fn subscription_by(word: &str, topic: &str, name: &str) -> Markup {
    html! { a href=(topic_path(topic, &["subscriptions", name])) { (word) } }
}

/// The topic that a partition is of, or the topic itself.
pub(crate) fn base(topic: &str) -> &str {
    match topic.rsplit_once("-part-") {
        Some((base, index)) if index.bytes().all(|byte| byte.is_ascii_digit()) => base,
        _ => topic,
    }
}

/// The number of a partition; nothing for a topic that has none.
pub(crate) fn partition(topic: &str) -> &str {
    topic.strip_prefix(base(topic)).unwrap_or_default().trim_start_matches("-part-")
}

/// To a message, by its offset; the two words stay on one line.
pub(crate) fn message(topic: &str, offset: u64) -> Markup {
    let path = topic_path(topic, &["messages", &offset.to_string()]);
    html! { a href=(path) { "offset\u{a0}" (offset) } }
}

/// What a table is of, for who does not see it, and its columns; `#` is before one of figures.
pub(crate) fn heads(caption: &str, columns: &[&str]) -> Markup {
    html! {
        caption.hidden { (caption) }
        thead {
            tr {
                @for column in columns {
                    @match column.strip_prefix('#') {
                        Some(name) => th.n scope="col" { (name) },
                        None => th scope="col" { (column) },
                    }
                }
            }
        }
    }
}

/// A message's key in a table.
pub(crate) fn key(key: Option<&str>) -> Markup {
    html! { td.none[key.is_none()] data-label="Key" { (excerpt(key.unwrap_or("—"), KEY_LEN_MAX)) } }
}

/// A figure in a table; nothing at all is told more quietly.
pub(crate) fn figure(label: &str, value: &str) -> Markup {
    html! { td.n.zero[matches!(value, "0" | "0/s")] data-label=(label) { (value) } }
}

/// The line for a shell that sends a topic its first message.
pub(crate) fn produce(topic: &str) -> Markup {
    html! { code { "danube produce " (shell_flag("topic", topic)) " --message hello" } }
}

/// The line for a shell that receives what a subscription gets.
pub(crate) fn consume(topic: &str, subscription: &str) -> Markup {
    let (topic, subscription) =
        (shell_flag("topic", topic), shell_flag("subscription", subscription));
    html! { code { "danube consume " (topic) " " (subscription) } }
}
