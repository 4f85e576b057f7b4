//! Both ends of a session: gRPC with the client's frames read from the body piece by piece and written to it
//! so. What messages there are is neither gathered on the way in nor copied on the way out.
//!
//! gRPC's framing is five bytes before each message: a flag for compression and the length, high
//! byte first (source: "gRPC over HTTP2", the protocol's specification).
//!
//! Law: on the wire this is an ordinary gRPC stream; no length in it makes this hold more than the
//! largest frame.

use super::chunks::Chunks;
use super::codec::{FrameCoder, damaged};
use super::consume::ConsumeCoder;
use super::{BrokerFrame, ClientFrame, ConsumeResponse};
use crate::proto::stream::ConsumeRequest;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Ready, poll_fn, ready};
use std::pin::Pin;
use std::task::{self, Context, Poll};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{EncodeBody, Encoder, SingleMessageCompressionOverride, Streaming};
use tonic::codegen::http::request::Parts;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{BoxStream, Service, StdError, http};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::server::NamedService;
use tonic::{Code, Request, Response, Status};

/// Bytes of gRPC's framing.
const PREFIX_LEN: usize = 5;
/// Messages from this size on are pieces of their own, in bytes: below it a copy costs less than a
/// frame more.
const SHARE_MIN: usize = 4 << 10;
const SERVICE: &str = "danube.stream.v1.Stream";
const PATH: &str = "/danube.stream.v1.Stream/Session";
const PUBLISH_PATH: &str = "/danube.stream.v1.Stream/Publish";
const CONSUME_PATH: &str = "/danube.stream.v1.Stream/Consume";

/// What the client of one session says.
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

    /// The next frame; `None` when the client has ended the session.
    ///
    /// # Errors
    /// What is wrong with the stream, or why it broke.
    pub async fn next(&mut self) -> Result<Option<ClientFrame>, Status> {
        loop {
            if let Some(frame) = self.framed()? {
                let decoded = ClientFrame::decode(frame);
                return decoded.map(Some).map_err(|broken| damaged("ClientFrame", broken));
            }
            match poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await {
                Some(Ok(frame)) => {
                    // Trailers say nothing in this direction.
                    frame.into_data().into_iter().for_each(|data| self.chunks.push(data));
                }
                // A client that goes away.
                Some(Err(status)) if status.code() == Code::Cancelled => return Ok(None),
                Some(Err(status)) => return Err(status),
                None if self.chunks.has_remaining() => {
                    return Err(Status::internal("the stream ends within a frame"));
                }
                None => return Ok(None),
            }
        }
    }

    /// The first frame, if all of it is there.
    fn framed(&mut self) -> Result<Option<Chunks>, Status> {
        let mut prefix = [0; PREFIX_LEN];
        if self.chunks.copy_front(&mut prefix) < PREFIX_LEN {
            return Ok(None);
        }
        let [flag, len @ ..] = prefix;
        if flag != 0 {
            return Err(Status::unimplemented("a compressed frame; send it as it is"));
        }
        let len = u32::from_be_bytes(len) as usize;
        if len > self.len_max {
            let max = self.len_max;
            return Err(Status::out_of_range(format!(
                "a frame of `{len}` bytes; {max} is the most, send several"
            )));
        }
        if self.chunks.remaining() < PREFIX_LEN + len {
            return Ok(None);
        }
        self.chunks.advance(PREFIX_LEN);
        Ok(Some(self.chunks.split_to(len)))
    }
}

