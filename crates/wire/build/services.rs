//! Generates a client and a server for each gRPC service.
//!
//! They have the public API of those that tonic generates, but share one codec (`src/unary.rs`),
//! which reduces compile time.

use prost_build::{Method, Service, ServiceGenerator};

/// The name of the RPC method whose generated server sends stored messages without decoding them.
/// Its response stream is an associated type of the server trait, so that it need not be boxed.
const UNDECODED: &str = "ReceiveMessages";

/// The code generator that prost calls to emit the client and server of each gRPC service.
pub struct Generator;

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, out: &mut String) {
        out.push_str(&client(&service));
        out.push_str(&server(&service));
    }
}

fn snake_case(name: &str) -> String {
    let mut out = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.extend(letter.to_lowercase());
    }
    out
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn client(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(&service.name);
    let methods: String =
        service.methods.iter().map(|method| client_method(service, method)).collect();
    format!(
        r#"pub mod {module}_client {{
            use crate::unary::Client;
            use tonic::client::GrpcService;
            use tonic::codegen::{{Body, Bytes, CompressionEncoding, InterceptedService, StdError, http}};

            #[derive(Debug, Clone)]
            pub struct {name}Client<T = crate::connect::Channel>(Client<T>);

            impl {name}Client<tonic::transport::Channel> {{
                pub async fn connect<D>(dst: D) -> Result<Self, tonic::transport::Error>
                where
                    D: TryInto<tonic::transport::Endpoint>,
                    D::Error: Into<StdError>,
                {{
                    Ok(Self::new(tonic::transport::Endpoint::new(dst)?.connect().await?))
                }}
            }}

            impl<T> {name}Client<T>
            where
                T: GrpcService<tonic::body::Body>,
                T::Error: Into<StdError>,
                T::ResponseBody: Body<Data = Bytes> + Send + 'static,
                <T::ResponseBody as Body>::Error: Into<StdError> + Send,
            {{
                pub fn new(inner: T) -> Self {{
                    Self(Client::new(inner))
                }}
                pub fn with_origin(inner: T, origin: http::Uri) -> Self {{
                    Self(Client::with_origin(inner, origin))
                }}
                pub fn with_interceptor<F>(inner: T, interceptor: F) -> {name}Client<InterceptedService<T, F>>
                where
                    F: tonic::service::Interceptor,
                    T::ResponseBody: Default,
                    T: tonic::codegen::Service<
                        http::Request<tonic::body::Body>,
                        Response = http::Response<<T as GrpcService<tonic::body::Body>>::ResponseBody>,
                    >,
                    <T as tonic::codegen::Service<http::Request<tonic::body::Body>>>::Error:
                        Into<StdError> + Send + Sync,
                {{
                    {name}Client::new(InterceptedService::new(inner, interceptor))
                }}
                #[must_use]
                pub fn send_compressed(self, encoding: CompressionEncoding) -> Self {{
                    Self(self.0.send_compressed(encoding))
                }}
                #[must_use]
                pub fn accept_compressed(self, encoding: CompressionEncoding) -> Self {{
                    Self(self.0.accept_compressed(encoding))
                }}
                #[must_use]
                pub fn max_decoding_message_size(self, limit: usize) -> Self {{
                    Self(self.0.max_decoding_message_size(limit))
                }}
                #[must_use]
                pub fn max_encoding_message_size(self, limit: usize) -> Self {{
                    Self(self.0.max_encoding_message_size(limit))
                }}
                {methods}
            }}
        }}"#
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let path = path(service, method);
    let input = format!("super::{}", method.input_type);
    let output = format!("super::{}", method.output_type);
    let (call, output) = match (method.client_streaming, method.server_streaming) {
        (false, false) => ("call", output),
        (false, true) => ("stream", format!("tonic::Streaming<{output}>")),
        (true, true) => ("duplex", format!("tonic::Streaming<{output}>")),
        (true, false) => panic!("{path}: the generator has no client streaming with one response"),
    };
    let (request, convert) = if method.client_streaming {
        (format!("IntoStreamingRequest<Message = {input}>"), "into_streaming_request")
    } else {
        (format!("IntoRequest<{input}>"), "into_request")
    };
    format!(
        r#"pub async fn {name}(&mut self, request: impl tonic::{request})
            -> Result<tonic::Response<{output}>, tonic::Status>
        {{
            self.0.{call}("{path}", request.{convert}()).await
        }}"#
    )
}

