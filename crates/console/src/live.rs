//! Live page updates through server-sent events.
//!
//! A page's live section is rendered again every two seconds and sent if it changed. The number of
//! streams is limited. A stream ends when the browser disconnects or the broker stops, and nothing
//! runs without one.

use crate::problem::Problem;
use crate::request::Request;
use crate::state::Shared;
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
const PAUSE: Duration = Duration::from_secs(2);

/// The state of one live update stream.
struct Viewer {
    shared: Arc<Shared>,
    request: Request,
    shown: String,
    is_over: bool,
    _permit: OwnedSemaphorePermit,
}

/// Starts a stream of updates to the live section of the requested page.
///
/// # Errors
/// The stream limit is reached, or the page has no live section.
pub(crate) async fn follow(shared: Arc<Shared>, request: Request) -> Result<Response, Problem> {
    let permit = Arc::clone(&shared.viewers).try_acquire_owned().map_err(|_| {
        Problem::busy(format!(
            "live updates are unavailable: the limit of {VIEWERS_MAX} live pages is reached"
        ))
        .next("reload the page to see current data")
    })?;
    let page = crate::pages::show(&shared, &request).await?;
    if page.live.is_none() {
        return Err(Problem::not_found("this page has no live updates"));
    }
    let viewer = Viewer { shared, request, shown: String::new(), is_over: false, _permit: permit };
    let events = stream::unfold(viewer, Viewer::next);
    Ok(Sse::new(events)
        .keep_alive(KeepAlive::new().interval(Duration::from_secs(15)))
        .into_response())
}

impl Viewer {
    /// Waits for the next update event. Returns `None` after the page failed to render or when the
    /// broker stops.
    async fn next(mut self) -> Option<(Result<Event, Infallible>, Viewer)> {
        if self.is_over {
            return None;
        }
        // Sleep first: the browser already has a recent rendering.
        tokio::select! {
            () = self.shared.stopping.cancelled() => return None,
            () = tokio::time::sleep(PAUSE) => {}
        }
        let event = match crate::pages::show(&self.shared, &self.request).await {
            Ok(page) => self.told(page.live.map(crate::visible::html).unwrap_or_default()),
            Err(problem) => {
                self.is_over = true;
                Event::default().event("over").data(problem.message.replace(['\r', '\n'], " "))
            }
        };
        Some((Ok(event), self))
    }

    /// Returns a `live` event with `markup` if it changed since the last event, otherwise a `same`
    /// event.
    fn told(&mut self, markup: String) -> Event {
        if markup == self.shown {
            return Event::default().event("same").data("");
        }
        // Server-sent events cannot carry carriage returns, so send the HTML entity instead.
        let event = Event::default().event("live").data(markup.replace('\r', "&#13;"));
        self.shown = markup;
        event
    }
}
