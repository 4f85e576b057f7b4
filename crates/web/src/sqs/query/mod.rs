//! The Query protocol of SQS. It is translated to and from the values of the JSON protocol, so both
//! share their handlers.

pub(super) mod form;
#[cfg(test)]
mod tests;
pub(super) mod xml;

use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderMap, Method};
use danube_broker_access::BrowserGuard;
use danube_core::{Fault, FaultKind};

const FORM: &[u8] = b"application/x-www-form-urlencoded";

/// A list or map of the JSON protocol, and how the Query protocol spells it.
struct Collection {
    /// The collection's field name in the JSON protocol.
    member: &'static str,
    /// The name of each item, in a form and in XML.
    item: &'static str,
    /// The field that holds the key of a map's entry. `None` for a list.
    key: Option<&'static str>,
}

const fn list(member: &'static str, item: &'static str) -> Collection {
    Collection { member, item, key: None }
}

const fn map(member: &'static str, item: &'static str, key: &'static str) -> Collection {
    Collection { member, item, key: Some(key) }
}

/// The collections of all actions. SQS flattens each: its items have no enclosing element.
const COLLECTIONS: &[Collection] = &[
    map("Attributes", "Attribute", "Name"),
    map("MessageAttributes", "MessageAttribute", "Name"),
    map("MessageSystemAttributes", "MessageSystemAttribute", "Name"),
    map("Tags", "Tag", "Key"),
    list("AttributeNames", "AttributeName"),
    list("MessageAttributeNames", "MessageAttributeName"),
    list("MessageSystemAttributeNames", "MessageSystemAttributeName"),
    list("TagKeys", "TagKey"),
    list("Entries", "SendMessageBatchRequestEntry"),
    list("Entries", "DeleteMessageBatchRequestEntry"),
    list("Entries", "ChangeMessageVisibilityBatchRequestEntry"),
    list("Messages", "Message"),
    list("Failed", "BatchResultErrorEntry"),
    list("QueueUrls", "QueueUrl"),
    list("queueUrls", "QueueUrl"),
];

/// Returns whether a request belongs to the Query protocol and not to the console, judging by its
/// head alone.
pub(super) fn is_query_request(request: &Request) -> bool {
    let headers = request.headers();
    let query = request.uri().query().unwrap_or_default();
    let names_action = query.split('&').any(|pair| pair.starts_with("Action="));
    let is_form = headers.get(CONTENT_TYPE).is_some_and(|value| {
        value.as_bytes().get(..FORM.len()).is_some_and(|start| start.eq_ignore_ascii_case(FORM))
    });
    let has_parameters = match *request.method() {
        Method::GET => names_action,
        Method::POST => names_action || is_form,
        _ => false,
    };
    if !has_parameters {
        return false;
    }
    let path = request.uri().path();
    let is_for_root = path == "/" && (names_action || !BrowserGuard::is_from_browser(headers));
    is_for_root || is_queue_path(path) || is_signed(headers)
}

/// Returns whether `path` has the form `/ACCOUNT/QUEUE`, which no page of the console has.
fn is_queue_path(path: &str) -> bool {
    path.trim_matches('/').split_once('/').is_some_and(|(account, queue)| {
        account.bytes().all(|byte| byte.is_ascii_digit()) && !queue.contains('/')
    })
}

fn is_signed(headers: &HeaderMap) -> bool {
    headers.get(AUTHORIZATION).is_some_and(|value| value.as_bytes().starts_with(b"AWS4-"))
}

/// Guards against cross-site request forgery by refusing browser requests that have neither an
/// `Origin` nor a signature header. Any web page can cause those, with a link or an image.
pub(super) fn check_not_forged(headers: &HeaderMap) -> Result<(), Fault> {
    if BrowserGuard::is_from_browser(headers)
        && !headers.contains_key(ORIGIN)
        && !is_signed(headers)
    {
        return Err(Fault::new(
            FaultKind::Denied,
            "a browser can call SQS only from a page in `http.allowed_origins`; another program \
             must sign the request in a header, or send a `User-Agent` other than `Mozilla/`",
        ));
    }
    Ok(())
}
