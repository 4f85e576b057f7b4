//! The parsed HTTP request that pages receive, and helpers that build console URLs. All values in a
//! request are untrusted.

use crate::problem::ConsoleError;
use axum::http::{HeaderMap, HeaderValue, header};
use danube_ops::cookie;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that are percent-encoded in a path segment.
const SEGMENT_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Ordered name-value pairs from a query string or a form.
pub(crate) type Pairs = Vec<(String, String)>;

/// A parsed HTTP request to the console.
#[derive(Debug, Default, Clone)]
pub(crate) struct PageRequest {
    /// The path and query string as the browser sent them.
    pub(crate) target: String,
    /// The decoded, non-empty segments of the path.
    pub(crate) parts: Vec<String>,
    pub(crate) query: Pairs,
    pub(crate) form: Pairs,
    pub(crate) headers: HeaderMap,
    /// Whether only the live section of the page is needed.
    pub(crate) is_update: bool,
}

impl PageRequest {
    /// Parses a URL path and its query string.
    pub(crate) fn new(path: &str, query: Option<&str>) -> PageRequest {
        let parts = path.split('/').filter(|part| !part.is_empty());
        PageRequest {
            target: query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}")),
            parts: parts.map(decode_part).collect(),
            query: pairs(query.unwrap_or_default().as_bytes()),
            ..PageRequest::default()
        }
    }

    /// Returns the first query parameter called `name`. An empty value counts as absent.
    pub(crate) fn query(&self, name: &str) -> Option<&str> {
        find(&self.query, name)
    }

    /// Returns the query parameter `name` as a number.
    ///
    /// # Errors
    /// Fails if it is present and is no number.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u32>, ConsoleError> {
        let parsed = self.query(name).map(str::parse).transpose();
        parsed.map_err(|_| ConsoleError::invalid(format!("`{name}` must be a whole number")))
    }

    /// Returns the first form field called `name`. An empty value counts as absent.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        find(&self.form, name)
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }

    pub(crate) fn cookie(&self, name: &str) -> Option<&str> {
        let fields = self.headers.get_all(header::COOKIE);
        cookie::find(fields.iter().map(HeaderValue::as_bytes), name)
    }
}

fn find<'a>(pairs: &'a Pairs, name: &str) -> Option<&'a str> {
    let found = pairs.iter().find(|(key, _)| key == name);
    found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
}

/// Parses a URL-encoded query or form body, converting the browser's CR LF line endings back to LF.
pub(crate) fn pairs(encoded: &[u8]) -> Pairs {
    form_urlencoded::parse(encoded)
        .map(|(name, value)| (name.into_owned(), value.replace("\r\n", "\n")))
        .collect()
}

/// Builds a URL path by percent-encoding and joining `parts`.
pub(crate) fn path(parts: &[&str]) -> String {
    parts.iter().map(|part| format!("/{}", encode_part(part))).collect()
}

/// Percent-encodes one URL path segment. The names `.` and `..` are written as `!.` and `!..`,
/// because browsers would resolve them as relative paths even if percent-encoded. This is
/// unambiguous, because a `!` in any other name is percent-encoded.
fn encode_part(part: &str) -> String {
    match part {
        "." | ".." => format!("!{part}"),
        _ => utf8_percent_encode(part, SEGMENT_ENCODE_SET).to_string(),
    }
}

fn decode_part(part: &str) -> String {
    match part {
        "!." | "!.." => part[1..].to_owned(),
        _ => percent_decode_str(part).decode_utf8_lossy().into(),
    }
}

/// Returns the URL path of a topic's page, with the segments `below` appended. The part of the
/// topic name after the namespace is a single segment with its slashes encoded, so that the topic
/// `/a/b/messages` is distinct from the Messages page of the topic `/a/b`.
pub(crate) fn topic_path(topic: &str, below: &[&str]) -> String {
    let mut parts = vec!["topics"];
    parts.extend(topic.trim_start_matches('/').splitn(2, '/'));
    parts.extend(below);
    path(&parts)
}

/// Appends `pairs` to `path` as a query string.
pub(crate) fn with_query(path: &str, pairs: &[(&str, &str)]) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    query.extend_pairs(pairs);
    match query.finish() {
        empty if empty.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// Adds one query parameter to a URL that may already have a query string.
pub(crate) fn append_param(target: &str, name: &str, value: &str) -> String {
    let separator = if target.contains('?') { '&' } else { '?' };
    let pair = with_query("", &[(name, value)]);
    format!("{target}{separator}{}", pair.trim_start_matches('?'))
}

/// Returns `target` only if it is a path on this site, to prevent open redirects.
pub(crate) fn local_target(target: Option<&str>) -> Option<&str> {
    let is_local = |target: &&str| {
        target.starts_with('/')
            && !target.starts_with("//")
            && !target.contains('\\')
            && target.bytes().all(|byte| byte.is_ascii_graphic())
    };
    target.filter(is_local)
}
