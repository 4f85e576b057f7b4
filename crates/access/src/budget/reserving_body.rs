//! Reserves memory for the gRPC messages of another broker as soon as they announce their length.

use super::message_stream::Framing;
use axum::body::HttpBody;
use bytes::Bytes;
use danube_core::Fault;
use danube_wire::status::to_status;
use http_body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::Status;

/// A chunk that has just arrived.
pub(super) struct Chunk {
    pub len: usize,
    /// If the chunk ends in the middle of a gRPC message, that message's announced length.
    /// Otherwise 0.
    pub announced_len: usize,
}

/// A body that calls `reserve` for each chunk, and fails with its error.
pub(super) struct ReservingBody<B, F> {
    body: B,
    framing: Framing,
    reserve: F,
}

impl<B, F: FnMut(Chunk) -> Result<(), Fault>> ReservingBody<B, F> {
    pub(super) fn new(body: B, reserve: F) -> ReservingBody<B, F> {
        ReservingBody { body, framing: Framing::default(), reserve }
    }
}

impl<B, F> HttpBody for ReservingBody<B, F>
where
    B: HttpBody<Data = Bytes, Error = Status> + Unpin,
    F: FnMut(Chunk) -> Result<(), Fault> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(bytes) = frame.data_ref()
        {
            self.framing.advance(bytes);
            let announced_len = self.framing.incomplete_len().unwrap_or(0);
            let chunk = Chunk { len: bytes.len(), announced_len };
            (self.reserve)(chunk).map_err(|fault| to_status(&fault))?;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
