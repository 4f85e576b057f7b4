//! Tests trace export with an in-process OTLP collector. On both protocols, a traced message yields
//! one connected trace from publish to ack, and an untraced message yields no spans.

use crate::harness::{ENV, Node};
use crate::queues::{Queues, batch};
use crate::wire::{Control, Wire, message, within};
use danube_sdk::{Client, NewMessage};
use opentelemetry::trace::{SpanKind, TraceContextExt, Tracer, TracerProvider};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::task::block_in_place;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};

const TOPIC: &str = "/default/traced";

/// An OTLP collector that records each span with the name of the service that sent it.
#[derive(Clone, Default)]
struct Receiver(Arc<Mutex<Vec<(String, Span)>>>);

#[tonic::async_trait]
impl TraceService for Receiver {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut recorded = self.0.lock().expect("not poisoned");
        for resource in request.into_inner().resource_spans {
            let attributes = resource.resource.unwrap_or_default().attributes;
            let name = attributes.into_iter().find(|attribute| attribute.key == "service.name");
            let name = match name.and_then(|attribute| attribute.value?.value) {
                Some(Value::StringValue(name)) => name,
                _ => String::new(),
            };
            let spans = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            recorded.extend(spans.map(|span| (name.clone(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Receiver {
    /// Starts serving on a free port and returns the URL.
    async fn listen(&self) -> String {
        format!("http://{}", self.listen_with(Server::builder()).await)
    }

    async fn listen_with(&self, mut server: Server) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let service = TraceServiceServer::new(self.clone());
        let server = server.add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        address
    }

    fn spans(&self) -> Vec<(String, Span)> {
        self.0.lock().expect("not poisoned").clone()
    }
}

/// Returns the tracer provider of a client application named `shop`.
fn application(endpoint: &str) -> SdkTracerProvider {
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint);
    SdkTracerProvider::builder()
        .with_batch_exporter(exporter.build().expect("a plain endpoint"))
        .with_resource(Resource::builder().with_service_name("shop").build())
        .build()
}

fn text(span: &Span, key: &str) -> String {
    let found = span.attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.as_ref()?.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => number.to_string(),
        other => panic!("{key} of {} is {other:?}", span.name),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_trace_goes_from_publish_to_ack() {
    let receiver = Receiver::default();
    let endpoint = receiver.listen().await;
    let mut node = block_in_place(|| Node::start_with(&["--otlp-endpoint", &endpoint]));
    let at = node.addresses().clone();
    Control::connect(&at.admin).await.create_topic(TOPIC, "task_queue").await;
    let provider = application(&endpoint);
    let tracer = provider.tracer("shop");

    let client = Client::connect(&at.broker).await.expect("connected");
    let consumer = client.consumer(TOPIC, "workers").subscribe().await.expect("opened");
    let producer = client.producer(TOPIC).open().await.expect("opened");
    // Send an untraced message before and after the traced one.
    producer.send("before", None).await.expect("stored");
    let order = Context::new().with_span(tracer.start_with_context("order", &Context::new()));
    let trace_id = order.span().span_context().trace_id().to_bytes().to_vec();
    let sent = {
        let message = NewMessage::new("resize").attribute("source", "till-4");
        let sending = async { producer.send_message(message).await };
        opentelemetry::trace::FutureExt::with_context(sending, order.clone()).await
    };
    sent.expect("stored");
    order.span().end();
    producer.send("after", None).await.expect("stored");

    for expected in ["before", "resize", "after"] {
        let message = within("a message", consumer.next()).await.expect("received");
        assert_eq!(message.payload(), expected);
        let parent = message.trace_context();
        if expected == "resize" {
            assert_eq!(message.attribute("source"), Some("till-4"));
            let builder = tracer.span_builder("work").with_kind(SpanKind::Consumer);
            let mut span = tracer.build_with_context(builder, &parent);
            consumer.ack(&message).await.expect("acknowledged");
            opentelemetry::trace::Span::set_attribute(&mut span, KeyValue::new("done", true));
            opentelemetry::trace::Span::end(&mut span);
        } else {
            assert!(!parent.span().span_context().is_valid(), "{expected} belongs to no trace");
            consumer.ack(&message).await.expect("acknowledged");
        }
    }
    block_in_place(|| provider.shutdown()).expect("sent");
    // The broker flushes its remaining spans on shutdown.
    let status = block_in_place(|| node.terminate());
    assert!(status.success(), "{status}: {}", node.stderr());

    let spans = receiver.spans();
    let names: Vec<_> =
        spans.iter().map(|(service, span)| format!("{service}: {}", span.name)).collect();
    let expected = ["danube: deliver", "danube: publish", "shop: order", "shop: work"];
    let sorted: BTreeSet<String> =
        names.iter().map(|name| name.replace(&format!(" {TOPIC}"), "")).collect();
    assert_eq!(sorted.iter().map(String::as_str).collect::<Vec<_>>(), expected, "{names:?}");
    assert_eq!(spans.len(), expected.len(), "untraced messages have no spans: {names:?}");

    let ids: BTreeSet<&[u8]> = spans.iter().map(|(_, span)| &span.span_id[..]).collect();
    for (_, span) in &spans {
        assert_eq!(span.trace_id, trace_id, "{} is in the trace", span.name);
        let is_root = span.name == "order";
        assert_eq!(span.parent_span_id.is_empty(), is_root, "{}", span.name);
        assert!(
            is_root || ids.contains(&span.parent_span_id[..]),
            "{} has an unknown parent",
            span.name
        );
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano, "{}", span.name);
    }
    let find_span = |name: &str| {
        let found = spans.iter().find(|(_, span)| span.name.starts_with(name));
        &found.expect("seen above").1
    };
    let published = find_span("publish");
    let delivered = find_span("deliver");
    for span in [published, delivered] {
        assert_eq!(text(span, "messaging.destination.name"), TOPIC);
        assert_eq!(text(span, "messaging.danube.message.offset"), "1");
    }
    assert_eq!(text(delivered, "messaging.destination.subscription.name"), "workers");
    assert_eq!(text(delivered, "messaging.danube.delivery.attempt"), "1");
    assert_eq!(text(delivered, "messaging.danube.delivery.outcome"), "ack");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_compatible_protocol_propagates_traces_and_records_nacks() {
    let receiver = Receiver::default();
    let endpoint = receiver.listen().await;
    let mut node = block_in_place(|| Node::start_with(&["--otlp-endpoint", &endpoint]));
    let at = node.addresses().clone();
    Control::connect(&at.admin).await.create_topic(TOPIC, "task_queue").await;
    let mut wire = Wire::connect(&at.broker).await;
    let consumer = wire.subscribe(TOPIC, "s", "c").await.expect("subscribed");
    let mut stream = wire.receive(consumer).await.expect("opened");
    let producer = wire.create_producer(TOPIC, "p").await.expect("created");
    let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    for (payload, parent) in [
        ("traced", Some(traceparent.to_owned())),
        ("not recorded", Some(traceparent.replace("-01", "-00"))),
        ("nonsense", Some("nonsense".to_owned())),
        ("plain", None),
    ] {
        let mut message = message(TOPIC, producer, "p", payload.as_bytes().to_vec());
        message.attributes.extend(parent.map(|parent| ("traceparent".to_owned(), parent)));
        wire.send(message).await.expect("stored");
    }
    for index in 0..5 {
        let next = within("a message", stream.message()).await;
        let message = next.expect("no stream error").expect("the stream is open");
        if index == 0 {
            wire.nack(&message, "s").await.expect("nacked");
        } else {
            wire.ack(&message, "s").await.expect("acknowledged");
        }
    }
    let status = block_in_place(|| node.terminate());
    assert!(status.success(), "{status}: {}", node.stderr());
    let spans: Vec<Span> = receiver.spans().into_iter().map(|(_, span)| span).collect();
    let mut outcomes: Vec<String> = spans
        .iter()
        .map(|span| {
            if span.name.starts_with("deliver") {
                text(span, "messaging.danube.delivery.outcome")
            } else {
                "published".to_owned()
            }
        })
        .collect();
    outcomes.sort();
    assert_eq!(outcomes, ["ack", "nack", "published"], "{spans:#?}");
    for span in &spans {
        assert_eq!(span.parent_span_id, [0x00, 0xf0, 0x67, 0xaa, 0x0b, 0xa9, 0x02, 0xb7]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_collector_does_not_affect_publishing() {
    let mut node = block_in_place(|| {
        // Find a port with no listener.
        let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let endpoint = format!("http://{}", free.local_addr().expect("bound"));
        drop(free);
        Node::start_with(&["--otlp-endpoint", &endpoint])
    });
    let at = node.addresses().clone();
    Control::connect(&at.admin).await.create_topic(TOPIC, "task_queue").await;
    let mut wire = Wire::connect(&at.broker).await;
    let producer = wire.create_producer(TOPIC, "p").await.expect("created");
    let mut sent = message(TOPIC, producer, "p", b"traced".to_vec());
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    sent.attributes.insert("traceparent".to_owned(), parent.to_owned());
    wire.send(sent).await.expect("stored");
    let status = block_in_place(|| node.terminate());
    assert!(status.success(), "{status}: {}", node.stderr());
    assert!(node.stderr().contains("BatchSpanProcessor.ExportError"), "{}", node.stderr());
}

/// Runs a broker with these variables for one traced publish, and returns its log.
async fn publish_traced(variables: &[String], flags: &[&str]) -> String {
    let wrapper: Vec<&str> =
        [ENV].into_iter().chain(variables.iter().map(String::as_str)).collect();
    let mut node = block_in_place(|| Node::start_under(&wrapper, flags));
    let at = node.addresses().clone();
    Control::connect(&at.admin).await.create_topic(TOPIC, "task_queue").await;
    let mut wire = Wire::connect(&at.broker).await;
    let producer = wire.create_producer(TOPIC, "p").await.expect("created");
    let mut sent = message(TOPIC, producer, "p", b"traced".to_vec());
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    sent.attributes.insert("traceparent".to_owned(), parent.to_owned());
    wire.send(sent).await.expect("stored");
    assert!(block_in_place(|| node.terminate()).success());
    node.stderr()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traces_reach_a_collector_over_tls() {
    let now = std::time::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
    let now = danube_core::WallMs(now * 1_000);
    let authority = danube_keys::ClusterSecret::generate().authority();
    let ca = authority.certificate(now);
    let issued = authority.issue(&["127.0.0.1".try_into().expect("an address")], now);
    let home = tempfile::tempdir().expect("a directory");
    let file = |variable: &str, content: &str| {
        let path = home.path().join(variable);
        std::fs::write(&path, content).expect("written");
        format!("{variable}={}", path.display())
    };
    let tls = ServerTlsConfig::new()
        .identity(Identity::from_pem(&issued.certificate, issued.key.as_str()));
    let mutual = tls.clone().client_ca_root(Certificate::from_pem(&ca));
    let receiver = Receiver::default();
    let listen = async |tls| {
        let server = Server::builder().tls_config(tls).expect("a certificate");
        format!("https://{}", receiver.listen_with(server).await)
    };

    let endpoint = format!("OTEL_EXPORTER_OTLP_ENDPOINT={}", listen(tls).await);
    let log = publish_traced(&[endpoint, file("SSL_CERT_FILE", &ca)], &[]).await;
    assert_eq!(receiver.spans().len(), 1, "by the system's trust store: {log}");

    let variables = [
        file("OTEL_EXPORTER_OTLP_CERTIFICATE", &ca),
        file("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", &issued.certificate),
        file("OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", &issued.key),
    ];
    let log = publish_traced(&variables, &["--otlp-endpoint", &listen(mutual).await]).await;
    assert_eq!(receiver.spans().len(), 2, "by mutual TLS: {log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_otel_variables_disable_tracing_but_not_startup() {
    let receiver = Receiver::default();
    let endpoint = receiver.listen().await;
    let secure =
        format!("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT={}", endpoint.replace("http", "https"));
    for (variables, warning) in [
        (&["OTEL_TRACES_EXPORTER=none"][..], None),
        (&["OTEL_TRACES_EXPORTER=zipkin"], Some("only otlp")),
        (&["OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf"], Some("only grpc")),
        (&["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://a b"], Some("is not a URL")),
        (&[&secure, "OTEL_EXPORTER_OTLP_CERTIFICATE=/nonexistent"], Some("cannot read")),
    ] {
        let mut all = vec![format!("OTEL_EXPORTER_OTLP_ENDPOINT={endpoint}")];
        all.extend(variables.iter().map(ToString::to_string));
        let log = publish_traced(&all, &[]).await;
        assert_eq!(log.contains("cannot export traces"), warning.is_some(), "{variables:?}: {log}");
        assert!(log.contains(warning.unwrap_or_default()), "{variables:?}: {log}");
        assert_eq!(receiver.spans().len(), 0, "{variables:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_publish_without_a_stream_continues_the_trace_of_its_request() {
    let receiver = Receiver::default();
    let endpoint = receiver.listen().await;
    let mut node = block_in_place(|| Node::start_with(&["--otlp-endpoint", &endpoint]));
    let mut queues = Queues::connect(&node).await;
    queues.store(batch(TOPIC, &["untraced"])).await;
    let mut request = Request::new(batch(TOPIC, &["a", "b"]));
    let parent = format!("00-{}-{}-01", "11".repeat(16), "22".repeat(8));
    request.metadata_mut().insert("traceparent", parent.parse().expect("text"));
    queues.0.publish(request).await.expect("stored");
    assert!(block_in_place(|| node.terminate()).success());
    let parents: Vec<_> =
        receiver.spans().into_iter().map(|(_, span)| span.parent_span_id).collect();
    assert_eq!(parents, [[0x22; 8]; 2]);
}
