//! Arguments that may hold a secret.
//!
//! An operation marks such an argument by giving it one of these types, or [`Secret`]. None of them
//! can be printed, and none fails to parse, because the parser's error would quote the value. Every
//! front end that shows arguments calls [`Op::redact`] first.

use crate::args::KeyValueArg;
use crate::error::OpError;
use crate::operation::Op;
use clap::Arg;
use danube_catalog::Storage;
use danube_core::Secret;
use danube_core::secret::{REDACTED, redact_url, redact_urls};
use serde_json::{Map, Value};
use std::any::TypeId;

/// A manifest that contains one of these words may hold credentials, even if it does not parse.
const CREDENTIAL_WORDS: [&str; 8] = [
    "object_store",
    "write_buffer",
    "access_key",
    "account_key",
    "credentials",
    "password",
    "secret",
    "session_token",
];

/// A `NAME=VALUE` option for an object store. The value is often a credential.
#[derive(Debug, Clone)]
pub struct SecretOption(Secret);

/// A URL that may hold a password or a signature.
#[derive(Debug, Clone)]
pub struct SecretUrl(Secret);

/// The text of a manifest, which may hold the credentials of an object store or a write buffer.
#[derive(Debug, Clone)]
pub struct SecretManifest(Secret);

impl From<String> for SecretOption {
    fn from(text: String) -> SecretOption {
        SecretOption(text.into())
    }
}

impl From<String> for SecretUrl {
    fn from(text: String) -> SecretUrl {
        SecretUrl(text.into())
    }
}

impl From<String> for SecretManifest {
    fn from(text: String) -> SecretManifest {
        SecretManifest(text.into())
    }
}

impl SecretOption {
    /// Returns the names and values of `options`. The caller must not print or log the values.
    ///
    /// # Errors
    /// [`ErrorKind::Usage`](crate::ErrorKind::Usage) if an option is not `NAME=VALUE`.
    pub fn expose_all(options: &[SecretOption]) -> Result<Vec<KeyValueArg>, OpError> {
        let expose = |(index, option): (usize, &SecretOption)| {
            let (key, value) = split_option(option.0.expose()).ok_or_else(|| {
                OpError::usage(format!(
                    "store option number {} is not NAME=VALUE with a lower-case name",
                    index + 1
                ))
                .help("write it like region=eu-central-1; it is not quoted here as it may be a key")
            })?;
            Ok(KeyValueArg { key: key.to_owned(), value: value.to_owned() })
        };
        options.iter().enumerate().map(expose).collect()
    }
}

impl SecretUrl {
    /// Returns the URL. The caller must not print or log it.
    pub fn expose(&self) -> &str {
        self.0.expose()
    }
}

impl SecretManifest {
    /// Returns the text. The caller must not print or log it.
    pub fn expose(&self) -> &str {
        self.0.expose()
    }
}

/// Splits an option at the first `=`. Returns `None` if the text before it is not a valid option
/// name, since a bare base64 key also ends in `=`.
fn split_option(text: &str) -> Option<(&str, &str)> {
    text.split_once('=').filter(|(name, _)| Storage::is_option_name(name))
}

fn redact_option(text: &str) -> String {
    match split_option(text) {
        Some((name, value)) => format!("{name}={}", Storage::redacted_option(name, value)),
        None => REDACTED.to_owned(),
    }
}

fn redact_manifest(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    if CREDENTIAL_WORDS.iter().any(|word| lower.contains(word)) {
        REDACTED.to_owned()
    } else {
        redact_urls(text).into_owned()
    }
}

/// Returns how values of `argument` are redacted, or `None` if it holds no secret.
fn redactor(argument: &Arg) -> Option<fn(&str) -> String> {
    match argument.get_value_parser().type_id() {
        id if id == TypeId::of::<SecretOption>() => Some(redact_option),
        id if id == TypeId::of::<SecretUrl>() => Some(redact_url),
        id if id == TypeId::of::<SecretManifest>() => Some(redact_manifest),
        id if id == TypeId::of::<Secret>() => Some(|_| REDACTED.to_owned()),
        _ => None,
    }
}

/// Returns whether `argument` has one of the secret types.
pub fn is_secret(argument: &Arg) -> bool {
    redactor(argument).is_some()
}

fn redact_value(value: &Value, redact: fn(&str) -> String) -> Value {
    match value {
        Value::Null => Value::Null,
        Value::String(text) => redact(text).into(),
        Value::Array(values) => values.iter().map(|value| redact_value(value, redact)).collect(),
        _ => REDACTED.into(),
    }
}

impl Op {
    /// Returns the JSON arguments with their secrets redacted. The value of an unknown argument is
    /// redacted too, because it may be a secret under a misspelt name.
    pub fn redact(&self, arguments: &Map<String, Value>) -> Map<String, Value> {
        let command = self.command();
        let redact = |(name, value): (&String, &Value)| {
            let definition = command.get_arguments().find(|argument| argument.get_id() == name);
            let shown = match definition.map(redactor) {
                Some(Some(redact)) => redact_value(value, redact),
                Some(None) => value.clone(),
                None if value.is_boolean() => value.clone(),
                None => REDACTED.into(),
            };
            (name.clone(), shown)
        };
        arguments.iter().map(redact).collect()
    }

    /// Returns whether `value`, given for the argument `name`, holds a secret.
    pub fn holds_secret(&self, name: &str, value: &Value) -> bool {
        let command = self.command();
        let definition = command.get_arguments().find(|argument| argument.get_id() == name);
        definition.and_then(redactor).is_some_and(|redact| redact_value(value, redact) != *value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::OPS;
    use serde_json::json;

    #[test]
    fn only_the_secret_part_of_an_argument_is_redacted() {
        let op = OPS.iter().find(|op| op.spec.path.1 == "object-store").expect("listed");
        let given = json!({
            "root": "logs",
            "options": [
                "region=eu", "secret_key=pw", "endpoint=http://a:pw@h", "Pw==", {"k": "pw"}
            ],
            "option": "secret_key=pw",
        });
        let options = [
            "region=eu",
            "secret_key=<redacted>",
            "endpoint=http://<redacted>@h",
            REDACTED,
            REDACTED,
        ];
        assert_eq!(
            Value::from(op.redact(given.as_object().expect("an object"))),
            json!({"root": "logs", "options": options, "option": REDACTED})
        );
        assert!(op.holds_secret("options", &json!("secret_key=pw")));
        assert!(!op.holds_secret("options", &json!("region=eu")));
    }

    /// Catches a new argument that takes a URL or a credential and was left a plain `String`.
    #[test]
    fn arguments_that_look_like_secrets_are_marked() {
        for op in OPS {
            for argument in op.command().get_arguments() {
                let names = argument.get_value_names().unwrap_or_default();
                let label = format!("{} {names:?}", argument.get_id()).to_lowercase();
                let words = ["url", "endpoint", "secret", "password", "token", "credential"];
                let is_path = argument.get_id().as_str().ends_with("_file");
                let looks_secret = !is_path && words.iter().any(|word| label.contains(word));
                assert!(!looks_secret || is_secret(argument), "{}: {label}", op.name());
            }
        }
    }
}
