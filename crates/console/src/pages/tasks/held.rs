//! Shows why tasks are on hold after a change to their workflow's code, with the buttons that
//! accept the change.

use crate::admin::expect_op;
use crate::display::count;
use crate::form::button;
use crate::links::base_topic;
use crate::model::Tasks;
use crate::pages::depth::held_path;
use crate::state::ConsoleState;
use maud::{Html, html};
use std::collections::BTreeSet;

/// Renders a reason, with the names between its backticks as code.
pub(super) fn reason(text: &str) -> Html {
    html! {
        @for (number, part) in text.split('`').enumerate() {
            @if number % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

pub(super) fn advice() -> Html {
    html! {
        p.hint {
            "A held task continues by itself after a rollback or a fix. Accepting the change runs \
             the new code as it is, so a renamed step has its effect a second time, and a \
             renamed defer runs under both names. A task that would fail does so, and starts its \
             deferred tasks."
        }
    }
}

/// Renders the button that accepts changed workflow code for all tasks of a queue that it has put
/// on hold with this `reason`.
pub(super) fn accept_all(shared: &ConsoleState, queue: &str, reason: &str, here: &str) -> Html {
    let fields = [("topic", queue), ("reason", reason)];
    let label = "Accept all with this reason …";
    button(shared, expect_op(("tasks", "accept")), &fields, here, label)
}

/// Renders one notice for each workflow code mismatch that has put listed tasks on hold. A code
/// change is accepted in one queue at a time, so without a selected `queue` a notice links to the
/// queues of its tasks.
pub(super) fn groups(shared: &ConsoleState, list: &Tasks, queue: Option<&str>, here: &str) -> Html {
    let queues_of = |reason: &str| {
        let held = list.tasks.iter().filter(|task| task.hold_reason() == Some(reason));
        BTreeSet::from_iter(held.map(|task| base_topic(task.topic())))
    };
    let explained: u64 = list.hold_reasons.iter().map(|held| held.count).sum();
    let others = list.total.unwrap_or_default().saturating_sub(explained);
    html! {
        @for held in &list.hold_reasons {
            div.notice.warn {
                p { strong { (count(held.count, "task", "tasks")) } ": " (reason(&held.reason)) }
                div.actions {
                    @if let Some(queue) = queue { (accept_all(shared, queue, &held.reason, here)) }
                    @else {
                        @for queue in queues_of(&held.reason) {
                            a.action href=(held_path(queue)) { "Review in " (queue) }
                        }
                    }
                }
            }
        }
        @if !list.hold_reasons.is_empty() {
            @if others > 0 {
                p { (count(others, "more task is", "more tasks are")) " held for other reasons." }
            }
            (advice())
        }
    }
}
