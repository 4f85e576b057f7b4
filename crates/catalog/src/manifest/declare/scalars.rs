//! Parsers for manifest scalars.

use danube_core::choice;
use danube_core::fault::Fault;
use danube_core::input::qualified_topic;
use danube_core::name::TopicName;
use danube_core::pattern::TopicPattern;

/// Parses `/namespace/topic`, or a bare name in the `default` namespace. Rejects partition names.
pub(super) fn topic_name(text: &str) -> Result<TopicName, Fault> {
    let name = TopicName::parse(&qualified_topic(text, crate::DEFAULT_NAMESPACE))?;
    match name.partition() {
        Some((base, _)) => Err(Fault::invalid(format!(
            "`{name}` is one partition; declare `{base}` with its number of partitions"
        ))),
        None => Ok(name),
    }
}

pub(super) fn topic_pattern(text: &str) -> Result<TopicPattern, Fault> {
    TopicPattern::parse(&qualified_topic(text, crate::DEFAULT_NAMESPACE))
}

pub(super) fn boolean(text: &str) -> Result<bool, Fault> {
    choice::boolean(text).ok_or_else(|| {
        Fault::invalid(format!("`{}` is neither true nor false", text.escape_debug()))
    })
}

pub(super) fn one_of(text: &str, choices: &[&'static str]) -> Result<&'static str, Fault> {
    choices.iter().find(|name| choice::matches(text, name)).copied().ok_or_else(|| {
        let names = choices.join(", ");
        Fault::invalid(format!("`{}` is not known; known are {names}", text.escape_debug()))
    })
}
