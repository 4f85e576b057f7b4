//! The options with which an operator retries a task, and their encoding in a message attribute of
//! the new task. See `docs/formats/task-log.md`.

use crate::record::Record;
use crate::record::header::RETRY_OPTIONS;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use danube_core::Fault;
use danube_core::delivery::task_log::{ENTRY_NAME_LEN_MAX, ENTRY_TAG_LEN_MAX};
use prost::Message;
use std::collections::BTreeMap;

/// Maximum number of steps to which one retry gives new idempotency keys.
const NEW_KEYS_MAX: usize = 100;

/// The options of a task's retry. By default, the retry continues where the task failed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RetryOptions {
    #[prost(bool, tag = "1")]
    pub from_start: bool,
    /// The step from which the task runs again, as `NAME` or `TAG:NAME`.
    #[prost(string, optional, tag = "2")]
    pub from_step: Option<String>,
    #[prost(string, repeated, tag = "3")]
    pub new_keys: Vec<String>,
    /// Whether the dead letter may have been retried before. If so, the steps in `new_keys` must
    /// get different idempotency keys than in that earlier retry.
    #[prost(bool, tag = "4")]
    pub is_repeat: bool,
    /// Whether the retry may take its name from a later, finished task.
    #[prost(bool, tag = "5")]
    pub take_name: bool,
}

impl RetryOptions {
    /// # Errors
    /// `Invalid` if the options exclude each other, or exceed a limit.
    pub fn check(&self) -> Result<(), Fault> {
        if self.from_start && self.from_step.is_some() {
            return Err(Fault::invalid("`from_step` and `from_start` exclude each other"));
        }
        if self.new_keys.len() > NEW_KEYS_MAX {
            return Err(Fault::invalid(format!("a retry takes at most {NEW_KEYS_MAX} new keys")));
        }
        let tagged_len = ENTRY_TAG_LEN_MAX + 1 + ENTRY_NAME_LEN_MAX;
        let fits = |name: &String, len| (1..=len).contains(&name.len());
        if self.from_step.iter().all(|name| fits(name, tagged_len))
            && self.new_keys.iter().all(|name| fits(name, ENTRY_NAME_LEN_MAX))
        {
            return Ok(());
        }
        Err(Fault::invalid(format!("the name of a step has 1 to {ENTRY_NAME_LEN_MAX} bytes")))
    }

    /// Returns whether an option names a step.
    pub fn names_steps(&self) -> bool {
        self.from_step.is_some() || !self.new_keys.is_empty()
    }

    /// Encodes the options as the value of the attribute [`RETRY_OPTIONS`].
    pub fn to_attribute(&self) -> String {
        BASE64_STANDARD.encode(self.encode_to_vec())
    }

    /// Returns the options with which `retry` was published.
    pub fn of(retry: &Record) -> RetryOptions {
        retry.attribute(RETRY_OPTIONS).and_then(RetryOptions::parse).unwrap_or_default()
    }

    /// Clears `take_name` in the attributes of a retry that has failed, so that the option does not
    /// apply to the next retry too.
    pub fn forget_take_name(attributes: &mut BTreeMap<String, String>) {
        if let Some(attribute) = attributes.get_mut(RETRY_OPTIONS)
            && let Some(options) = RetryOptions::parse(attribute)
        {
            *attribute = RetryOptions { take_name: false, ..options }.to_attribute();
        }
    }

    fn parse(attribute: &str) -> Option<RetryOptions> {
        RetryOptions::decode(BASE64_STANDARD.decode(attribute).ok()?.as_slice()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_stored_form_is_pinned() {
        let new_keys = vec!["b".to_owned()];
        let options = RetryOptions {
            from_start: true,
            from_step: Some("a".into()),
            new_keys,
            is_repeat: false,
            take_name: false,
        };
        assert_eq!(options.to_attribute(), "CAESAWEaAWI=");
        assert!(options.check().is_err());
        let taking = RetryOptions { take_name: true, ..RetryOptions::default() };
        assert_eq!(taking.to_attribute(), "KAE=");
    }

    proptest! {
        #[test]
        fn options_round_trip(from_start: bool, from_step: Option<String>, new_keys: Vec<String>) {
            let options =
                RetryOptions { from_start, from_step, new_keys, is_repeat: true, take_name: true };
            prop_assert_eq!(RetryOptions::parse(&options.to_attribute()), Some(options));
        }
    }
}
