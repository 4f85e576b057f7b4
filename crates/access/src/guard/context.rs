//! What the broker knows about the origin of a call, whichever protocol carried it.

use super::UnresponsiveBrokers;
use crate::peer::Peer;
use axum::http::{HeaderMap, HeaderValue};
use danube_wire::peer::{CLIENT_ADDRESS, FORWARDED, FROM_CLIENT};

/// The headers and the connection of a call. They authenticate it, here and at another broker.
#[derive(Debug, Clone, Default)]
pub struct CallContext {
    pub headers: HeaderMap,
    /// The call's connection, or `None` for a call from inside the process.
    pub peer: Option<Peer>,
    /// Brokers that did not respond, whose topics this broker reports on in their place.
    pub unresponsive_brokers: Option<UnresponsiveBrokers>,
    /// The memory that the caller has reserved for the response, in bytes.
    pub reserved_response_len: usize,
}

impl CallContext {
    pub fn new(headers: HeaderMap, peer: Option<Peer>) -> CallContext {
        CallContext { headers, peer, unresponsive_brokers: None, reserved_response_len: 0 }
    }

    /// Returns the context of a call that may combine the requests of several clients.
    pub fn of_clients(mut headers: HeaderMap) -> CallContext {
        headers.insert(FROM_CLIENT, HeaderValue::from_static("1"));
        CallContext::new(headers, None)
    }

    /// Returns whether a broker makes the call for work of its own, such as an SQS move task.
    pub fn is_background_work(&self) -> bool {
        let has_connection = if self.is_forwarded() {
            self.headers.contains_key(CLIENT_ADDRESS)
        } else {
            self.peer.is_some()
        };
        !has_connection && !self.headers.contains_key(FROM_CLIENT)
    }

    /// Separates a gRPC request into its context and its message.
    pub fn split<T>(request: tonic::Request<T>) -> (CallContext, T) {
        let (metadata, mut extensions, message) = request.into_parts();
        (CallContext::new(metadata.into_headers(), extensions.remove()), message)
    }

    /// Returns whether another broker has forwarded the call.
    pub fn is_forwarded(&self) -> bool {
        self.headers.contains_key(FORWARDED)
    }

    /// Returns the value of the header with this lower-case name, if it is ASCII text.
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)?.to_str().ok()
    }
}

/// Returns the first value of the header with this lower-case name. A call has few headers, so
/// comparing their names costs less than `HeaderMap::get`, which validates and hashes `name`.
pub fn find_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a HeaderValue> {
    headers.get(headers.keys().find(|key| key.as_str() == name)?)
}
