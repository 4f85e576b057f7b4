//! The shared implementation behind the gRPC clients and servers that `build.rs` generates.
//!
//! tonic's generated code is monomorphized for each request and response type, and there are more
//! than a hundred methods. Here unary calls share one codec that works on bytes, so most of the
//! code is compiled once. Messages are still encoded directly into the send buffer and decoded from
//! the receive buffer.

use crate::connect::Channel;
use crate::stream_body::StreamBody;
use bytes::{Buf, Bytes};
pub use prost::Message;
use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::mpsc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{
    Codec, CompressionEncoding, DecodeBuf, Decoder, EnabledCompressionEncodings, EncodeBuf,
    Encoder, Streaming,
};
use tonic::codegen::StdError;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::http::{Request as HttpRequest, Response as HttpResponse, Uri};
use tonic::codegen::tokio_stream::{self, Stream};
use tonic::server::UnaryService;
use tonic::{GrpcMethod, Request, Response, Status};
use tonic_prost::ProstCodec;

/// An object-safe protobuf message that can be sent as a request or a response.
pub trait Outgoing: Send + Sync {
    /// Encodes the message into the send buffer.
    ///
    /// # Errors
    /// The buffer has insufficient capacity.
    fn write(&self, to: &mut EncodeBuf<'_>) -> Result<(), prost::EncodeError>;
    /// Encodes the message into a new buffer, for embedding in another message.
    fn encoded(&self) -> Bytes;
}

impl<T: Message> Outgoing for T {
    fn write(&self, to: &mut EncodeBuf<'_>) -> Result<(), prost::EncodeError> {
        self.encode(to)
    }

    fn encoded(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}

type Boxed = Box<dyn Outgoing>;
type ResponseFuture<T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send>>;

/// A codec that encodes any [`Outgoing`] message and leaves received messages undecoded.
#[derive(Debug, Default, Clone, Copy)]
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Boxed;
    type Decode = Bytes;
    type Encoder = BytesCodec;
    type Decoder = BytesCodec;

    fn encoder(&mut self) -> BytesCodec {
        BytesCodec
    }

