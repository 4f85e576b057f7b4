//! The result of a submitted form.

use crate::layout::{Page, told};
use crate::outcome::Outcome;
use crate::problem::Problem;
use crate::state::Shared;
use maud::html;

/// The page of an outcome.
///
/// # Errors
/// When it is not kept any more, or nothing was done.
pub(super) fn show(shared: &Shared, number: &str) -> Result<Page, Problem> {
    let found = number.parse().ok().and_then(|number| shared.outcomes.find(number));
    let Outcome { line, then, reply } = found.ok_or_else(|| {
        Problem::not_found("this outcome is not kept any more")
            .next("the topic's page shows what holds now")
    })?;
    let then = then.unwrap_or_else(|| "/".to_owned());
    let is_no = reply.refused.is_some() || reply.partial.is_some();
    let title = match (is_no, reply.pending) {
        (true, _) => "Not all of it was done",
        (false, true) => "What would happen",
        (false, false) => "Done",
    };
    let body = html! {
        (told(&reply))
        div.actions { a.action href=(then) { "Go on" } }
    };
    let section = "/operations";
    Ok(Page { title: title.to_owned(), section, body, lines: vec![line], ..Page::default() })
}
