//! The page that creates a topic from a name and an intent: a preset of settings for a use case.
//! The partition count and the schema are in a collapsed section.

use crate::access::Access;
use crate::admin::expect_op;
use crate::form::{self, FULL_FORM_FIELD};
use crate::layout::ConsolePage;
use crate::model::Subject;
use crate::problem::ConsoleError;
use crate::request::with_query;
use crate::state::ConsoleState;
use maud::{Html, html};
use serde_json::json;

/// Value of the hidden field that identifies the topic creation form, so that a failed submission
/// is shown on this page again rather than on the generic operation form.
pub(super) const FORM: &str = "new-topic";

/// One option on the topic creation form: an intent (a preset of topic settings) with its label,
/// description and guarantees.
struct IntentChoice {
    intent: &'static str,
    name: &'static str,
    about: &'static str,
    guarantees: &'static [&'static str],
}

const INTENT_CHOICES: [IntentChoice; 4] = [
    IntentChoice {
        intent: "task_queue",
        name: "Task queue",
        about: "Each message is a job for one worker, such as sending an email or resizing an \
            image.",
        guarantees: &[
            "Each job is completed, or dead-lettered with the reason so that you can edit \
             and replay it",
            "If a worker dies, its job is redelivered to another worker",
            "Survives a power loss",
        ],
    },
    IntentChoice {
        intent: "event_stream",
        name: "Event stream",
        about: "Any number of services subscribe to events, such as placed orders.",
        guarantees: &[
            "Every subscription gets every event at least once, at its own pace",
            "An event that keeps failing is dead-lettered, and delivery continues",
            "Survives a broker crash",
        ],
    },
    IntentChoice {
        intent: "audit_log",
        name: "Audit log",
        about: "No message may be lost or reordered, as with payments or an audit trail.",
        guarantees: &[
            "No message is skipped: one that keeps failing blocks until you resolve it",
            "No message overtakes one that is retried",
            "Survives a power loss",
        ],
    },
    IntentChoice {
        intent: "realtime",
        name: "Real-time",
        about: "Only the latest value matters, as with positions, temperatures or heartbeats.",
        guarantees: &[
            "Lowest latency: delivered from memory to connected consumers",
            "Not stored: disconnected consumers miss messages",
        ],
    },
];

/// Builds the topic creation page. `given` returns the initial value of each field, and `refused`
/// is the error of the previous submission, if any.
pub(super) async fn show(
    shared: &ConsoleState,
    given: &(dyn Fn(&str) -> Option<String> + Sync),
    refused: Option<&ConsoleError>,
) -> Result<ConsolePage, ConsoleError> {
    let op = expect_op(("topics", "create"));
    let subjects: Option<Vec<Subject>> =
        shared.admin.read_if_allowed(("schemas", "list-subjects"), json!({})).await?;
    let intent = given("intent");
    let body = html! {
        @if let Some(problem) = refused { (crate::layout::error_notice(problem)) }
        form.fields.wide method="post" action=(form::path(op)) {
            (form::csrf_field(shared))
            input type="hidden" name=(FULL_FORM_FIELD) value=(FORM);
            input type="hidden" name="arg.namespace" value=(shared.namespace());
            div.field.name {
                label for="topic" { "Name" }
                input #topic name="arg.topic" type="text" required autofocus autocomplete="off"
                autocapitalize="none" spellcheck="false"
                    placeholder="orders" value=[given("topic")] aria-describedby="topic-help";
                p.hint #topic-help {
                    code { "orders" } " is created in the namespace " code { (shared.namespace()) }
                    "; " code { "/shop/orders" } " in the namespace " code { "shop" } "."
                }
            }
            fieldset.choices {
                legend { "Intent" }
                @for offered in &INTENT_CHOICES { (choice(offered, intent.as_deref())) }
            }
            div.field.check {
                input #ordered type="checkbox" name="arg.ordered" value="true"
                checked[given("ordered").as_deref() == Some("true")]
                aria-describedby="ordered-help";
                label for="ordered" { "Ordered" }
                p.hint #ordered-help { "Each subscription gets one message of a partition at a \
                    time, also across retries." }
            }
            (advanced_options(given, &subjects.unwrap_or_default()))
            div.actions {
                @if shared.access == Access::On {
                    button.action type="submit" { "Create the topic" }
                }
                @else { p.notice { "The console is read-only. Run this operation in a shell." } }
                a.action href="/topics" { "Cancel" }
            }
        }
    };
    Ok(ConsolePage {
        title: "Create a topic".to_owned(),
        section: "/topics",
        breadcrumbs: vec![("Topics".to_owned(), "/topics".to_owned())],
        body,
        commands: vec!["danube ctl topics create orders --intent task_queue".to_owned()],
        ..ConsolePage::default()
    })
}

fn choice(offered: &IntentChoice, chosen: Option<&str>) -> Html {
    let id = format!("for-{}", offered.intent);
    html! {
        label.choice for=(id) {
            input id=(id) type="radio" name="arg.intent" value=(offered.intent) required
                checked[chosen == Some(offered.intent)];
            span.choice-name { (offered.name) }
            span.choice-about { (offered.about) }
            ul { @for guarantee in offered.guarantees { li { (guarantee) } } }
            code.quiet { (offered.intent) }
        }
    }
}

fn advanced_options(given: &(dyn Fn(&str) -> Option<String> + Sync), subjects: &[Subject]) -> Html {
    let partitions = given("partitions");
    let subject = given("schema_subject");
    let all = with_query(&form::path(expect_op(("topics", "create"))), &[("then", "/topics")]);
    html! {
        details.more open[partitions.is_some() || subject.is_some()] {
            summary { "More" }
            div.field {
                label for="partitions" { "Partitions" }
                input #partitions name="arg.partitions" type="number" min="1"
                value=[partitions] placeholder="none" aria-describedby="partitions-help";
                p.hint #partitions-help { "Needed only if a single topic cannot keep up. Messages \
                    are spread over the partitions and are ordered within each." }
            }
            div.field {
                label for="schema" { "Schema" }
                select #schema name="arg.schema_subject" aria-describedby="schema-help" {
                    option value="" { "none: accept any message" }
                    @for entry in subjects {
                        option value=(entry.subject) selected[
                            subject.as_deref() == Some(entry.subject.as_str())
                        ] { (entry.subject) }
                    }
                }
                p.hint #schema-help {
                    "Messages are validated against the latest version of the schema."
                }
            }
            p.hint {
                "For a topic without an intent, or with custom settings, see "
                a href=(all) { "all options" } "."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_offered_intent_has_a_description() {
        for offered in &INTENT_CHOICES {
            assert!(
                !crate::display::intent_description(offered.intent).is_empty(),
                "{}",
                offered.intent
            );
        }
    }
}
