//! A new topic: its name, and what it is for in words; everything else is behind "more".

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

/// The word by which a refused form finds back to this page.
pub(super) const FORM: &str = "new-topic";

/// What a topic can be for.
struct Purpose {
    intent: &'static str,
    name: &'static str,
    about: &'static str,
    promises: &'static [&'static str],
}

const PURPOSES: [Purpose; 4] = [
    Purpose {
        intent: "task_queue",
        name: "Jobs to be done",
        about: "Each message is work for one of your workers: send a mail, resize a picture.",
        promises: &[
            "Each job is done, or set aside with the reason so that you can mend and repeat it",
            "A job whose worker dies goes to another one",
            "Survives a power loss",
        ],
    },
    Purpose {
        intent: "event_stream",
        name: "Events that others follow",
        about: "Something happened, and any number of services want to know: an order was placed.",
        promises: &[
            "Every subscription gets every event at least once, at its own pace",
            "What a subscription cannot handle is set aside, and the rest goes on",
            "Survives a crash of the broker",
        ],
    },
    Purpose {
        intent: "audit_log",
        name: "A record without gaps",
        about: "Nothing may be missing or out of order: payments, an audit trail.",
        promises: &[
            "Nothing is ever skipped: what cannot be handled waits for you",
            "Only messages with the same key wait behind it",
            "Survives a power loss",
        ],
    },
    Purpose {
        intent: "realtime",
        name: "Live values",
        about: "Only now matters: a position, a temperature, a heartbeat.",
        promises: &[
            "The fastest: goes from memory to whoever listens",
            "Kept nowhere: who was away has missed it",
        ],
    },
];

/// The form, with what `given` has filled in, and why it was refused if it was.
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
                p.hint #topic-help { code { "orders" } " lies in the namespace " code { "default" } "; " code { "/shop/orders" } " in the namespace " code { "shop" } "." }
            }
            fieldset.choices {
                legend { "What is it for?" }
                @for purpose in &PURPOSES { (choice(purpose, intent.as_deref())) }
            }
            (more(given, &subjects.data))
            div.actions {
                @if shared.access == Access::On { button.action type="submit" { "Create the topic" } }
                @else { p.notice { "The console is read-only here, so this can only be done in a shell." } }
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
                p.hint #partitions-help { "Only if one topic cannot keep up: messages are spread over that many, and order holds within each." }
            }
            div.field {
                label for="schema" { "Schema" }
                select #schema name="arg.schema_subject" aria-describedby="schema-help" {
                    option value="" { "none: any message is taken" }
                    @for known in subjects {
                        option value=(known.subject) selected[subject.as_deref() == Some(known.subject.as_str())] { (known.subject) }
                    }
                }
                p.hint #schema-help { "Messages are held against its latest version." }
            }
            p.hint { "Without a purpose, or with settings of your own: " a href=(all) { "every option" } "." }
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
