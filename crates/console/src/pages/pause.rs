//! The notice that delivery is paused, and the button that pauses or resumes it.

use crate::admin::expect_op;
use crate::display::{StatusLevel, chip};
use crate::form::button;
use crate::links::base_topic;
use crate::model::Topic;
use crate::request::topic_path;
use crate::state::ConsoleState;
use maud::{Html, html};

/// Renders a notice if the whole topic is paused.
pub(super) fn notice(topic: &Topic) -> Html {
    html! {
        @if topic.pause.since.is_some() {
            p.notice {
                (chip(StatusLevel::Info, "Paused"))
                " Publishes go on, and nothing is delivered until the topic is resumed."
            }
        }
    }
}

/// Renders the button for the whole topic, or for one subscription. On the page of a subscription,
/// a pause of the whole topic has to be ended first.
pub(super) fn toggle(shared: &ConsoleState, topic: &Topic, subscription: Option<&str>) -> Html {
    let pause = &topic.pause;
    let (verb, target, label) = match subscription {
        _ if pause.since.is_some() => ("resume", None, "Resume the topic"),
        None => ("pause", None, "Pause the topic"),
        Some(name) if pause.subscriptions.contains_key(name) => {
            ("resume", subscription, "Resume the subscription")
        }
        Some(_) => ("pause", subscription, "Pause the subscription"),
    };
    let mut fields = vec![("topic", base_topic(&topic.topic))];
    fields.extend(target.map(|name| ("subscription", name)));
    let here = match subscription {
        Some(name) => topic_path(&topic.topic, &["subscriptions", name]),
        None => topic_path(&topic.topic, &[]),
    };
    html! {
        @if topic.is_reliable() {
            (button(shared, expect_op(("topics", verb)), &fields, &here, label))
        }
    }
}
