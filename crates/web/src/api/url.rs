//! Parses the path, the query and the option headers of a request.

use axum::http::HeaderMap;
use danube_core::Fault;
use danube_core::task::TaskName;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The part of a URL path that selects an HTTP API route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target<'a> {
    /// A topic route, with a path of the form `/v1/topics/NAMESPACE/TOPIC:VERB`. Holds the verb.
    Topic(&'a str),
    /// The route for a single task, with a path of the form `/v1/tasks/NAMESPACE/TOPIC@OFFSET`.
    Task,
    /// A route with the path of a task and `:VERB`. Holds the verb.
    TaskVerb(&'a str),
    Fixed(&'a str),
}

impl Target<'_> {
    /// Splits a percent-decoded URL path into the part that selects the route, and the topic name
    /// or task id, which is empty if the path has none. After a task's name, only a colon that is
    /// literal in the `encoded` path begins a verb.
    pub(super) fn parse<'a>(path: &'a str, encoded: &str) -> (Target<'a>, &'a str) {
        if let Some((name, verb)) =
            name_after(path, "/v1/topics").and_then(|rest| rest.rsplit_once(':'))
        {
            return (Target::Topic(verb), name);
        }
        let Some(rest) = name_after(path, "/v1/tasks") else { return (Target::Fixed(path), "") };
        let is_verb = |verb: &str| match task_name(rest) {
            Some(name) => name != verb && encoded.rsplit(':').next() == Some(verb),
            None => true,
        };
        match rest.rsplit_once(':') {
            Some((id, verb)) if id.contains('@') && is_verb(verb) => (Target::TaskVerb(verb), id),
            _ => (Target::Task, rest),
        }
    }
}

/// Returns the `TEXT` of a task address `QUEUE@name:TEXT`, without validating it as a name.
pub(super) fn task_name(task: &str) -> Option<&str> {
    task.split_once('@')?.1.strip_prefix(TaskName::PREFIX)
}

/// The query parameter with the name of the task `QUEUE@named`.
pub(super) const TASK_NAME: &str = "task_name";

/// Returns the queue of a task address `QUEUE@named`, whose name is in the query. A proxy may
/// decode and normalize a path, and so turn one name into another, but leaves the query alone.
pub(super) fn queue_of_named<'a>(target: Target<'_>, task: &'a str) -> Option<&'a str> {
    let (queue, selector) = task.split_once('@')?;
    (matches!(target, Target::Task | Target::TaskVerb(_)) && selector == "named").then_some(queue)
}

/// Returns the address `QUEUE@name:TEXT` of the task whose name is in `query`.
pub(super) fn named_task(queue: &str, query: &Query) -> Result<String, Fault> {
    let text = query.get(TASK_NAME).ok_or_else(|| {
        Fault::invalid(format!("`{queue}@named` needs the query parameter `{TASK_NAME}`"))
    })?;
    Ok(format!("{queue}@{}{text}", TaskName::PREFIX))
}

/// Returns the topic name or task id that follows `prefix` in `path`. A name begins with a slash,
/// so a doubled slash, as from `PREFIX/$NAME` in a script, is accepted too.
fn name_after<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix)?;
    rest.strip_prefix('/').map(|name| if name.starts_with('/') { name } else { rest })
}

/// Returns whether `path` is `/v1` or below it.
pub(crate) fn is_api_path(path: &str) -> bool {
    let rest = with_one_leading_slash(path).strip_prefix("/v1");
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Drops the extra slash that a base URL with a trailing one puts before a path.
fn with_one_leading_slash(mut path: &str) -> &str {
    while path.starts_with("//") {
        path = &path[1..];
    }
    path
}

pub(super) fn decode_path(path: &str) -> Result<Cow<'_, str>, Fault> {
    percent_decode_str(with_one_leading_slash(path))
        .decode_utf8()
        .map_err(|_| Fault::invalid("the path is not UTF-8"))
}

pub(super) struct Query(BTreeMap<&'static str, String>);

impl Query {
    /// Parses a query string, and refuses unknown and repeated parameters. Errors quote nothing of
    /// the query, which may hold a token.
    pub(super) fn parse(query: &str, allowed: &[&'static str]) -> Result<Query, Fault> {
        let mut values = BTreeMap::new();
        for (given, value) in form_urlencoded::parse(query.as_bytes()) {
            let name =
                allowed.iter().copied().find(|name| *name == given).ok_or_else(
                    || match allowed {
                        [] => Fault::invalid("this route takes no query parameters"),
                        _ => Fault::invalid(format!(
                            "unknown query parameter; this route takes `{}`",
                            allowed.join("`, `")
                        )),
                    },
                )?;
            if values.insert(name, value.into_owned()).is_some() {
                return Err(Fault::invalid(format!("query parameter `{name}` is given twice")));
            }
        }
        Ok(Query(values))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a query parameter's value. If it is absent, returns the empty string, which means
    /// "unset" in an RPC.
    pub(super) fn text(&self, name: &str) -> String {
        self.get(name).unwrap_or_default().to_owned()
    }

    /// Parses a query parameter that is `true`, `false` or absent.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Fault> {
        match self.get(name) {
            Some("true") => Ok(true),
            Some("false") | None => Ok(false),
            Some(_) => Err(Fault::invalid(format!("`{name}` must be `true` or `false`"))),
        }
    }

    /// Parses a query parameter as a number within `range`. If it is absent, returns 0, which means
    /// "unset" in an RPC.
    pub(super) fn number(&self, name: &str, range: RangeInclusive<u64>) -> Result<u64, Fault> {
        self.get(name).map_or(Ok(0), |text| parse_number(name, text, range))
    }
}

pub(super) fn parse_number(
    name: &str,
    text: &str,
    range: RangeInclusive<u64>,
) -> Result<u64, Fault> {
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| {
        Fault::invalid(format!(
            "`{name}` is `{text}`; give a whole number from {} to {}",
            range.start(),
            range.end()
        ))
    })
}

/// Parses a header that is `true`, `false` or absent.
pub(super) fn flag(headers: &HeaderMap, name: &str) -> Result<bool, Fault> {
    match headers.get(name).map(|value| value.as_bytes()) {
        Some(b"true") => Ok(true),
        Some(b"false") | None => Ok(false),
        Some(_) => Err(Fault::invalid(format!("header `{name}` must be `true` or `false`"))),
    }
}
