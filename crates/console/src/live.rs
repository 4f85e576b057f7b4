//! Live page updates through server-sent events.
//!
//! A page's live section is rendered again every two seconds and sent if it changed. The number of
//! streams is limited. A stream ends when the browser disconnects or the broker stops, and nothing
//! runs without one.

mod output;

pub(crate) use output::stream_output;

use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::response::IntoResponse;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive, Sse};
use danube_ops::Permission;
use futures::{Stream, stream};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the auto-updating section of an open page is rendered again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// A slow page waits this many times as long as it took to render, to limit its load on the broker.
const BACKOFF_FACTOR: u32 = 4;

/// The state of one server-sent event stream that updates an open page in a browser.
struct Viewer {
    shared: Arc<ConsoleState>,
    request: PageRequest,
    last_sent: String,
    has_ended: bool,
    interval: Duration,
    _permit: Box<dyn Send + Sync>,
}

/// Starts a server-sent event stream that keeps the auto-updating section of the requested page
/// current.
///
/// # Errors
/// Fails if the limit on concurrent streams is reached, or if the page has no auto-updating
/// section.
pub(crate) async fn stream_updates(
    shared: Arc<ConsoleState>,
    request: PageRequest,
) -> Result<Response, ConsoleError> {
    let page = crate::pages::show(&shared, &request).await?;
    if page.live.is_none() && !page.is_final {
        return Err(ConsoleError::not_found("this page has no live updates"));
    }
    let permit = admit(&shared)?;
    let viewer = Viewer {
        shared,
        request,
        last_sent: String::new(),
        has_ended: false,
        interval: REFRESH_INTERVAL,
        _permit: permit,
    };
    Ok(respond(stream::unfold(viewer, Viewer::next)))
}

/// Counts a stream against the limit on viewers until the permit is dropped.
fn admit(shared: &ConsoleState) -> Result<Box<dyn Send + Sync>, ConsoleError> {
    let principal =
        shared.principal().filter(|_| !shared.has_cluster_permission(Permission::ManageCluster));
    shared.viewers.admit(principal).map_err(|why| {
        ConsoleError::busy(format!("live updates are unavailable: {why}"))
            .with_remedy("reload the page to see current data")
    })
}

fn respond(events: impl Stream<Item = Result<Event, Infallible>> + Send + 'static) -> Response {
    Sse::new(events).keep_alive(KeepAlive::new().interval(Duration::from_secs(15))).into_response()
}

impl Viewer {
    /// Waits for the next update event. Returns `None` after the page failed to render or when the
    /// broker stops.
    async fn next(mut self) -> Option<(Result<Event, Infallible>, Viewer)> {
        if self.has_ended {
            return None;
        }
        // Sleep first: the browser already has a recent rendering.
        tokio::select! {
            () = self.shared.stopping.cancelled() => return None,
            () = tokio::time::sleep(self.interval) => {}
        }
        let started = tokio::time::Instant::now();
        let event = match crate::pages::show(&self.shared, &self.request).await {
            Ok(page) if page.is_final => {
                self.has_ended = true;
                Event::default().event("final").data("-")
            }
            Ok(page) => self.update_event(page.live.map(crate::sanitize::html).unwrap_or_default()),
            Err(problem) => {
                self.has_ended = true;
                Event::default().event("over").data(problem.message.replace(['\r', '\n'], " "))
            }
        };
        self.interval = REFRESH_INTERVAL.max(started.elapsed() * BACKOFF_FACTOR);
        Some((Ok(event), self))
    }

    /// Builds the next server-sent event: a `live` event that carries `markup` if the HTML has
    /// changed since the last event, otherwise a `same` event. A browser ignores an event without
    /// data.
    fn update_event(&mut self, markup: String) -> Event {
        if markup == self.last_sent {
            return Event::default().event("same").data("-");
        }
        // Server-sent events cannot carry carriage returns, so send the HTML entity instead.
        let event = Event::default().event("live").data(markup.replace('\r', "&#13;"));
        self.last_sent = markup;
        event
    }
}
