//! Counts a response against its caller's budget until the connection has written its last byte.

use super::{CALL_LEN, CallBudget, Charge};
use crate::guard::AccessControl;
use crate::peer::Peer;
use crate::shares::{PageRoom, Permit};
use axum::body::{Body, HttpBody};
use axum::http::header::CONTENT_LENGTH;
use axum::response::Response;
use bytes::Bytes;
use danube_core::{Fault, Reason};
use http_body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// The size of the pieces in which a response goes to an HTTP/2 connection. The connection asks for
/// the next piece only when it can send more, which shows that the client is reading.
const PIECE_LEN: usize = 64 << 10;

/// Returns the error of a call whose response got no memory. The call may have taken effect.
pub(super) fn dropped_response(refusal: &Fault) -> Fault {
    Fault::retry(format!("the response was dropped, because {}", refusal.message))
        .because(Reason::ResponseDropped)
}

/// Returns whether a call has failed because this broker, or the one to which it was forwarded,
/// had no memory for the response.
pub fn is_dropped_response(fault: &Fault) -> bool {
    fault.reason == Reason::ResponseDropped
}

/// Data that its client has not read yet, as an iterator over its pieces. It counts against the
/// budget until the last piece is dropped.
pub struct Unread {
    rest: Bytes,
    /// The response's connection, if the watchdog must check that the client keeps reading.
    watched: Option<Peer>,
}

impl Unread {
    /// Wraps a few bytes without charging them, so that a stream can send them even if its caller
    /// has used up its share.
    pub fn uncounted(bytes: Bytes) -> Unread {
        Unread { rest: bytes, watched: None }
    }
}

impl Iterator for Unread {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.rest.is_empty() {
            return None;
        }
        let Some(peer) = &self.watched else { return Some(std::mem::take(&mut self.rest)) };
        let piece = self.rest.split_to(self.rest.len().min(PIECE_LEN));
        peer.memory().record_progress();
        Some(piece)
    }
}

/// The buffer behind an [`Unread`] response. Dropping it releases its memory reservation.
struct CountedBytes {
    bytes: Bytes,
    watched: Option<Peer>,
    _memory: Charge,
    _room: Option<PageRoom>,
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        if let Some(peer) = &self.watched {
            peer.memory().end_response();
        }
    }
}

/// Memory for a response that is not built yet.
pub struct Reservation {
    permit: Permit,
    room: PageRoom,
    /// The response length for which memory was requested. It may exceed the caller's memory limit.
    len: usize,
}

impl CallBudget {
    /// Waits until the caller's share has room for an event stream's page of `len` bytes.
    ///
    /// # Errors
    /// `Retry` if the caller's token ends first.
    pub async fn reserve(&self, access: &AccessControl, len: usize) -> Result<Reservation, Fault> {
        let account = &self.identity.responses;
        let reserving = async {
            let room = account.wait_for_page_room(CALL_LEN + len).await;
            Reservation { permit: account.take((CALL_LEN + len) as u64).await, room, len }
        };
        tokio::select! {
            biased;
            reservation = reserving => Ok(reservation),
            fault = access.token_ended(&self.identity) => Err(fault),
        }
    }

    /// Waits for an event stream's turn to encode `len` bytes of messages.
    pub async fn pace(&self, len: usize) {
        self.identity.responses.pace(len).await;
    }

    /// Charges one page of an event stream to the caller's memory budget. Returns `None` if the
    /// page fits neither `reservation` nor the free memory for the caller's streams.
    pub fn count_chunk(&self, bytes: Bytes, reservation: Option<Reservation>) -> Option<Unread> {
        let len = CALL_LEN + bytes.len();
        if let Some(allowance) = self.take_allowance(len) {
            return Some(self.unread(bytes, allowance, None));
        }
        let reservation = reservation.filter(|reservation| bytes.len() <= reservation.len);
        let Reservation { mut permit, mut room, .. } = reservation.or_else(|| {
            let account = &self.identity.responses;
            let room = account.take_page_room(len)?;
            Some(Reservation { permit: account.take_if_free(len as u64)?, room, len })
        })?;
        permit.shrink_to(len as u64);
        room.shrink_to(len);
        Some(self.unread(bytes, Charge::Pool(permit), Some(room)))
    }

    fn unread(&self, bytes: Bytes, memory: Charge, room: Option<PageRoom>) -> Unread {
        // On HTTP/1, the socket's own deadline covers a client that does not read.
        let is_watched = self.peer.is_http2() && matches!(memory, Charge::Pool(_));
        let watched = is_watched.then(|| self.peer.clone());
        if is_watched {
            self.peer.memory().begin_response();
        }
        let counted =
            CountedBytes { bytes, watched: watched.clone(), _memory: memory, _room: room };
        Unread { rest: Bytes::from_owner(counted), watched }
    }

    /// Counts an HTTP response whose body is in memory; a streamed one passes unchanged. If the
    /// response does not fit the caller's share, returns the `refusal` instead.
    pub fn count_response(
        &self,
        response: Response,
        refusal: impl FnOnce(Fault) -> Response,
    ) -> Response {
        let Some(len) = response.body().size_hint().exact() else { return response };
        // An HTTP/1 connection has only one response at a time, so a small response need not be
        // charged to the memory budget.
        if !self.peer.is_http2() && len <= CALL_LEN as u64 {
            return response;
        }
        self.count_first_chunk(response).unwrap_or_else(|fault| {
            let (mut head, body) = refusal(fault).into_parts();
            let body = self.count_body(body).unwrap_or_else(|_| {
                head.headers.remove(CONTENT_LENGTH);
                Body::empty()
            });
            Response::from_parts(head, body)
        })
    }

    /// Charges a response to the caller's memory budget. Its body must be a single chunk that is
    /// available at once.
    ///
    /// # Errors
    /// `Retry`, and not `Exhausted`, because the call may have taken effect.
    pub(super) fn count_first_chunk(&self, response: Response) -> Result<Response, Fault> {
        let (head, body) = response.into_parts();
        let body = self.count_body(body).map_err(|fault| dropped_response(&fault))?;
        Ok(Response::from_parts(head, body))
    }

    fn count_body(&self, mut body: Body) -> Result<Body, Fault> {
        if body.is_end_stream() {
            return Ok(body);
        }
        let first = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let frame = match first {
            Poll::Pending => return Ok(body),
            Poll::Ready(None) => return Ok(Body::empty()),
            Poll::Ready(Some(frame)) => {
                frame.map_err(|error| Fault::internal(error.to_string()))?
            }
        };
        let (data, trailers) = match frame.into_data() {
            Ok(bytes) => {
                let memory = self.take(&self.identity.responses, CALL_LEN + bytes.len())?;
                (self.unread(bytes, memory, None), None)
            }
            Err(trailers) => (Unread::uncounted(Bytes::new()), Some(trailers)),
        };
        Ok(Body::new(CountedBody { data, trailers, rest: body }))
    }
}

/// A body whose first frame has been taken out, as `data` or as `trailers`.
struct CountedBody {
    data: Unread,
    trailers: Option<Frame<Bytes>>,
    rest: Body,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.data.next().map(Frame::data).or_else(|| self.trailers.take()) {
            Some(frame) => Poll::Ready(Some(Ok(frame))),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.data.rest.is_empty() && self.trailers.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.rest.size_hint().exact() {
            Some(len) => SizeHint::with_exact(len + self.data.rest.len() as u64),
            None => SizeHint::default(),
        }
    }
}
