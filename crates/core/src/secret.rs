//! Secrets: a type that cannot be printed, and redaction of the credentials inside URLs.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use std::borrow::Cow;
use std::fmt;

/// Placeholder that replaces a secret in output.
pub const REDACTED: &str = "<redacted>";

/// A key, password or token. It has no `Display`, and `Debug` hides it. `Serialize` writes the
/// value, because the files that store secrets need it.
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// Returns the secret in plain text. The caller must not print or log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        // serde's own error would quote the value.
        let text = String::deserialize(deserializer);
        text.map(Secret).map_err(|_| D::Error::custom("expected a string; put the value in quotes"))
    }
}

/// Redacts the user, password and query of a URL, which need not be well formed or have a scheme.
/// The whole query is removed, because any parameter may be a signature.
pub fn redact_url(url: &str) -> String {
    let is_scheme = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || c == '+');
    let start = url.find("://").filter(|at| is_scheme(&url[..*at])).map_or(0, |at| at + 3);
    let (scheme, rest) = url.split_at(start);
    match rest.rsplit_once('@') {
        // Either the password has a `?` or the query has an `@`, so no part is known to be public.
        Some((user, _)) if user.contains('?') => format!("{scheme}{REDACTED}"),
        Some((_, host)) => format!("{scheme}{REDACTED}@{}", redact_query(host)),
        None => format!("{scheme}{}", redact_query(rest)),
    }
}

fn redact_query(url: &str) -> Cow<'_, str> {
    match url.split_once('?') {
        Some((path, query)) if !query.is_empty() => Cow::Owned(format!("{path}?{REDACTED}")),
        _ => Cow::Borrowed(url),
    }
}

/// Redacts the credentials of every URL in free text, such as the error of a library.
pub fn redact_urls(text: &str) -> Cow<'_, str> {
    if !text.contains("://") {
        return Cow::Borrowed(text);
    }
    let ends_url = |c: char| c.is_whitespace() || matches!(c, '`' | '"');
    let mut redacted = String::with_capacity(text.len());
    for piece in text.split_inclusive(ends_url) {
        let word = piece.trim_end_matches(|c: char| ends_url(c) || ".,;:)'\\".contains(c));
        redacted += &redact_word(word);
        redacted += &piece[word.len()..];
    }
    Cow::Owned(redacted)
}

fn redact_word(word: &str) -> Cow<'_, str> {
    let Some(first) = word.find("://") else { return Cow::Borrowed(word) };
    let before_host = &word[..word.rfind('@').map_or(0, |at| at + 1)];
    let mut starts = before_host.match_indices("://").map(|(at, _)| at);
    Cow::Owned(match starts.find(|at| has_user(&word[at + 3..])) {
        Some(at) if !word[first..at].contains('?') => {
            format!("{}{}", &word[..at], redact_url(&word[at..]))
        }
        _ => format!("{}{}", &word[..first], redact_query(&word[first..])),
    })
}

/// Returns whether the part of a URL after `://` begins with credentials, as opposed to a host
/// whose path contains an `@`. A colon that is not followed by a port number is taken to start a
/// password that contains a `/`.
fn has_user(rest: &str) -> bool {
    let authority = rest.split('/').next().unwrap_or_default();
    let after_ipv6 = authority.rsplit(']').next().unwrap_or_default();
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    authority.contains('@') || after_ipv6.split_once(':').is_some_and(|(_, port)| !is_port(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_redacted_in_every_url_form() {
        for (url, shown) in [
            ("redis://ann:pw@host:1/2", "redis://<redacted>@host:1/2"),
            ("redis://ann:12/p@w d@host", "redis://<redacted>@host"),
            ("ann:pw@host:9000", "<redacted>@host:9000"),
            ("ann:p://w@host", "<redacted>@host"),
            ("https://host/box?sv=1&sig=pw", "https://host/box?<redacted>"),
            ("https://host?user=a@b&sig=pw", "https://<redacted>"),
            ("http://127.0.0.1:9000", "http://127.0.0.1:9000"),
        ] {
            assert_eq!(redact_url(url), shown);
            assert_eq!(redact_url(shown), shown);
        }
    }

    #[test]
    fn free_text_keeps_everything_but_credentials() {
        for (text, shown) in [
            (
                "PUT (http://a:pw@h/b?sig=pw): refused",
                "PUT (http://<redacted>@h/b?<redacted>): refused",
            ),
            ("`redis://h1/0,redis://:p/w@h2`", "`redis://h1/0,redis://<redacted>@h2`"),
            (r#"{"a":"http://h?s=pw","b":"c@d"}"#, r#"{"a":"http://h?<redacted>","b":"c@d"}"#),
            ("http://h/?sig=pw&next=http://a@b", "http://h/?<redacted>"),
        ] {
            assert_eq!(redact_urls(text), shown);
            assert_eq!(redact_urls(shown), shown);
        }
        let plain = "is http://[::1]:80/jobs@17 or s3://bucket? ask ann@example.org at x://";
        assert_eq!(redact_urls(plain), plain);
    }
}
