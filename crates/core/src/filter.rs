//! A subscription's filter on message attributes.

use crate::fault::Fault;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Maximum size of a filter's names and values together, in bytes.
pub const FILTER_BYTES_MAX: usize = 4_096;

/// Accepts a message if each named attribute has one of its listed values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AttributeFilter(pub BTreeMap<String, BTreeSet<String>>);

impl AttributeFilter {
    /// Parses conditions such as `type=paid,refunded`. Spaces around names and values are ignored.
    ///
    /// # Errors
    /// `Invalid` if a condition is malformed, an attribute is named twice, or as
    /// [`check`](Self::check).
    pub fn parse(conditions: &[impl AsRef<str>]) -> Result<AttributeFilter, Fault> {
        let mut filter = AttributeFilter::default();
        for condition in conditions {
            let condition = condition.as_ref();
            let (name, values) = condition.split_once('=').ok_or_else(|| {
                Fault::invalid(format!(
                    "filter `{}` has no `=`; write it like `type=paid,refunded`",
                    condition.escape_debug()
                ))
            })?;
            let name = name.trim();
            // A mistyped filter would match nothing, and so skip every message.
            if name.ends_with(['!', '<', '>', '~']) || values.contains(['=', '*']) {
                return Err(Fault::invalid(format!(
                    "filter `{}` is not supported: a filter lists the exact values of one \
                     attribute, like `type=paid,refunded`; repeat the option for each attribute",
                    condition.escape_debug()
                )));
            }
            let values = values.split(',').map(|value| value.trim().to_owned()).collect();
            if filter.0.insert(name.to_owned(), values).is_some() {
                return Err(Fault::invalid(format!(
                    "the filter names attribute `{}` twice; list its values once, with commas",
                    name.escape_debug()
                )));
            }
        }
        filter.check().map(|()| filter)
    }

    /// Checks that no name or value is empty, and that the filter is within its size limit.
    ///
    /// # Errors
    /// `Invalid`, naming the problem.
    pub fn check(&self) -> Result<(), Fault> {
        for (name, values) in &self.0 {
            if name.is_empty() || values.is_empty() || values.contains("") {
                return Err(Fault::invalid(format!(
                    "the filter on attribute `{}` has an empty name or value; write it like \
                     `type=paid,refunded`",
                    name.escape_debug()
                )));
            }
        }
        if self.bytes() > FILTER_BYTES_MAX {
            return Err(Fault::invalid(format!(
                "the filter has {} bytes; at most {FILTER_BYTES_MAX} are allowed",
                self.bytes()
            )));
        }
        Ok(())
    }

    /// Returns the size of all names and values.
    pub fn bytes(&self) -> usize {
        self.0.keys().chain(self.0.values().flatten()).map(String::len).sum()
    }

    /// Returns whether the filter accepts a message, whose attributes `value_of` looks up.
    pub fn accepts<'a>(&self, value_of: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.0.iter().all(|(name, values)| value_of(name).is_some_and(|own| values.contains(own)))
    }

    /// Returns the conditions in the form that [`parse`](Self::parse) takes.
    pub fn conditions(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(name, values)| {
            let values: Vec<&str> = values.iter().map(String::as_str).collect();
            format!("{name}={}", values.join(","))
        })
    }
}

impl fmt::Display for AttributeFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conditions: Vec<String> = self.conditions().collect();
        write!(f, "{}", conditions.join(" and ").escape_debug())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(filter: &AttributeFilter, attributes: &[(&str, &str)]) -> bool {
        filter.accepts(|name| attributes.iter().find(|pair| pair.0 == name).map(|pair| pair.1))
    }

    #[test]
    fn every_attribute_needs_one_of_its_values() {
        let filter = AttributeFilter::parse(&["type = paid, refunded", "region=eu"]).unwrap();
        assert_eq!(filter.to_string(), "region=eu and type=paid,refunded");
        assert!(accepts(&filter, &[("type", "refunded"), ("region", "eu"), ("other", "")]));
        assert!(!accepts(&filter, &[("type", "Paid"), ("region", "eu")]));
        assert!(!accepts(&filter, &[("type", "paid")]));
    }

    #[test]
    fn operators_and_wildcards_are_not_taken_for_names_or_values() {
        for condition in ["type!=paid", "type==paid", "type=*", "total>=5", "type=paid,region=eu"] {
            assert!(AttributeFilter::parse(&[condition]).is_err(), "{condition}");
        }
    }

    #[test]
    fn malformed_conditions_are_refused() {
        let long = format!("type={}", "x".repeat(FILTER_BYTES_MAX));
        for conditions in
            [&["type"][..], &["=paid"], &["type="], &["a=1,"], &["a=1", "a=2"], &[&long]]
        {
            assert!(AttributeFilter::parse(conditions).is_err(), "{conditions:?}");
        }
    }
}
