//! The page that shows the result of a submitted form.

use crate::layout::{ConsolePage, render_reply};
use crate::outcome::FormOutcome;
use crate::problem::ConsoleError;
use crate::state::ConsoleState;
use maud::html;

/// Builds the page for the stored form result with the id `number`.
///
/// # Errors
/// Fails if the result was evicted, belongs to another user, or never existed.
pub(super) fn show(shared: &ConsoleState, number: &str) -> Result<ConsolePage, ConsoleError> {
    let found = number.parse().ok().and_then(|number| shared.outcomes.find(number));
    let FormOutcome { command: line, then, reply } = found.ok_or_else(|| {
        ConsoleError::not_found("the result of this operation is no longer available")
            .with_remedy("see the topic's page for its current state")
    })?;
    let then = then.unwrap_or_else(|| "/".to_owned());
    let is_incomplete = reply.refused.is_some() || reply.partial.is_some();
    let title = match (is_incomplete, reply.pending) {
        (true, _) => "Not completed",
        (false, true) => "Preview",
        (false, false) => "Done",
    };
    let body = html! {
        (render_reply(&reply))
        div.actions { a.action href=(then) { "Continue" } }
    };
    let section = "/operations";
    Ok(ConsolePage {
        title: title.to_owned(),
        section,
        body,
        commands: vec![line],
        ..ConsolePage::default()
    })
}
