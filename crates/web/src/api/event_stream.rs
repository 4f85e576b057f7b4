//! Sends server-sent events from a source that is read page by page.
//!
//! The next page is read only when the client has consumed the previous one, and each read is
//! authorized again. If the caller has used up its memory quota for unread responses, the stream
//! waits, and holds no page meanwhile.

use super::call::Call;
use super::json::error::ErrorResponse;
use super::response::{EVENT_STREAM, is_transient, json_line, response};
use crate::backend::with_token;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use danube_broker_access::budget::{CallBudget, Reservation, Unread, is_dropped_response};
use danube_broker_access::shares::Permit;
use danube_core::{Fault, FaultKind};
use futures::{Stream, StreamExt as _, stream};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval, in milliseconds, between keep-alive comments on an idle server-sent event stream.
/// They keep proxies from closing the stream.
pub(super) const KEEPALIVE_MS: u64 = 15_000;
/// The server-sent events field that tells a client to wait one second before it reconnects.
const RECONNECT: &str = "retry: 1000\n\n";
pub(super) const KEEPALIVE: &str = ":\n\n";
/// The memory to reserve for a full page: 2 MiB of messages in base64.
const PAGE_LEN: usize = 3 << 20;
/// After a page of this many bytes, an event stream assumes that it is behind, and that the next
/// page will be full.
const LARGE_PAGE_LEN: usize = 256 << 10;
/// The delay before a read of events is retried, because it failed or because there was no memory
/// for another broker's response.
const BACKOFF: Duration = Duration::from_millis(100);

/// A position in a source of events.
pub(super) trait Cursor: Sized + Send + Sync + 'static {
    /// Whether the stream stays open while its reads fail with transient errors.
    const OUTLASTS_OUTAGES: bool;

    /// Returns the events after this position, or a keep-alive comment after `wait_ms`.
    fn read(
        &self,
        call: &Call,
        wait_ms: u64,
    ) -> impl Future<Output = Result<Events<Self>, Fault>> + Send;
}

/// A page of encoded events.
pub(super) struct Events<C> {
    pub text: String,
    /// The position after these events, or `None` if the stream ends with them.
    pub next: Option<C>,
}

/// Authenticates the call by its parameter `access_token`, if it has one.
pub(super) fn with_access_token(mut call: Call) -> Result<Call, Fault> {
    if let Some(token) = call.query.get("access_token") {
        if call.headers.contains_key(header::AUTHORIZATION) {
            return Err(Fault::invalid(
                "give the token in `Authorization` or in `access_token`, not in both",
            ));
        }
        call.credentials = with_token(call.credentials, token)?;
    }
    Ok(call)
}

pub(super) fn last_event_id(call: &Call) -> Option<String> {
    let id = call.headers.get("last-event-id").filter(|id| !id.is_empty())?;
    Some(String::from_utf8_lossy(id.as_bytes()).into_owned())
}

/// What the headers of a request show about its client.
#[derive(Debug, Clone, Copy)]
pub(super) enum StreamClient {
    /// A client that resumes a stream with `Last-Event-ID`.
    Resuming,
    /// An `EventSource` that has had no event yet.
    EventSource,
    Other,
}

impl StreamClient {
    pub(super) fn of(headers: &HeaderMap) -> StreamClient {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        if headers.get("last-event-id").is_some_and(|id| !id.is_empty()) {
            return StreamClient::Resuming;
        }
        // A browser's `EventSource` always sends these values of `Accept` and `Cache-Control`, and
        // cannot send `Authorization`.
        let is_event_source = text("accept") == Some("text/event-stream")
            && text("cache-control") == Some("no-cache")
            && !headers.contains_key(header::AUTHORIZATION);
        if is_event_source { StreamClient::EventSource } else { StreamClient::Other }
    }
}

/// Answers a request whose stream could not be opened. An `EventSource` never reconnects after an
/// error status, so it gets a transient error as an event. A new reader beyond a limit gets 429.
pub(super) fn refuse(fault: Fault, client: StreamClient) -> Result<Response, Fault> {
    let should_reconnect = match client {
        StreamClient::Resuming => is_transient(&fault),
        StreamClient::EventSource => fault.kind == FaultKind::Retry,
        StreamClient::Other => false,
    };
    if should_reconnect {
        return Ok(event_response(error_event(fault).into()));
    }
    Err(fault)
}

