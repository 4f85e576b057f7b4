//! The page that shows the result of a submitted form.

use crate::layout::{Page, told};
use crate::outcome::Outcome;
use crate::problem::Problem;
use crate::state::Shared;
use maud::html;

/// Builds the page for the stored form result with the id `number`.
///
/// # Errors
/// The result was evicted, belongs to another user, or never existed.
pub(super) fn show(shared: &Shared, number: &str) -> Result<Page, Problem> {
    let found = number.parse().ok().and_then(|number| shared.outcomes.find(number));
    let Outcome { line, then, reply } = found.ok_or_else(|| {
        Problem::not_found("the result of this operation is no longer available")
            .next("see the topic's page for its current state")
    })?;
    let then = then.unwrap_or_else(|| "/".to_owned());
    let is_no = reply.refused.is_some() || reply.partial.is_some();
    let title = match (is_no, reply.pending) {
        (true, _) => "Not completed",
        (false, true) => "Preview",
        (false, false) => "Done",
    };
    let body = html! {
        (told(&reply))
        div.actions { a.action href=(then) { "Continue" } }
    };
    let section = "/operations";
    Ok(Page { title: title.to_owned(), section, body, lines: vec![line], ..Page::default() })
}
