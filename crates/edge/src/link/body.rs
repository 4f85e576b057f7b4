//! Splits a request body into small HTTP/2 frames.
//!
//! A broker pings a client from which it has received no complete frame for 20 s. On a slow link,
//! the reply to that ping would queue behind a large frame and arrive too late.

use bytes::Bytes;
use http_body::Frame;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;

const FRAME_LEN_MAX: usize = 16 << 10;

pub(super) fn in_small_frames(request: http::Request<Body>) -> http::Request<Body> {
    request.map(|body| Body::new(SmallFrames { body, rest: Bytes::new() }))
}

struct SmallFrames {
    body: Body,
    rest: Bytes,
}

impl http_body::Body for SmallFrames {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        while self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                // A request has no trailers.
                Some(Ok(frame)) => self.rest = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let len = self.rest.len().min(FRAME_LEN_MAX);
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(len)))))
    }
}
