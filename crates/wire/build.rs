//! From `proto/` to Rust, without protoc.
//!
//! Clients and servers look as tonic's do and share one codec (`src/unary.rs`), so that a method costs
//! little to compile. The server of `ConsumerService` is generated apart: it streams stored bytes as they
//! are, with our own codec for `ReceiveMessages`. That of the native `Stream` is written by hand
//! (`src/stream/session.rs`). The whole contract is also written out as text, for the golden test.

use prost_build::{Config, Service, ServiceGenerator};
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use tonic_prost_build::FileDescriptorSet;

const PROTOS: [&str; 6] = [
    "danube/api.proto",
    "danube/schema.proto",
    "danube/admin.proto",
    "danube/control.proto",
    "danube/stream.proto",
    "danube/task.proto",
];

/// Number of the field `service` within a file descriptor, as paths of comments spell it.
const SERVICE: i32 = 6;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=proto");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let contract = protox::compile(PROTOS, ["proto"])?;
    std::fs::write(out.join("contract.txt"), describe(&contract)?)?;

    let (ordinary, consumer) = set_consumer_service_apart(contract);
    tonic_prost_build::configure()
        .bytes(".danube.StreamMessage.payload")
        .bytes(".danube_schema")
        // In key order, so that one message has one encoding.
        .btree_map(".danube.StreamMessage.attributes")
        .bytes(".danube.stream.v1.Message.payload")
        .bytes(".danube.stream.v1.GetSchemaResponse")
        .btree_map(".danube.stream.v1.Message.attributes")
        .build_client(false)
        .build_server(false)
        .emit_rerun_if_changed(false)
        .out_dir(&out)
        .compile_fds_with_config(ordinary, with_services(true))?;

    let apart = out.join("consumer_service");
    std::fs::create_dir_all(&apart)?;
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .extern_path(".danube", "crate::proto::danube")
        .emit_rerun_if_changed(false)
        .out_dir(&apart)
        .compile_fds_with_config(consumer, with_services(false))?;
    generate_consumer_server(&apart);
    Ok(())
}

/// Services become clients and, if `servers`, servers.
fn with_services(servers: bool) -> Config {
    let mut config = Config::new();
    config.service_generator(Box::new(Calls { servers }));
    config
}

/// Writes a client and a server for each service, on top of `crate::unary`.
struct Calls {
    servers: bool,
}

impl ServiceGenerator for Calls {
    fn generate(&mut self, service: Service, out: &mut String) {
        // The native session has a server of its own.
        let serves = self.servers && !service.methods.iter().any(|method| method.client_streaming);
        let written = write_client(&service, out)
            .and_then(|()| if serves { write_server(&service, out) } else { Ok(()) });
        written.expect("writing to a string does not fail");
    }
}

/// A message's type as a module below that of its package names it.
fn below(message: &str) -> String {
    if message.starts_with("crate::") { message.to_owned() } else { format!("super::{message}") }
}

/// As module names are spelt.
fn snake(name: &str) -> String {
    let mut out = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.extend(letter.to_lowercase());
    }
    out
}

fn write_client(service: &Service, out: &mut String) -> std::fmt::Result {
    let Service { name, proto_name, package, methods, .. } = service;
    writeln!(out, "pub mod {}_client {{", snake(name))?;
    writeln!(out, "use crate::unary::Client;")?;
    writeln!(out, "#[derive(Debug, Clone)] pub struct {name}Client(Client);")?;
    writeln!(out, "impl {name}Client {{")?;
    writeln!(
        out,
        "pub fn new(channel: crate::connect::Channel) -> Self {{ Self(Client::new(channel)) }}"
    )?;
    writeln!(
        out,
        "#[must_use] pub fn max_decoding_message_size(self, limit: usize) -> Self {{ Self(self.0.max_decoding_message_size(limit)) }}"
    )?;
    for method in methods {
        let (input, output) = (below(&method.input_type), below(&method.output_type));
        let streaming = format!("tonic::codec::Streaming<{output}>");
        let (call, request, output) = match (method.client_streaming, method.server_streaming) {
            (true, _) => ("duplex", format!("IntoStreamingRequest<Message = {input}>"), streaming),
            (false, true) => ("stream", format!("IntoRequest<{input}>"), streaming),
            (false, false) => ("call", format!("IntoRequest<{input}>"), output),
        };
        let into = if method.client_streaming { "into_streaming_request" } else { "into_request" };
        writeln!(
            out,
            "pub async fn {}(&mut self, request: impl tonic::{request}) \
             -> Result<tonic::Response<{output}>, tonic::Status> \
             {{ self.0.{call}(\"/{package}.{proto_name}/{}\", request.{into}()).await }}",
            method.name, method.proto_name,
        )?;
    }
    writeln!(out, "}} }}")
}

