//! Prepares the message attributes that a user gave as arguments.

use crate::flags::now;
use danube_core::input::{attribute_value, attribute_warning};
use danube_core::text::excerpt;
use std::collections::BTreeMap;

/// Converts the values of task attributes to the form in which they are published.
pub fn converted(given: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let convert = |(name, value): (String, String)| {
        let value = attribute_value(&name, &value, Some(now()));
        (name, value)
    };
    given.into_iter().map(convert).collect()
}

/// Returns a warning for each attribute that probably does not do what the user meant.
pub fn warnings<'a>(attributes: impl IntoIterator<Item = (&'a String, &'a String)>) -> Vec<String> {
    let warnings = attributes
        .into_iter()
        .flat_map(|(name, value)| [attribute_warning(name, value), list_warning(name, value)]);
    warnings.flatten().collect()
}

/// Warns about a value such as `1,b=2`, which looks like the rest of a list of attributes.
fn list_warning(name: &str, value: &str) -> Option<String> {
    let is_key = |key: &str| {
        !key.is_empty() && key.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c))
    };
    let mut pairs = value.split(',').skip(1).filter_map(|pair| pair.split_once('='));
    pairs.any(|(key, _)| is_key(key.trim())).then(|| {
        let (name, value) = (excerpt(name, 80), excerpt(value, 80));
        format!("attribute `{name}` has the single value `{value}`; to set several attributes, repeat -a")
    })
}
