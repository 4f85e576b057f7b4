//! HTML fragments that many pages use: links to topics, subscriptions and messages, table parts,
//! and example commands.

use crate::request::{topic_path, with_query};
use danube_ops::text::{excerpt, shell_flag};
use maud::{Html, html};

/// Maximum number of bytes of a routing key shown in a table.
const KEY_LEN_MAX: usize = 256;
const COLUMN_CHARS: usize = 32;

/// Renders a link to a topic's page.
pub(crate) fn topic(name: &str) -> Html {
    html! { a.whole[fits_a_column(name)] href=(topic_path(name, &[])) { (name) } }
}

/// Renders a link to a subscription's page.
pub(crate) fn subscription(topic: &str, name: &str) -> Html {
    subscription_with_label(name, topic, name)
}

/// Renders a link to a subscription's page with a custom label.
pub(crate) fn subscription_with_label(label: &str, topic: &str, name: &str) -> Html {
    let path = topic_path(topic, &["subscriptions", name]);
    html! { a.whole[fits_a_column(label)] href=(path) { (label) } }
}

/// Returns whether a table on a wide screen has room for `name` on one line. Broken anywhere,
/// `jobs-part-10` could read as `jobs-part-1`.
pub(crate) fn fits_a_column(name: &str) -> bool {
    name.chars().count() <= COLUMN_CHARS
}

/// Returns the name of the partitioned topic that a partition belongs to, by removing the `-part-N`
/// suffix. Any other name is returned unchanged.
pub(crate) fn base_topic(topic: &str) -> &str {
    match topic.rsplit_once("-part-") {
        Some((base, index)) if index.bytes().all(|byte| byte.is_ascii_digit()) => base,
        _ => topic,
    }
}

/// Returns the partition number in a topic name, or an empty string if the topic is not a
/// partition.
pub(crate) fn partition(topic: &str) -> &str {
    topic.strip_prefix(base_topic(topic)).unwrap_or_default().trim_start_matches("-part-")
}

/// Renders a link to a message, labelled with its offset.
pub(crate) fn message(topic: &str, offset: u64) -> Html {
    let path = topic_path(topic, &["messages", &offset.to_string()]);
    html! { a.word href=(path) { "offset\u{a0}" (offset) } }
}

/// Returns the URL of a task's page.
pub(crate) fn task_path(id: &str) -> String {
    with_query("/tasks", &[("id", id)])
}

/// Renders a table's screen-reader caption and header row. A `#` before a column name marks the
/// column as numeric.
pub(crate) fn table_header(caption: &str, columns: &[&str]) -> Html {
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

/// Renders a table cell with a message's routing key.
pub(crate) fn key(key: Option<&str>) -> Html {
    html! { td.none[key.is_none()] data-label="Key" { (excerpt(key.unwrap_or("—"), KEY_LEN_MAX)) } }
}

/// Renders a numeric table cell. Zero is shown dimmed.
pub(crate) fn number_cell(label: &str, value: &str) -> Html {
    html! { td.n.zero[matches!(value, "0" | "0/s")] data-label=(label) { (value) } }
}

/// Renders a `danube produce` command that sends a sample message to `topic`.
pub(crate) fn produce(topic: &str) -> Html {
    html! { code { "danube produce " (shell_flag("topic", topic)) " --message hello" } }
}

/// Renders a `danube consume` command for `subscription`.
pub(crate) fn consume(topic: &str, subscription: &str) -> Html {
    let topic = shell_flag("topic", topic);
    let subscription = shell_flag("subscription", subscription);
    html! { code { "danube consume " (topic) " " (subscription) " --type keep" } }
}

/// Renders a hint that tasks wait for a worker, with the `tasks list` command. Unlike `danube
/// consume`, that command neither acknowledges tasks nor creates a subscription that takes the
/// backlog.
pub(crate) fn start_worker(topic: &str) -> Html {
    html! {
        "Tasks wait until a worker connects. To list them: "
        code { "danube ctl tasks list " (shell_flag("topic", topic)) }
    }
}

/// Renders the links to the other pages of a list. `at` returns the address of a page.
pub(crate) fn pager(page: u64, pages: u64, at: impl Fn(u64) -> String) -> Html {
    html! {
        nav.pager aria-label="Pages" {
            @if page > 1 {
                a.action href=(at(1)) { "First" } a.action rel="prev"
                href=(at(page - 1)) { "Previous" }
            }
            @if page < pages {
                a.action rel="next" href=(at(page + 1)) { "Next" }
                a.action href=(at(pages)) { "Last" }
            }
        }
    }
}