fn event_response(body: Body) -> Response {
    let mut response = response(EVENT_STREAM, body);
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Returns the response that sends `pages` of events.
pub(super) fn respond(pages: impl Stream<Item = Unread> + Send + 'static) -> Response {
    let greeting = Unread::uncounted(Bytes::from_static(RECONNECT.as_bytes()));
    let pages = stream::iter([greeting]).chain(pages);
    event_response(Body::from_stream(pages.flat_map(stream::iter).map(Ok::<_, Infallible>)))
}

pub(super) fn error_event(fault: Fault) -> String {
    format!("event: error\ndata: {}\n", json_line(&ErrorResponse { error: fault.into() }))
}

/// An open stream.
pub(super) struct Follower<C> {
    call: Call,
    budget: CallBudget,
    /// The position of the next read, or `None` after the stream's last event.
    cursor: Option<C>,
    /// The memory to reserve before the next read; `None` at the end of the source, where the read
    /// waits for events.
    expected_len: Option<usize>,
    /// The number of reads in a row that have failed.
    failures: u32,
    _buffers: Permit,
}

impl<C: Cursor> Follower<C> {
    /// Opens the stream of an authorized call.
    ///
    /// # Errors
    /// `Exhausted` if the caller has its share of the memory for streams.
    pub(super) fn new(call: Call, cursor: C, has_backlog: bool) -> Result<Follower<C>, Fault> {
        let access = &call.backend.access;
        let budget = CallBudget::of(access, &call.credentials)?;
        Ok(Follower {
            _buffers: budget.open_event_stream(access)?,
            expected_len: has_backlog.then_some(PAGE_LEN),
            cursor: Some(cursor),
            failures: 0,
            budget,
            call,
        })
    }

    /// Returns the response, which begins with `first`, and keeps `permit` until it ends.
    pub(super) fn into_response(
        self,
        first: Option<Unread>,
        permit: impl Send + 'static,
    ) -> Response {
        let rest = stream::unfold((self, permit), |(mut follower, permit)| async move {
            let events = match follower.next_events().await {
                Ok(events) => events?,
                Err(fault) => {
                    follower.cursor = None;
                    Unread::uncounted(error_event(fault).into())
                }
            };
            Some((events, (follower, permit)))
        });
        respond(stream::iter(first).chain(rest))
    }

    /// Charges a page of events to the caller's memory budget, and advances the cursor. Returns
    /// `None` if the page does not fit, and so must be read again.
    pub(super) fn accept(
        &mut self,
        page: Events<C>,
        reservation: Option<Reservation>,
    ) -> Option<Unread> {
        let Events { mut text, next } = page;
        text.shrink_to_fit();
        let len = text.len();
        let events = self.budget.count_chunk(text.into(), reservation);
        if events.is_some() {
            self.cursor = next;
        }
        let needs_reservation = events.is_none() || len >= LARGE_PAGE_LEN;
        self.expected_len = needs_reservation.then_some(PAGE_LEN.max(len));
        events
    }

    /// Returns the next page of events or a keep-alive comment, or `None` after the last event.
    async fn next_events(&mut self) -> Result<Option<Unread>, Fault> {
        let keepalive = || Ok(Some(Unread::uncounted(KEEPALIVE.into())));
        while let Some(cursor) = &self.cursor {
            let mut reservation = None;
            if let Some(len) = self.expected_len {
                reservation = self.reserve(len).await?;
                if reservation.is_none() {
                    return keepalive();
                }
            }
            let reserved_len = self.expected_len.unwrap_or(0);
            self.call.credentials.reserved_response_len = reserved_len;
            let wait_ms = if reservation.is_some() { 0 } else { KEEPALIVE_MS };
            let backend = &self.call.backend;
            let read = backend.unless_stopping(cursor.read(&self.call, wait_ms)).await;
            let page = match read {
                Ok(page) => page,
                Err(fault) => {
                    drop(reservation);
                    sleep(self.backoff_after(fault, reserved_len)?).await;
                    return keepalive();
                }
            };
            self.failures = 0;
            if let Some(events) = self.accept(page, reservation) {
                return Ok(Some(events));
            }
        }
        Ok(None)
    }

    /// Returns the delay before a failed read is repeated, or the error that ends the stream.
    fn backoff_after(&mut self, fault: Fault, reserved_len: usize) -> Result<Duration, Fault> {
        if is_dropped_response(&fault) {
            self.expected_len = Some(reserved_len.min(PAGE_LEN) + PAGE_LEN);
            return Ok(BACKOFF);
        }
        let is_stopping = self.call.backend.stopping.is_cancelled();
        if !C::OUTLASTS_OUTAGES || !is_transient(&fault) || is_stopping {
            return Err(fault);
        }
        // The first retry is immediate, since it often finds the topic's new owner or a permanent
        // error.
        let delay = BACKOFF * self.failures.min(10);
        self.failures = self.failures.saturating_add(1);
        Ok(delay)
    }

    /// Waits to reserve `len` bytes of the caller's memory budget. Returns `None` if a keep-alive
    /// comment is due first.
    async fn reserve(&self, len: usize) -> Result<Option<Reservation>, Fault> {
        let backend = &self.call.backend;
        let reserving = backend.unless_stopping(self.budget.reserve(&backend.access, len));
        timeout(Duration::from_millis(KEEPALIVE_MS), reserving).await.ok().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_source_outlasts_an_outage_before_its_first_event() {
        let mut headers = HeaderMap::new();
        // Each row adds a header.
        for (name, value, expected) in [
            ("accept", "text/event-stream", [false, false, false]),
            ("cache-control", "no-cache", [true, false, false]),
            ("authorization", "Bearer token", [false, false, false]),
            ("last-event-id", "1", [true, true, false]),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
            let faults = [Fault::retry("down"), Fault::exhausted("full"), Fault::invalid("bad")];
            let is_event = faults.map(|fault| refuse(fault, StreamClient::of(&headers)).is_ok());
            assert_eq!(is_event, expected, "{name}");
        }
    }
}
