//! The page that creates a topic from a name and an intent. Partitions and schema are in a
//! collapsed section.

use crate::access::Access;
use crate::admin::{Answer, known};
use crate::form::{self, WHOLE};
use crate::layout::Page;
use crate::model::Subject;
use crate::problem::Problem;
use crate::request::with_query;
use crate::state::Shared;
use maud::{Markup, html};
use serde_json::json;

/// Value of the hidden form marker that sends a rejected submission back to this page.
pub(super) const FORM: &str = "new-topic";

/// A topic intent as it is offered on the form.
struct Purpose {
    intent: &'static str,
    name: &'static str,
    about: &'static str,
    promises: &'static [&'static str],
}

const PURPOSES: [Purpose; 4] = [
    Purpose {
        intent: "task_queue",
        name: "Task queue",
        about: "Each message is a job for one worker, such as sending an email or resizing an image.",
        promises: &[
            "Each job is completed, or dead-lettered with the reason so that you can edit \
             and replay it",
            "If a worker dies, its job is redelivered to another worker",
            "Survives a power loss",
        ],
    },
    Purpose {
        intent: "event_stream",
        name: "Event stream",
        about: "Any number of services subscribe to events, such as placed orders.",
        promises: &[
            "Every subscription gets every event at least once, at its own pace",
            "An event that keeps failing is dead-lettered, and delivery continues",
            "Survives a broker crash",
        ],
    },
    Purpose {
        intent: "audit_log",
        name: "Audit log",
        about: "No message may be lost or reordered, as with payments or an audit trail.",
        promises: &[
            "No message is skipped: one that keeps failing blocks until you resolve it",
            "Only messages with the same key are blocked behind it",
            "Survives a power loss",
        ],
    },
    Purpose {
        intent: "realtime",
        name: "Real-time",
        about: "Only the latest value matters, as with positions, temperatures or heartbeats.",
        promises: &[
            "Lowest latency: delivered from memory to connected consumers",
            "Not stored: disconnected consumers miss messages",
        ],
    },
];

/// Builds the topic creation page, prefilled from `given`. `refused` is the error of the previous
/// submission, if any.
pub(super) async fn show(
    shared: &Shared,
    given: &(dyn Fn(&str) -> Option<String> + Sync),
    refused: Option<&Problem>,
) -> Result<Page, Problem> {
    let op = known(("topics", "create"));
    let subjects: Answer<Vec<Subject>> =
        shared.admin.read(("schemas", "list-subjects"), json!({})).await?;
    let intent = given("intent");
    let body = html! {
        @if let Some(problem) = refused { (crate::layout::refusal(problem)) }
        form.fields.wide method="post" action=(form::path(op)) {
            (form::token(shared))
            input type="hidden" name=(WHOLE) value=(FORM);
            div.field.name {
                label for="topic" { "Name" }
                input #topic name="arg.topic" type="text" required autofocus autocomplete="off" autocapitalize="none" spellcheck="false"
                    placeholder="orders" value=[given("topic")] aria-describedby="topic-help";
                p.hint #topic-help { code { "orders" } " is created in the namespace " code { "default" } "; " code { "/shop/orders" } " in the namespace " code { "shop" } "." }
            }
            fieldset.choices {
                legend { "Intent" }
                @for purpose in &PURPOSES { (choice(purpose, intent.as_deref())) }
            }
            (more(given, &subjects.data))
            div.actions {
                @if shared.access == Access::On { button.action type="submit" { "Create the topic" } }
                @else { p.notice { "The console is read-only. Run this operation in a shell." } }
                a.action href="/topics" { "Cancel" }
            }
        }
    };
    Ok(Page {
        title: "Create a topic".to_owned(),
        section: "/topics",
        trail: vec![("Topics".to_owned(), "/topics".to_owned())],
        body,
        lines: vec!["danube ctl topics create orders --intent task_queue".to_owned()],
        ..Page::default()
    })
}

fn choice(purpose: &Purpose, chosen: Option<&str>) -> Markup {
    let id = format!("for-{}", purpose.intent);
    html! {
        label.choice for=(id) {
            input id=(id) type="radio" name="arg.intent" value=(purpose.intent) required
                checked[chosen == Some(purpose.intent)];
            span.choice-name { (purpose.name) }
            span.choice-about { (purpose.about) }
            ul { @for promise in purpose.promises { li { (promise) } } }
            code.quiet { (purpose.intent) }
        }
    }
}

fn more(given: &(dyn Fn(&str) -> Option<String> + Sync), subjects: &[Subject]) -> Markup {
    let (partitions, subject) = (given("partitions"), given("schema_subject"));
    let all = with_query(&form::path(known(("topics", "create"))), &[("then", "/topics")]);
    html! {
        details.more open[partitions.is_some() || subject.is_some()] {
            summary { "More" }
            div.field {
                label for="partitions" { "Partitions" }
                input #partitions name="arg.partitions" type="number" min="1" value=[partitions] placeholder="none" aria-describedby="partitions-help";
                p.hint #partitions-help { "Needed only if a single topic cannot keep up. Messages are spread over the \
                     partitions and are ordered within each." }
            }
            div.field {
                label for="schema" { "Schema" }
                select #schema name="arg.schema_subject" aria-describedby="schema-help" {
                    option value="" { "none: accept any message" }
                    @for known in subjects {
                        option value=(known.subject) selected[subject.as_deref() == Some(known.subject.as_str())] { (known.subject) }
                    }
                }
                p.hint #schema-help { "Messages are validated against the latest version of the schema." }
            }
            p.hint { "For a topic without an intent, or with custom settings, see " a href=(all) { "all options" } "." }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_purpose_is_an_intent_that_the_pages_explain() {
        for purpose in &PURPOSES {
            assert!(!crate::words::intent(purpose.intent).is_empty(), "{}", purpose.intent);
        }
    }
}