fn write_server(service: &Service, out: &mut String) -> std::fmt::Result {
    let Service { name, proto_name, package, methods, .. } = service;
    writeln!(out, "pub mod {}_server {{", snake(name))?;
    writeln!(out, "use crate::unary::{{self, Served}};")?;
    writeln!(out, "use tonic::codegen::http::Request as HttpRequest;")?;
    writeln!(out, "use std::{{convert::Infallible, sync::Arc, task::{{Context, Poll}}}};")?;
    writeln!(out, "#[tonic::async_trait] pub trait {name}: Send + Sync + 'static {{")?;
    for method in methods {
        let (input, output) = (below(&method.input_type), below(&method.output_type));
        writeln!(
            out,
            "async fn {}(&self, request: tonic::Request<{input}>) \
             -> Result<tonic::Response<{output}>, tonic::Status>;",
            method.name,
        )?;
    }
    writeln!(out, "}}")?;
    writeln!(out, "pub struct {name}Server<T> {{ inner: Arc<T>, limit: Option<usize> }}")?;
    writeln!(
        out,
        "impl<T> Clone for {name}Server<T> {{ fn clone(&self) -> Self {{ Self {{ inner: Arc::clone(&self.inner), limit: self.limit }} }} }}"
    )?;
    writeln!(out, "impl<T> {name}Server<T> {{")?;
    writeln!(
        out,
        "pub fn new(inner: T) -> Self {{ Self {{ inner: Arc::new(inner), limit: None }} }}"
    )?;
    writeln!(
        out,
        "#[must_use] pub fn max_decoding_message_size(self, limit: usize) -> Self {{ Self {{ limit: Some(limit), ..self }} }}"
    )?;
    writeln!(out, "}}")?;
    writeln!(
        out,
        "impl<T> tonic::server::NamedService for {name}Server<T> {{ const NAME: &'static str = \"{package}.{proto_name}\"; }}"
    )?;
    writeln!(
        out,
        "impl<T: {name}> tonic::codegen::Service<HttpRequest<tonic::body::Body>> for {name}Server<T> {{"
    )?;
    writeln!(out, "type Response = tonic::codegen::http::Response<tonic::body::Body>;")?;
    writeln!(out, "type Error = Infallible; type Future = Served;")?;
    writeln!(
        out,
        "fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {{ Poll::Ready(Ok(())) }}"
    )?;
    writeln!(out, "fn call(&mut self, request: HttpRequest<tonic::body::Body>) -> Served {{")?;
    writeln!(out, "let inner = Arc::clone(&self.inner);")?;
    writeln!(out, "let handler = match request.uri().path() {{")?;
    for method in methods {
        writeln!(
            out,
            "\"/{package}.{proto_name}/{}\" => Some(unary::handler(move |request| \
             async move {{ inner.{}(request).await }})),",
            method.proto_name, method.name,
        )?;
    }
    writeln!(out, "_ => None }};")?;
    writeln!(out, "unary::serve(handler, request, self.limit) }} }} }}")
}

/// Everything without `ConsumerService`, and the file of `ConsumerService` with nothing else
/// generated from it.
fn set_consumer_service_apart(
    contract: FileDescriptorSet,
) -> (FileDescriptorSet, FileDescriptorSet) {
    let is_consumer = |name: Option<&String>| name.is_some_and(|name| name == "ConsumerService");
    let (mut ordinary, mut consumer) = (contract.clone(), contract);
    for file in &mut ordinary.file {
        let Some(index) = file.service.iter().position(|s| is_consumer(s.name.as_ref())) else {
            continue;
        };
        file.service.remove(index);
        // Comments point at services by index, and those behind the removed one moved up.
        let removed = i32::try_from(index).expect("a file has few services");
        let comments = file.source_code_info.iter_mut().flat_map(|info| &mut info.location);
        for path in comments.map(|comment| &mut comment.path) {
            match path.as_mut_slice() {
                [SERVICE, index, ..] if *index == removed => path.clear(),
                [SERVICE, index, ..] if *index > removed => *index -= 1,
                _ => {}
            }
        }
    }
    consumer.file.retain(|file| file.service.iter().any(|s| is_consumer(s.name.as_ref())));
    for file in &mut consumer.file {
        file.service.retain(|service| is_consumer(service.name.as_ref()));
        file.source_code_info = None;
    }
    (ordinary, consumer)
}

