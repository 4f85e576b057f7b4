//! Routes a URL path to its page. Each page runs operations and renders their results.
//!
//! Invariant: rendering a page changes nothing in the broker.

mod access;
pub(crate) mod apply;
mod broker;
mod charts;
mod cluster;
mod create;
mod dead_letters;
mod depth;
mod edge;
mod lakehouse;
mod messages;
mod namespaces;
mod operations;
mod outcome;
mod overview;
mod pause;
mod replication;
mod schemas;
mod seek;
mod subscription;
mod tasks;
mod times;
mod topic;
mod topics;
mod workers;

pub(crate) use tasks::output::OutputQuery;
pub(crate) use tasks::value::download;
pub(crate) use tasks::waits;

use crate::admin::expect_op;
use crate::form::FULL_FORM_FIELD;
use crate::layout::{ConsolePage, Tab};
use crate::links::base_topic;
use crate::model::Topic;
use crate::problem::ConsoleError;
use crate::request::{PageRequest, local_target, topic_path};
use crate::state::ConsoleState;
use danube_ops::Op;

/// Builds the page for the path of `request`.
///
/// # Errors
/// Fails if no page has that path, or if an operation that the page needs fails.
pub(crate) async fn show(
    shared: &ConsoleState,
    request: &PageRequest,
) -> Result<ConsolePage, ConsoleError> {
    let parts: Vec<&str> = request.parts.iter().map(String::as_str).collect();
    match parts.as_slice() {
        [] => overview::show(shared).await,
        ["topics"] => topics::show(shared, request).await,
        ["topics", "new"] => {
            create::show(shared, &|name| request.query(name).map(str::to_owned), None).await
        }
        ["topics", namespace, topic, rest @ ..] => {
            let name = format!("/{namespace}/{topic}");
            match rest {
                [] => topic::show(shared, &name).await,
                ["messages"] => messages::list(shared, request, &name).await,
                ["messages", offset] => messages::detail(shared, &name, offset).await,
                ["settings"] => topic::settings_page(shared, &name).await,
                ["dead-letters"] => dead_letters::list(shared, &name).await,
                ["dead-letters", offset] => dead_letters::detail(shared, &name, offset).await,
                ["subscriptions", subscription] => {
                    subscription::show(shared, &name, subscription).await
                }
                ["subscriptions", subscription, "seek"] => {
                    seek::show(shared, request, &name, subscription).await
                }
                _ => Err(page_not_found()),
            }
        }
        ["tasks"] => tasks::show(shared, request).await,
        ["tasks", "schedules"] => tasks::schedules::show(shared).await,
        ["tasks", "value"] => tasks::value::show(shared, request).await,
        ["workers"] => workers::show(shared, request).await,
        ["schemas"] => schemas::list(shared).await,
        ["schemas", subject] => schemas::detail(shared, request, subject).await,
        ["namespaces"] => namespaces::list(shared).await,
        ["namespaces", name] => namespaces::detail(shared, name).await,
        ["access"] => access::show(shared, request).await,
        ["broker"] => broker::show(shared).await,
        ["edge"] => edge::show(shared).await,
        ["lakehouse"] => lakehouse::show(shared).await,
        ["cluster"] => cluster::show(shared).await,
        ["apply"] => Ok(apply::form(shared, "")),
        ["operations"] => Ok(operations::list()),
        ["operations", verb] => operations::detail(shared, request, "", verb),
        ["operations", "tasks", "resume"] => {
            Ok(waits::form_page(shared, request, expect_op(("tasks", "resume"))).await)
        }
        ["operations", "tasks", "signal"] => {
            Ok(waits::form_page(shared, request, expect_op(("tasks", "signal"))).await)
        }
        ["operations", noun, verb] => operations::detail(shared, request, noun, verb),
        ["outcomes", number] => outcome::show(shared, number),
        _ => Err(page_not_found()),
    }
}

/// Renders the topic table, for tests.
#[cfg(test)]
pub(crate) fn table_of_topics(rows: &[crate::model::TopicRow]) -> maud::Html {
    topics::table(rows.iter(), None, None)
}

fn page_not_found() -> ConsoleError {
    ConsoleError::not_found("there is no page at this URL")
        .with_remedy("start from the overview or the topic list")
}

/// Builds the page that shows a rejected form again, with the user's input and the error.
///
/// # Errors
/// Fails if the data that the form needs cannot be loaded.
pub(crate) async fn rejected_form(
    shared: &ConsoleState,
    request: &PageRequest,
    op: &'static Op,
    problem: &ConsoleError,
) -> Result<ConsolePage, ConsoleError> {
    let given = |name: &str| request.field(&format!("arg.{name}")).map(str::to_owned);
    match request.field(FULL_FORM_FIELD) {
        Some(create::FORM) => create::show(shared, &given, Some(problem)).await,
        _ => {
            let then = local_target(request.field("then")).unwrap_or("/operations");
            Ok(operations::form(shared, op, &given, then, Some(problem)))
        }
    }
}

/// Builds the tab bar of the Broker section, for the page at the path `here`.
fn broker_tabs(here: &str) -> Vec<Tab> {
    let tabs = [("Status", "/broker"), ("Edge", "/edge"), ("Lakehouse", "/lakehouse")];
    tabs.map(|(name, path)| Tab {
        name,
        path: path.to_owned(),
        is_current: path == here,
        count: String::new(),
    })
    .into()
}

/// Builds the tab bar of a topic's pages.
struct TopicTabs<'a> {
    topic: &'a str,
    /// Name of the topic's dead-letter topic, if it has one.
    dead_letter_topic: Option<String>,
}

impl<'a> TopicTabs<'a> {
    fn of(topic: &'a Topic) -> TopicTabs<'a> {
        TopicTabs { topic: &topic.topic, dead_letter_topic: topic.dead_letter_topic() }
    }

    fn tabs(&self, here: &str) -> Vec<Tab> {
        let tab_path = |below: &[&str]| topic_path(self.topic, below);
        let dead_letters_path =
            self.dead_letter_topic.as_ref().map(|name| topic_path(name, &["dead-letters"]));
        let tabs = [
            ("Status", Some(tab_path(&[]))),
            ("Messages", Some(tab_path(&["messages"]))),
            ("Dead letters", dead_letters_path),
            ("Settings", Some(tab_path(&["settings"]))),
        ];
        let tabs = tabs.into_iter().filter_map(|(name, path)| Some((name, path?)));
        tabs.map(|(name, path)| Tab { name, path, is_current: name == here, count: String::new() })
            .collect()
    }
}

/// Returns the breadcrumb links that precede a topic's own name: the topic list and, for a
/// partition or a dead-letter topic, the topic that it belongs to.
fn breadcrumbs_above(name: &str) -> Vec<(String, String)> {
    let mut trail = vec![("Topics".to_owned(), "/topics".to_owned())];
    let parent = base_topic(name);
    let parent = parent.strip_suffix("-dlq").unwrap_or(parent);
    if parent != name {
        trail.push((parent.to_owned(), topic_path(parent, &[])));
    }
    trail
}

/// Returns the breadcrumb links for a subpage of a topic, ending with the link to the topic itself.
fn breadcrumbs_including(name: &str) -> Vec<(String, String)> {
    let mut trail = breadcrumbs_above(name);
    trail.push((name.to_owned(), topic_path(name, &[])));
    trail
}
