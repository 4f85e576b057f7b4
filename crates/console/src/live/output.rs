//! Streams a task's output to its console page, as changes to the text of each named part of that
//! output.

use super::{admit, respond};
use crate::display::sentence;
use crate::model::TaskOutput;
use crate::pages::OutputQuery;
use crate::problem::ConsoleError;
use crate::request::PageRequest;
use crate::state::ConsoleState;
use axum::http::StatusCode;
use axum::response::Response;
use axum::response::sse::Event;
use danube_ops::text::{escape_line, escape_lines};
use futures::stream;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two updates, which limits the load of a task that emits all the time.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
const WAIT: Duration = Duration::from_secs(30);

struct Reader {
    shared: Arc<ConsoleState>,
    query: OutputQuery,
    /// The result of the initial read, which validated the request. It is kept until it is sent as
    /// the first event.
    first: Option<Result<TaskOutput, ConsoleError>>,
    has_ended: bool,
    _permit: Box<dyn Send + Sync>,
}

/// Starts a stream of `output` events. A failure ends it with the event `over`, or with `retry` if
/// the failure may be transient.
///
/// # Errors
/// Fails if the user is not signed in, or the limit on concurrent streams is reached.
pub(crate) async fn stream_output(
    shared: Arc<ConsoleState>,
    request: &PageRequest,
) -> Result<Response, ConsoleError> {
    let query = OutputQuery {
        task: request.query("id").unwrap_or_default().to_owned(),
        subscription: request.query("subscription").map(str::to_owned),
        after: request.query("after").map(str::to_owned),
    };
    let first = match query.read(&shared, Duration::ZERO).await {
        Err(problem) if problem.status == StatusCode::UNAUTHORIZED => return Err(problem),
        first => Some(first),
    };
    let permit = admit(&shared)?;
    let reader = Reader { shared, query, first, has_ended: false, _permit: permit };
    Ok(respond(stream::unfold(reader, Reader::next)))
}

impl Reader {
    async fn next(mut self) -> Option<(Result<Event, Infallible>, Reader)> {
        if self.has_ended {
            return None;
        }
        let read = match self.first.take() {
            Some(first) => first,
            None => self.shared.stopping.run_until_cancelled(self.read()).await?,
        };
        let event = match read {
            Ok(output) => {
                self.has_ended = output.has_ended;
                self.query.after = Some(output.last_event.clone());
                update(&output)
            }
            Err(problem) => {
                self.has_ended = true;
                let lasts = [StatusCode::BAD_REQUEST, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND];
                let name = if lasts.contains(&problem.status) { "over" } else { "retry" };
                Event::default().event(name).data(escape_line(&sentence(&problem.message)))
            }
        };
        Some((Ok(event), self))
    }

    async fn read(&self) -> Result<TaskOutput, ConsoleError> {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        self.query.read(&self.shared, WAIT).await
    }
}

/// Builds an `output` event, with its text escaped in the same way as the text of a page.
fn update(output: &TaskOutput) -> Event {
    let parts = output.parts.iter().map(|part| {
        json!({
            "name": part.name,
            "heading": escape_line(&part.name),
            "begins": part.begins,
            "text": escape_lines(&part.text),
        })
    });
    let data = json!({
        "parts": parts.collect::<Vec<_>>(),
        "is_partial": output.has_gap || output.is_truncated,
        "after": output.last_event,
        "has_ended": output.has_ended,
    });
    Event::default().event("output").data(data.to_string())
}
