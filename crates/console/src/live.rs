//! Live page updates through server-sent events.
//!
//! A page's live section is rendered again every two seconds and sent if it changed. The number of
//! streams is limited. A stream ends when the browser disconnects or the broker stops, and nothing
//! runs without one.

use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::response::IntoResponse;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures::stream;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Maximum number of concurrent live update streams.
pub(crate) const VIEWERS_MAX: usize = 32;
/// Time between two renderings of a page's live section.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The state of one live update stream.
struct Viewer {
    shared: Arc<ConsoleState>,
    request: PageRequest,
    last_sent: String,
    has_ended: bool,
    _permit: OwnedSemaphorePermit,
}

/// Starts a stream of updates to the live section of the requested page.
///
/// # Errors
/// The stream limit is reached, or the page has no live section.
pub(crate) async fn stream_updates(
    shared: Arc<ConsoleState>,
    request: PageRequest,
) -> Result<Response, ConsoleError> {
    let permit = Arc::clone(&shared.viewers).try_acquire_owned().map_err(|_| {
        ConsoleError::busy(format!(
            "live updates are unavailable: the limit of {VIEWERS_MAX} live pages is reached"
        ))
        .with_remedy("reload the page to see current data")
    })?;
    let page = crate::pages::show(&shared, &request).await?;
    if page.live.is_none() {
        return Err(ConsoleError::not_found("this page has no live updates"));
    }
    let viewer =
        Viewer { shared, request, last_sent: String::new(), has_ended: false, _permit: permit };
    let events = stream::unfold(viewer, Viewer::next);
    Ok(Sse::new(events)
        .keep_alive(KeepAlive::new().interval(Duration::from_secs(15)))
        .into_response())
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
            () = tokio::time::sleep(REFRESH_INTERVAL) => {}
        }
        let event = match crate::pages::show(&self.shared, &self.request).await {
            Ok(page) => self.update_event(page.live.map(crate::sanitize::html).unwrap_or_default()),
            Err(problem) => {
                self.has_ended = true;
                Event::default().event("over").data(problem.message.replace(['\r', '\n'], " "))
            }
        };
        Some((Ok(event), self))
    }

    /// Returns a `live` event with `markup` if it changed since the last event, otherwise a `same`
    /// event.
    fn update_event(&mut self, markup: String) -> Event {
        if markup == self.last_sent {
            return Event::default().event("same").data("");
        }
        // Server-sent events cannot carry carriage returns, so send the HTML entity instead.
        let event = Event::default().event("live").data(markup.replace('\r', "&#13;"));
        self.last_sent = markup;
        event
    }
}