/// Who serves sessions.
pub trait Serve: Clone + Send + Sync + 'static {
    /// What the broker says.
    type Frames: Stream<Item = Result<BrokerFrame, Status>> + Send + 'static;

    /// Begins the session that `request` asks for.
    ///
    /// # Errors
    /// Why not.
    fn session(&self, request: &Parts, incoming: ClientFrames) -> Result<Self::Frames, Status>;

    /// Starts a `Publish` stream. Its requests and responses are encoded as frames that have producer
    /// fields only.
    ///
    /// # Errors
    /// Why the call is refused.
    fn publish(&self, _: &Parts, _: ClientFrames) -> Result<BoxStream<BrokerFrame>, Status> {
        Err(Status::unimplemented("this server has no `Publish`; use `Session`"))
    }

    /// Starts a `Consume` stream.
    ///
    /// # Errors
    /// Why the call is refused.
    fn consume(
        &self,
        _: &Parts,
        _: Streaming<ConsumeRequest>,
    ) -> Result<BoxStream<ConsumeResponse>, Status> {
        Err(Status::unimplemented("this server has no `Consume`; use `Session`"))
    }
}

/// The service `danube.stream.v1.Stream`.
#[derive(Debug, Clone)]
pub struct SessionServer<S> {
    serve: S,
    len_max: usize,
}

impl<S: Serve> SessionServer<S> {
    /// A service that takes no larger frame than `len_max` bytes.
    pub fn new(serve: S, len_max: usize) -> SessionServer<S> {
        SessionServer { serve, len_max }
    }
}

impl<S> NamedService for SessionServer<S> {
    const NAME: &'static str = SERVICE;
}

impl<S: Serve> Service<http::Request<Body>> for SessionServer<S> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (head, body) = request.into_parts();
        let (serve, len_max) = (&self.serve, self.len_max);
        ready(Ok(match head.uri.path() {
            PATH => respond(FrameCoder, serve.session(&head, ClientFrames::new(body, len_max))),
            PUBLISH_PATH => {
                respond(FrameCoder, serve.publish(&head, ClientFrames::new(body, len_max)))
            }
            CONSUME_PATH => {
                let requests = Streaming::new_request(ConsumeCoder, body, None, Some(len_max));
                respond(ConsumeCoder, serve.consume(&head, requests))
            }
            _ => Status::unimplemented("the service has `Session`, `Publish` and `Consume`")
                .into_http(),
        }))
    }
}

/// Turns a stream of responses, or the refusal of the call, into the HTTP response.
fn respond<E, S>(encoder: E, responses: Result<S, Status>) -> http::Response<Body>
where
    E: Encoder<Error = Status> + Send + 'static,
    S: Stream<Item = Result<E::Item, Status>> + Send + 'static,
{
    let responses = match responses {
        Ok(responses) => responses,
        Err(refused) => return refused.into_http(),
    };
    let compression = SingleMessageCompressionOverride::default();
    let body = EncodeBody::new_server(encoder, responses, None, compression, None);
    let mut response = http::Response::new(Body::new(body));
    response.headers_mut().insert(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Opens a session over `channel`.
///
/// # Errors
/// That the broker cannot be reached, or refuses the session.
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
    Ok(Response::new(match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => return Err(status),
        Some(_) => Streaming::new_empty(FrameCoder, response.into_body()),
        None => {
            let (body, len_max) = (response.into_body(), Some(frame_len_max));
            Streaming::new_response(FrameCoder, body, status, None, len_max)
        }
    }))
}

/// Frames as the body of a stream.
struct FrameBody<S> {
    frames: Pin<Box<S>>,
    /// Of the frame that is being sent.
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

/// A frame as it goes over the wire, in one piece.
///
/// # Errors
/// It has over 4 GiB.
pub fn encode(frame: &ClientFrame) -> Result<Bytes, Status> {
    let pieces = pieces(frame)?;
    Ok(match <[Bytes; 1]>::try_from(pieces) {
        Ok([piece]) => piece,
        Err(pieces) => pieces.concat().into(),
    })
}

/// A frame with gRPC's framing, the messages of large batches as they are.
fn pieces(frame: &ClientFrame) -> Result<Vec<Bytes>, Status> {
    let len = frame.encoded_len();
    let prefix = u32::try_from(len).map_err(|_| Status::out_of_range("a frame of over 4 GiB"))?;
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
