//! The gRPC transport of a native stream, for both client and server. Client frames are read from
//! and written to the HTTP/2 body in chunks, so that message data is not copied.
//!
//! On the wire this is an ordinary gRPC stream. Each frame has a five-byte prefix: a compression
//! flag and a big-endian length (see the specification "gRPC over HTTP2"). A length above the frame
//! limit is rejected before the frame is buffered.

use super::chunks::Chunks;
use super::codec::{FrameCoder, malformed_status};
use super::{BrokerFrame, ClientFrame};
use crate::stream_body::StreamBody;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Ready, poll_fn, ready};
use std::pin::Pin;
use std::task::{self, Context, Poll};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::Streaming;
use tonic::codegen::http::request::Parts;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{Service, StdError, http};
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::server::NamedService;
use tonic::{Code, Request, Response, Status};

/// Length of the gRPC message prefix, in bytes.
const PREFIX_LEN: usize = 5;
/// Minimum size, in bytes, at which a batch of messages is passed to HTTP/2 by reference instead of
/// being copied into the frame buffer. Below it, a copy is cheaper than an extra HTTP/2 frame.
const SHARE_MIN: usize = 4 << 10;
const SERVICE: &str = "danube.stream.v1.Stream";
const PATH: &str = "/danube.stream.v1.Stream/Session";

/// The frames that the broker receives from the client of one stream.
#[derive(Debug)]
pub struct ClientFrames {
    body: Body,
    chunks: Chunks,
    len_max: usize,
}

impl ClientFrames {
    fn new(body: Body, len_max: usize) -> ClientFrames {
        ClientFrames { body, chunks: Chunks::default(), len_max }
    }

    /// Returns the next frame, or `None` when the client has ended the stream.
    ///
    /// # Errors
    /// The frame is malformed, compressed or too large, or the connection failed.
    pub async fn next(&mut self) -> Result<Option<ClientFrame>, Status> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return ClientFrame::decode(frame)
                    .map(Some)
                    .map_err(|malformed| malformed_status("ClientFrame", malformed));
            }
            match poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await {
                Some(Ok(frame)) => {
                    // Ignore trailers, which requests do not use.
                    frame.into_data().into_iter().for_each(|data| self.chunks.push(data));
                }
                // The client disconnected.
                Some(Err(status)) if status.code() == Code::Cancelled => return Ok(None),
                Some(Err(status)) => return Err(status),
                None if self.chunks.has_remaining() => {
                    return Err(Status::internal("the stream ends within a frame"));
                }
                None => return Ok(None),
            }
        }
    }

    /// Removes and returns the next frame if it has been received completely.
    fn take_frame(&mut self) -> Result<Option<Chunks>, Status> {
        let mut prefix = [0; PREFIX_LEN];
        if self.chunks.copy_front(&mut prefix) < PREFIX_LEN {
            return Ok(None);
        }
        let [flag, len @ ..] = prefix;
        if flag != 0 {
            return Err(Status::unimplemented(
                "compressed frames are not supported; disable compression for this stream",
            ));
        }
        let len = u32::from_be_bytes(len) as usize;
        if len > self.len_max {
            let max = self.len_max;
            return Err(Status::out_of_range(format!(
                "frame of `{len}` bytes exceeds the limit of {max}; split it into several \
                 frames"
            )));
        }
        if self.chunks.remaining() < PREFIX_LEN + len {
            return Ok(None);
        }
        self.chunks.advance(PREFIX_LEN);
        Ok(Some(self.chunks.split_to(len)))
    }
}

/// The broker-side handler of the service `danube.stream.v1.Stream`.
pub trait StreamHandler: Clone + Send + Sync + 'static {
    /// The frames that the broker sends on a stream.
    type Frames: Stream<Item = Result<BrokerFrame, Status>> + Send + 'static;

    /// Handles a call of the `Session` RPC, and returns the stream of frames to send to the client.
    ///
    /// # Errors
    /// The status with which the call is rejected.
    fn session(&self, request: &Parts, incoming: ClientFrames) -> Result<Self::Frames, Status>;

    /// Returns the response headers of an accepted stream.
    fn stream_metadata(&self) -> MetadataMap {
        MetadataMap::new()
    }
}

/// The gRPC server of the service `danube.stream.v1.Stream`.
#[derive(Debug, Clone)]
pub struct NativeStreamServer<S> {
    serve: S,
    len_max: usize,
}

impl<S: StreamHandler> NativeStreamServer<S> {
    /// Creates a server that rejects frames larger than `len_max` bytes.
    pub fn new(serve: S, len_max: usize) -> NativeStreamServer<S> {
        NativeStreamServer { serve, len_max }
    }
}

