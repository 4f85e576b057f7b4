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
mod messages;
mod namespaces;
mod operations;
mod outcome;
mod overview;
mod schemas;
mod seek;
mod subscription;
mod tasks;
mod topic;
mod topics;

use crate::form::WHOLE;
use crate::layout::{Page, Tab};
use crate::links::base;
use crate::model::Topic;
use crate::problem::Problem;
use crate::request::{Request, local, topic_path};
use crate::state::Shared;
use danube_ops::Op;

/// Builds the page for the path of `request`.
///
/// # Errors
/// No page has that path, or an operation that the page needs fails.
pub(crate) async fn show(shared: &Shared, request: &Request) -> Result<Page, Problem> {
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
                ["messages", offset] => messages::one(shared, &name, offset).await,
                ["settings"] => topic::settings_page(shared, &name).await,
                ["dead-letters"] => dead_letters::list(shared, &name).await,
                ["dead-letters", offset] => dead_letters::one(shared, &name, offset).await,
                ["subscriptions", subscription] => {
                    subscription::show(shared, &name, subscription).await
                }
                ["subscriptions", subscription, "seek"] => {
                    seek::show(shared, request, &name, subscription).await
                }
                _ => Err(nothing()),
            }
        }
        ["tasks"] => tasks::show(shared, request).await,
        ["schemas"] => schemas::list(shared).await,
        ["schemas", subject] => schemas::one(shared, request, subject).await,
        ["namespaces"] => namespaces::list(shared).await,
        ["namespaces", name] => namespaces::one(shared, name).await,
        ["access"] => access::show(shared, request).await,
        ["broker"] => broker::show(shared).await,
        ["cluster"] => cluster::show(shared).await,
        ["apply"] => Ok(apply::form(shared, "")),
        ["operations"] => Ok(operations::list()),
        ["operations", verb] => operations::one(shared, request, "", verb),
        ["operations", noun, verb] => operations::one(shared, request, noun, verb),
        ["outcomes", number] => outcome::show(shared, number),
        _ => Err(nothing()),
    }
}

/// Renders the topic table, for tests.
#[cfg(test)]
pub(crate) fn table_of_topics(rows: &[crate::model::Row]) -> maud::Markup {
    topics::table(rows.iter(), None, None)
}

fn nothing() -> Problem {
    Problem::not_found("there is no page at this URL")
        .next("start from the overview or the topic list")
}

/// Builds the page that shows a rejected form again, with the user's input and the error.
///
/// # Errors
/// The data that the form needs cannot be loaded.
pub(crate) async fn again(
    shared: &Shared,
    request: &Request,
    op: &'static Op,
    problem: &Problem,
) -> Result<Page, Problem> {
    let given = |name: &str| request.field(&format!("arg.{name}")).map(str::to_owned);
    match request.field(WHOLE) {
        Some(create::FORM) => create::show(shared, &given, Some(problem)).await,
        _ => {
            let then = local(request.field("then")).unwrap_or("/operations");
            Ok(operations::form(shared, op, &given, then, Some(problem)))
        }
    }
}

/// Builds the tab bar of a topic's pages.
struct Place<'a> {
    topic: &'a str,
    /// Name of the topic's dead-letter topic, if it has one.
    letters: Option<String>,
}

impl<'a> Place<'a> {
    fn of(topic: &'a Topic) -> Place<'a> {
        Place { topic: &topic.topic, letters: topic.dead_letters() }
    }

    fn tabs(&self, here: &str) -> Vec<Tab> {
        let own = |below: &[&str]| topic_path(self.topic, below);
        let letters = self.letters.as_ref().map(|name| topic_path(name, &["dead-letters"]));
        let tabs = [
            ("Status", Some(own(&[]))),
            ("Messages", Some(own(&["messages"]))),
            ("Dead letters", letters),
            ("Settings", Some(own(&["settings"]))),
        ];
        let tabs = tabs.into_iter().filter_map(|(name, path)| Some((name, path?)));
        tabs.map(|(name, path)| Tab { name, path, is_here: name == here }).collect()
    }
}

/// Returns the breadcrumbs above a topic: the topic list, then the parent of a partition or
/// dead-letter topic.
fn trail_to(name: &str) -> Vec<(String, String)> {
    let mut trail = vec![("Topics".to_owned(), "/topics".to_owned())];
    let whole = base(name);
    let whole = whole.strip_suffix("-dlq").unwrap_or(whole);
    if whole != name {
        trail.push((whole.to_owned(), topic_path(whole, &[])));
    }
    trail
}

/// Returns the breadcrumbs for a page below a topic, ending with the topic itself.
fn trail_of_topic(name: &str) -> Vec<(String, String)> {
    let mut trail = trail_to(name);
    trail.push((name.to_owned(), topic_path(name, &[])));
    trail
}