    fn decoder(&mut self) -> BytesCodec {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Boxed;
    type Error = Status;

    fn encode(&mut self, message: Boxed, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(to).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Decodes a message, such as a response returned by [`Client::forward`].
///
/// # Errors
/// `INTERNAL` if the bytes are not a valid `T`.
pub fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, Status> {
    T::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// The channel and call settings that every generated gRPC client wraps.
#[derive(Debug, Clone)]
pub struct Client<C = Channel>(tonic::client::Grpc<C>);

impl<C> Client<C>
where
    C: GrpcService<Body>,
    C::ResponseBody: http_body::Body<Data = Bytes> + Send + 'static,
    <C::ResponseBody as http_body::Body>::Error: Into<StdError>,
{
    /// Creates a client on `channel`.
    pub fn new(channel: C) -> Self {
        Client(tonic::client::Grpc::new(channel))
    }

    /// Creates a client whose requests have the scheme and authority of `origin`.
    pub fn with_origin(channel: C, origin: Uri) -> Self {
        Client(tonic::client::Grpc::with_origin(channel, origin))
    }

    /// Sets the maximum size of a response that the client accepts, in bytes.
    #[must_use]
    pub fn max_decoding_message_size(self, limit: usize) -> Self {
        Client(self.0.max_decoding_message_size(limit))
    }

    /// Sets the maximum size of a request that the client sends, in bytes.
    #[must_use]
    pub fn max_encoding_message_size(self, limit: usize) -> Self {
        Client(self.0.max_encoding_message_size(limit))
    }

    /// Enables compression of the client's requests with `encoding`.
    #[must_use]
    pub fn send_compressed(self, encoding: CompressionEncoding) -> Self {
        Client(self.0.send_compressed(encoding))
    }

    /// Allows the server to compress its responses with `encoding`.
    #[must_use]
    pub fn accept_compressed(self, encoding: CompressionEncoding) -> Self {
        Client(self.0.accept_compressed(encoding))
    }

    /// Calls the unary method `path`.
    ///
    /// # Errors
    /// The server's error status, or a transport error.
    pub async fn call<R, T>(
        &mut self,
        path: &'static str,
        request: Request<R>,
    ) -> Result<Response<T>, Status>
    where
        R: Message + 'static,
        T: Message + Default,
    {
        let request = with_method(path, request.map(|message| Box::new(message) as Boxed));
        // Box the future to keep the callers' futures small.
        let response = Box::pin(self.forward(path, request)).await?;
        let (metadata, bytes, extensions) = response.into_parts();
        Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
    }

    /// Calls the unary method `path` and returns the response undecoded, for forwarding.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn forward(
        &mut self,
        path: &'static str,
        request: Request<Box<dyn Outgoing>>,
    ) -> Result<Response<Bytes>, Status> {
        self.ready().await?;
        self.0.unary(request, PathAndQuery::from_static(path), BytesCodec).await
    }

    /// Calls the server-streaming method `path` and returns the responses undecoded, for
    /// forwarding.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn forward_stream(
        &mut self,
        path: &'static str,
        request: Request<Box<dyn Outgoing>>,
    ) -> Result<Response<Streaming<Bytes>>, Status> {
        self.ready().await?;
        self.0.server_streaming(request, PathAndQuery::from_static(path), BytesCodec).await
    }

    /// Calls the server-streaming method `path`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn stream<R, T>(
        &mut self,
        path: &'static str,
        request: Request<R>,
    ) -> Result<Response<Streaming<T>>, Status>
    where
        R: Message + 'static,
        T: Message + Default + 'static,
    {
        self.ready().await?;
        let codec = ProstCodec::<R, T>::default();
        self.0
            .server_streaming(with_method(path, request), PathAndQuery::from_static(path), codec)
            .await
    }

    /// Calls the bidirectional streaming method `path`.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    pub async fn duplex<R, T>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item = R> + Send + 'static>,
    ) -> Result<Response<Streaming<T>>, Status>
    where
        R: Message + 'static,
        T: Message + Default + 'static,
    {
        self.ready().await?;
        let codec = ProstCodec::<R, T>::default();
        self.0.streaming(with_method(path, request), PathAndQuery::from_static(path), codec).await
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.0.ready().await;
        ready.map_err(|error| {
            Status::unknown(format!("the connection is not ready: {}", error.into()))
        })
    }
}

/// Attaches the gRPC service and method name to a request, so that interceptors can read them.
fn with_method<T>(path: &'static str, mut request: Request<T>) -> Request<T> {
    if let Some((service, method)) = path.trim_start_matches('/').split_once('/') {
        request.extensions_mut().insert(GrpcMethod::new(service, method));
    }
    request
}

/// A type-erased handler for a single unary call.
pub struct Handler(Box<dyn FnOnce(Request<Bytes>) -> ResponseFuture<Boxed> + Send>);

/// Wraps a typed async function as a [`Handler`] that decodes the request and encodes the response.
pub fn handler<R, T, F>(handle: impl FnOnce(Request<R>) -> F + Send + 'static) -> Handler
where
    R: Message + Default + 'static,
    T: Message + 'static,
    F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
{
    Handler(Box::new(|request| {
        let (metadata, extensions, bytes) = request.into_parts();
        match decode(bytes) {
            Ok(message) => {
                let response = handle(Request::from_parts(metadata, extensions, message));
                Box::pin(
                    async move { Ok(response.await?.map(|message| Box::new(message) as Boxed)) },
                )
            }
            Err(status) => Box::pin(ready(Err(status))),
        }
    }))
}

/// Adapts a [`Handler`] to tonic's `UnaryService`, which tonic calls exactly once.
struct OneShotService(Option<Handler>);

impl UnaryService<Bytes> for OneShotService {
    type Response = Boxed;
    type Future = ResponseFuture<Boxed>;

    fn call(&mut self, request: Request<Bytes>) -> ResponseFuture<Boxed> {
        match self.0.take() {
            Some(Handler(handle)) => handle(request),
            None => Box::pin(ready(Err(Status::internal(
                "internal error: the handler of a unary call was invoked twice",
            )))),
        }
    }
}

/// The response future of a generated gRPC server.
pub type Served = Pin<Box<dyn Future<Output = Result<HttpResponse<Body>, Infallible>> + Send>>;

/// Serves a unary call with `handler`, or responds with `UNIMPLEMENTED` if it is `None`. Requests
/// larger than `limit` bytes are rejected.
pub fn serve(handler: Option<Handler>, request: HttpRequest<Body>, limit: Option<usize>) -> Served {
    let options = ServerOptions { max_decoding_message_size: limit, ..ServerOptions::default() };
    options.unary(handler, request)
}

/// The compression and message size settings of a generated gRPC server.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ServerOptions {
    pub(crate) accept_compressed: EnabledCompressionEncodings,
    pub(crate) send_compressed: EnabledCompressionEncodings,
    pub(crate) max_decoding_message_size: Option<usize>,
    pub(crate) max_encoding_message_size: Option<usize>,
}

impl ServerOptions {
    fn grpc<C: Codec>(self, codec: C) -> tonic::server::Grpc<C> {
        let decoding = self.max_decoding_message_size;
        let encoding = self.max_encoding_message_size;
        tonic::server::Grpc::new(codec)
            .apply_compression_config(self.accept_compressed, self.send_compressed)
            .apply_max_message_size_config(decoding, encoding)
    }