fn generate_consumer_server(out: &Path) {
    let unary = |name: &str, route: &str, input: &str, output: &str| {
        tonic_build::manual::Method::builder()
            .name(name)
            .route_name(route)
            .input_type(format!("crate::proto::danube::{input}"))
            .output_type(format!("crate::proto::danube::{output}"))
            .codec_path("tonic_prost::ProstCodec")
            .build()
    };
    let service = tonic_build::manual::Service::builder()
        .name("ConsumerService")
        .package("danube")
        .method(unary("subscribe", "Subscribe", "ConsumerRequest", "ConsumerResponse"))
        .method(
            tonic_build::manual::Method::builder()
                .name("receive_messages")
                .route_name("ReceiveMessages")
                .input_type("crate::proto::danube::ReceiveRequest")
                .output_type("crate::delivery::Sent")
                .codec_path("crate::delivery::DeliveryCodec")
                .server_streaming()
                .build(),
        )
        .method(unary("ack", "Ack", "AckRequest", "AckResponse"))
        .method(unary("nack", "Nack", "NackRequest", "NackResponse"))
        .method(unary(
            "extend_visibility",
            "ExtendVisibility",
            "ExtendVisibilityRequest",
            "ExtendVisibilityResponse",
        ))
        .method(unary(
            "report_progress",
            "ReportProgress",
            "ReportProgressRequest",
            "ReportProgressResponse",
        ))
        .method(unary(
            "cancel_task_tree",
            "CancelTaskTree",
            "CancelTaskTreeRequest",
            "CancelTaskTreeResponse",
        ))
        .build();
    tonic_build::manual::Builder::new().build_client(false).out_dir(out).compile(&[service]);
}

/// The contract as text: every path with its kind, every enum value, every field with number,
/// presence and type. `optional` stands for explicit presence of a scalar or a message.
fn describe(contract: &FileDescriptorSet) -> Result<String, Box<dyn Error>> {
    let mut text = String::new();
    for file in &contract.file {
        writeln!(text, "package {}", file.package())?;
        for service in &file.service {
            for method in &service.method {
                let kind = |streaming| if streaming { "stream " } else { "" };
                writeln!(
                    text,
                    "  rpc /{}.{}/{} {}{} -> {}{}",
                    file.package(),
                    service.name(),
                    method.name(),
                    kind(method.client_streaming()),
                    local(file.package(), method.input_type()),
                    kind(method.server_streaming()),
                    local(file.package(), method.output_type()),
                )?;
            }
        }
        for item in &file.enum_type {
            let values = item.value.iter().map(|v| format!("{}={}", v.name(), v.number()));
            writeln!(text, "  enum {}: {}", item.name(), values.collect::<Vec<_>>().join(", "))?;
        }
        for message in &file.message_type {
            for item in &message.enum_type {
                let values = item.value.iter().map(|v| format!("{}={}", v.name(), v.number()));
                let values = values.collect::<Vec<_>>().join(", ");
                writeln!(text, "  enum {}.{}: {values}", message.name(), item.name())?;
            }
            let maps: BTreeMap<String, String> = message
                .nested_type
                .iter()
                .map(|entry| {
                    let name = format!("{}.{}", message.name(), entry.name());
                    let types = entry.field.iter().map(|f| scalar(f.r#type().as_str_name()));
                    (name, format!("map<{}>", types.collect::<Vec<_>>().join(", ")))
                })
                .collect();
            let fields = message.field.iter().map(|field| {
                let mut kind = match field.type_name() {
                    "" => scalar(field.r#type().as_str_name()),
                    name => local(file.package(), name),
                };
                if let Some(map) = maps.get(&kind) {
                    kind = map.clone();
                } else if field.label().as_str_name() == "LABEL_REPEATED" {
                    kind = format!("repeated {kind}");
                } else if field.proto3_optional() {
                    kind = format!("optional {kind}");
                } else if let Some(index) = field.oneof_index {
                    let group = &message.oneof_decl[usize::try_from(index)?];
                    kind = format!("oneof({}) {kind}", group.name());
                }
                Ok::<_, Box<dyn Error>>(format!("{}={}:{kind}", field.name(), field.number()))
            });
            let fields = fields.collect::<Result<Vec<_>, _>>()?.join(", ");
            writeln!(text, "  message {}: {fields}", message.name())?;
        }
    }
    Ok(text)
}

fn scalar(type_name: &str) -> String {
    type_name.trim_start_matches("TYPE_").to_lowercase()
}

/// `.danube.MsgID` as `MsgID` within package `danube`.
fn local(package: &str, name: &str) -> String {
    let name = name.trim_start_matches('.');
    name.strip_prefix(package).and_then(|rest| rest.strip_prefix('.')).unwrap_or(name).to_owned()
}
