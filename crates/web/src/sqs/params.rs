//! Extracts the typed parameters of an SQS request from their JSON form. As in SQS, unknown
//! parameters are ignored and `null` counts as absent.

use super::error::{SqsError, invalid, missing};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Maximum number of items in an SQS request's list of attribute names or tag keys.
const LISTED_NAMES_MAX: usize = 256;

pub(super) type TextMap = BTreeMap<String, String>;

#[derive(Debug, Default)]
pub(super) struct Params(pub Map<String, Value>);

fn text_of(name: &str, value: Value) -> Result<String, SqsError> {
    match value {
        Value::String(text) => Ok(text),
        _ => Err(invalid(format!("a value of `{name}` must be a string"))),
    }
}

impl Params {
    pub(super) fn of(name: &str, value: Value) -> Result<Params, SqsError> {
        match value {
            Value::Object(fields) => Ok(Params(fields)),
            _ => Err(invalid(format!("a value of `{name}` must be an object"))),
        }
    }

    /// Returns whether a parameter is present, and is not an empty string.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|value| !value.is_null() && value.as_str() != Some(""))
    }

    fn take(&mut self, name: &str) -> Option<Value> {
        // Search linearly: a request object has few fields, and comparing their names is cheaper
        // than hashing one.
        let (_, value) = self.0.iter_mut().find(|(key, _)| key.as_str() == name)?;
        Some(value.take()).filter(|value| !value.is_null())
    }

    pub(super) fn text(&mut self, name: &str) -> Result<Option<String>, SqsError> {
        self.take(name).map(|value| text_of(name, value)).transpose()
    }

    /// Extracts a required string parameter. Fails if it is missing or empty.
    pub(super) fn required(&mut self, name: &str) -> Result<String, SqsError> {
        self.text(name)?.filter(|text| !text.is_empty()).ok_or_else(|| missing(name))
    }

    /// Extracts an integer parameter that must be within `range`. A numeric string is accepted too,
    /// because the AWS JavaScript SDK passes on a string that the application gave it.
    pub(super) fn number(
        &mut self,
        name: &str,
        range: RangeInclusive<u64>,
    ) -> Result<Option<u64>, SqsError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        match value.as_u64().or_else(|| value.as_str()?.parse().ok()) {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            _ => Err(invalid(format!(
                "`{name}` must be a whole number from {} to {}",
                range.start(),
                range.end()
            ))),
        }
    }

    pub(super) fn list(&mut self, name: &str) -> Result<Vec<Value>, SqsError> {
        match self.take(name) {
            None => Ok(Vec::new()),
            Some(Value::Array(items)) => Ok(items),
            Some(_) => Err(invalid(format!("`{name}` must be a list"))),
        }
    }

    pub(super) fn names(&mut self, name: &str) -> Result<Vec<String>, SqsError> {
        let items = self.list(name)?;
        if items.len() > LISTED_NAMES_MAX {
            return Err(invalid(format!("`{name}` may have at most {LISTED_NAMES_MAX} items")));
        }
        items.into_iter().map(|item| text_of(name, item)).collect()
    }

    pub(super) fn object(&mut self, name: &str) -> Result<Params, SqsError> {
        self.take(name).map_or_else(|| Ok(Params::default()), |value| Params::of(name, value))
    }

    pub(super) fn text_map(&mut self, name: &str) -> Result<TextMap, SqsError> {
        let mut texts = TextMap::new();
        for (key, value) in self.object(name)?.0 {
            texts.insert(key, text_of(name, value)?);
        }
        Ok(texts)
    }
}