fn server(service: &Service) -> String {
    let Service { name, proto_name, package, .. } = service;
    let module = snake_case(name);
    let methods: String = service.methods.iter().map(trait_method).collect();
    let routes: String = service.methods.iter().map(|method| route(service, method)).collect();
    format!(
        r#"pub mod {module}_server {{
            use crate::unary::ServerOptions;
            use tonic::codegen::*;

            #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{
                {methods}
            }}

            pub const SERVICE_NAME: &str = "{package}.{proto_name}";

            #[derive(Debug)]
            pub struct {name}Server<T> {{
                inner: Arc<T>,
                options: ServerOptions,
            }}

            impl<T> {name}Server<T> {{
                pub fn new(inner: T) -> Self {{
                    Self::from_arc(Arc::new(inner))
                }}
                pub fn from_arc(inner: Arc<T>) -> Self {{
                    Self {{ inner, options: ServerOptions::default() }}
                }}
                pub fn with_interceptor<F>(inner: T, interceptor: F) -> InterceptedService<Self, F>
                where
                    F: tonic::service::Interceptor,
                {{
                    InterceptedService::new(Self::new(inner), interceptor)
                }}
                #[must_use]
                pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {{
                    self.options.accept_compressed.enable(encoding);
                    self
                }}
                #[must_use]
                pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {{
                    self.options.send_compressed.enable(encoding);
                    self
                }}
                #[must_use]
                pub fn max_decoding_message_size(mut self, limit: usize) -> Self {{
                    self.options.max_decoding_message_size = Some(limit);
                    self
                }}
                #[must_use]
                pub fn max_encoding_message_size(mut self, limit: usize) -> Self {{
                    self.options.max_encoding_message_size = Some(limit);
                    self
                }}
            }}

            impl<T> Clone for {name}Server<T> {{
                fn clone(&self) -> Self {{
                    Self {{ inner: Arc::clone(&self.inner), options: self.options }}
                }}
            }}

            impl<T> tonic::server::NamedService for {name}Server<T> {{
                const NAME: &'static str = SERVICE_NAME;
            }}

            impl<T, B> Service<http::Request<B>> for {name}Server<T>
            where
                T: {name},
                B: Body + Send + 'static,
                B::Error: Into<StdError> + Send + 'static,
            {{
                type Response = http::Response<tonic::body::Body>;
                type Error = std::convert::Infallible;
                type Future = BoxFuture<Self::Response, Self::Error>;

                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {{
                    Poll::Ready(Ok(()))
                }}

                fn call(&mut self, request: http::Request<B>) -> Self::Future {{
                    let inner = Arc::clone(&self.inner);
                    let handler = match request.uri().path() {{
                        {routes}
                        _ => None,
                    }};
                    self.options.unary(handler, request)
                }}
            }}
        }}"#
    )
}

/// Generates the server trait's method for an RPC. It has a default body that returns
/// `UNIMPLEMENTED`, so that a server implements only the methods that it serves.
fn trait_method(method: &Method) -> String {
    let Method { name, proto_name, .. } = method;
    let input = match (method.client_streaming, format!("super::{}", method.input_type)) {
        (true, message) => format!("tonic::Streaming<{message}>"),
        (false, message) => message,
    };
    let message = match proto_name.as_str() {
        UNDECODED => "crate::delivery::Sent".to_owned(),
        _ => format!("super::{}", method.output_type),
    };
    let (associated, output) = if !method.server_streaming {
        (String::new(), message)
    } else if proto_name == UNDECODED {
        let associated = format!(
            "type {proto_name}Stream: \
             tokio_stream::Stream<Item = Result<{message}, tonic::Status>> + Send + 'static;"
        );
        (associated, format!("Self::{proto_name}Stream"))
    } else {
        (String::new(), format!("BoxStream<{message}>"))
    };
    format!(
        r#"{associated}
        async fn {name}(&self, _request: tonic::Request<{input}>)
            -> Result<tonic::Response<{output}>, tonic::Status>
        {{
            Err(tonic::Status::unimplemented("this server does not implement `{proto_name}`"))
        }}"#
    )
}

/// Generates the match arm that routes a request path to the server's implementation of `method`.
fn route(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let path = path(service, method);
    if !method.server_streaming {
        return format!(
            r#""{path}" => Some(crate::unary::handler(
                move |request| async move {{ inner.{name}(request).await }}
            )),"#
        );
    }
    let kind = if method.client_streaming { "streaming" } else { "server_streaming" };
    let codec = match method.proto_name.as_str() {
        UNDECODED => "crate::delivery::DeliveryCodec",
        _ => "tonic_prost::ProstCodec::default()",
    };
    format!(
        r#""{path}" => return self.options.{kind}({codec}, request, move |request| {{
            let inner = Arc::clone(&inner);
            async move {{ inner.{name}(request).await }}
        }}),"#
    )
}