impl<S> NamedService for NativeStreamServer<S> {
    const NAME: &'static str = SERVICE;
}

impl<S: StreamHandler> Service<http::Request<Body>> for NativeStreamServer<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (head, body) = request.into_parts();
        if head.uri.path() != PATH {
            let unknown = Status::unimplemented("unknown method; this service has only `Session`");
            return ready(Ok(unknown.into_http()));
        }
        let frames = match self.serve.session(&head, ClientFrames::new(body, self.len_max)) {
            Ok(frames) => frames,
            Err(refused) => return ready(Ok(refused.into_http())),
        };
        let mut response =
            http::Response::new(Body::new(StreamBody::new(FrameCoder, frames, None)));
        response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
        response.headers_mut().extend(self.serve.stream_metadata().into_headers());
        ready(Ok(response))
    }
}

/// Opens a native stream on `channel` and returns the broker's frames.
///
/// # Errors
/// The broker is unreachable or rejects the stream.
pub async fn open<T, S>(
    channel: &mut T,
    request: Request<S>,
    frame_len_max: usize,
) -> Result<Response<Streaming<BrokerFrame>>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: http_body::Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as http_body::Body>::Error: Into<StdError>,
    S: Stream<Item = ClientFrame> + Send + 'static,
{
    let (metadata, extensions, frames) = request.into_parts();
    let body = FrameBody { frames: Box::pin(frames), pieces: VecDeque::new() };
    let mut request = http::Request::new(Body::new(body));
    *request.method_mut() = http::Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    *request.uri_mut() = http::Uri::from_static(PATH);
    *request.headers_mut() = metadata.into_headers();
    *request.extensions_mut() = extensions;
    let trailers = http::HeaderValue::from_static("trailers");
    request.headers_mut().insert(http::header::TE, trailers);
    request.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    let from_error = |error: T::Error| Status::from_error(error.into());
    poll_fn(|context| channel.poll_ready(context)).await.map_err(from_error)?;
    let response = channel.call(request).await.map_err(from_error)?;
    let status = response.status();
    let metadata = MetadataMap::from_headers(response.headers().clone());
    let frames = match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => return Err(status),
        Some(_) => Streaming::new_empty(FrameCoder, response.into_body()),
        None => {
            let body = response.into_body();
            let len_max = Some(frame_len_max);
            Streaming::new_response(FrameCoder, body, status, None, len_max)
        }
    };
    Ok(Response::from_parts(metadata, frames, http::Extensions::new()))
}

/// An HTTP request body that encodes a stream of client frames.
struct FrameBody<S> {
    frames: Pin<Box<S>>,
    /// The unsent chunks of the current frame.
    pieces: VecDeque<Bytes>,
}

impl<S: Stream<Item = ClientFrame>> http_body::Body for FrameBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(piece) = self.pieces.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(piece))));
            }
            let Some(frame) = task::ready!(self.frames.as_mut().poll_next(context)) else {
                return Poll::Ready(None);
            };
            self.pieces = pieces(&frame)?.into();
        }
    }
}

/// Encodes a frame with its gRPC prefix into one contiguous buffer.
///
/// # Errors
/// The frame exceeds 4 GiB.
pub fn encode(frame: &ClientFrame) -> Result<Bytes, Status> {
    let pieces = pieces(frame)?;
    Ok(match <[Bytes; 1]>::try_from(pieces) {
        Ok([piece]) => piece,
        Err(pieces) => pieces.concat().into(),
    })
}

/// Encodes a frame with its gRPC prefix as a list of chunks. Large batches are shared instead of
/// copied.
fn pieces(frame: &ClientFrame) -> Result<Vec<Bytes>, Status> {
    let len = frame.encoded_len();
    let prefix = u32::try_from(len)
        .map_err(|_| Status::out_of_range("frame exceeds the gRPC limit of 4 GiB"))?;
    let lens = frame.batches.iter().map(|batch| batch.messages.bytes().len());
    let shared: usize = lens.filter(|len| *len >= SHARE_MIN).sum();
    let mut head = BytesMut::with_capacity(PREFIX_LEN + len - shared);
    head.put_u8(0);
    head.put_u32(prefix);
    let mut pieces = Vec::new();
    frame.write_shared(&mut head, SHARE_MIN, &mut |head, messages| {
        pieces.push(head.split().freeze());
        pieces.push(messages.clone());
    });
    if !head.is_empty() {
        pieces.push(head.freeze());
    }
    Ok(pieces)
}

#[cfg(test)]
mod tests;