    /// Serves a unary call; without a handler the status is `UNIMPLEMENTED`.
    pub(crate) fn unary<B>(self, handler: Option<Handler>, request: HttpRequest<B>) -> Served
    where
        B: http_body::Body<Error: Into<StdError> + Send> + Send + 'static,
    {
        Box::pin(async move {
            let Some(handler) = handler else { return Ok(Status::unimplemented("").into_http()) };
            Ok(self.grpc(BytesCodec).unary(OneShotService(Some(handler)), request).await)
        })
    }

    /// Serves a call with one request and a stream of responses.
    pub(crate) fn server_streaming<C, B, F, S>(
        self,
        mut codec: C,
        request: HttpRequest<B>,
        mut method: impl FnMut(Request<C::Decode>) -> F + Send + 'static,
    ) -> Served
    where
        C: Codec<Encoder: Clone> + Send + 'static,
        B: http_body::Body<Error: Into<StdError> + Send> + Send + 'static,
        F: Future<Output = Result<Response<S>, Status>> + Send + 'static,
        S: Stream<Item = Result<C::Encode, Status>> + Send + 'static,
    {
        // tonic only reads the request and builds the response's headers. The response stream is
        // passed out through this channel, so that it bypasses tonic's body.
        let (stream_tx, stream_rx) = mpsc::sync_channel::<S>(1);
        let head_only = Method(move |request: Request<C::Decode>| {
            let responding = method(request);
            let stream_tx = stream_tx.clone();
            async move {
                Ok::<_, Status>(responding.await?.map(|stream| {
                    drop(stream_tx.try_send(stream));
                    tokio_stream::empty::<Result<C::Encode, Status>>()
                }))
            }
        });
        Box::pin(async move {
            let encoder = codec.encoder();
            let mut response = self.grpc(codec).server_streaming(head_only, request).await;
            if let Ok(stream) = stream_rx.try_recv() {
                let body = StreamBody::new(encoder, stream, self.max_encoding_message_size);
                *response.body_mut() = Body::new(body);
            }
            Ok(response)
        })
    }

    /// Serves a call with streams in both directions.
    pub(crate) fn streaming<C, B, F, S>(
        self,
        codec: C,
        request: HttpRequest<B>,
        method: impl FnMut(Request<Streaming<C::Decode>>) -> F + Send + 'static,
    ) -> Served
    where
        C: Codec + Send + 'static,
        B: http_body::Body<Error: Into<StdError> + Send> + Send + 'static,
        F: Future<Output = Result<Response<S>, Status>> + Send + 'static,
        S: Stream<Item = Result<C::Encode, Status>> + Send + 'static,
    {
        Box::pin(async move { Ok(self.grpc(codec).streaming(Method(method), request).await) })
    }
}

/// Adapts a closure to the `Service` trait that tonic calls.
struct Method<M>(M);

impl<R, T, F, M> tonic::codegen::Service<Request<R>> for Method<M>
where
    M: FnMut(Request<R>) -> F,
    F: Future<Output = Result<Response<T>, Status>>,
{
    type Response = Response<T>;
    type Error = Status;
    type Future = F;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<R>) -> F {
        self.0(request)
    }
}

/// Serves a bidirectional streaming call whose request messages are limited to `limit` bytes.
pub async fn serve_duplex<R, T, S>(
    request: HttpRequest<Body>,
    limit: usize,
    mut handle: impl FnMut(Request<Streaming<R>>) -> S + Send,
) -> HttpResponse<Body>
where
    R: Message + Default + 'static,
    T: Message + 'static,
    S: Stream<Item = Result<T, Status>> + Send + 'static,
{
    let grpc = tonic::server::Grpc::new(ProstCodec::<T, R>::default());
    let method = Method(move |request| ready(Ok(Response::new(handle(request)))));
    grpc.max_decoding_message_size(limit).streaming(method, request).await
}
