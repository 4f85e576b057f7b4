//! Programs written against 7d52b48: generated code over plain tonic, `Publish` and `Consume`, and the SDK.

// `Credit` has two fields in that release. A literal that lists just those contradicts 5f07a24.
#![allow(clippy::needless_update)]

use danube_sdk::{Client, Error, FaultKind, NewMessage, Position};
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::control::{CreateTopicRequest, DescribeTopicRequest};
use danube_wire::proto::danube::discovery_client::DiscoveryClient;
use danube_wire::proto::danube::{self as api, TopicLookupRequest};
use danube_wire::proto::stream::stream_client::StreamClient;
use danube_wire::proto::stream::stream_server::{Stream, StreamServer};
use danube_wire::proto::stream::{self, ConsumeRequest, ConsumeResponse, Credit, Settled};
use danube_wire::proto::stream::{PublishRequest, PublishResponse};
use danube_wire::proto::{danube_admin as admin, danube_schema};
use futures::stream::{BoxStream, StreamExt, iter};
use std::sync::Arc;
use std::time::Duration;
use tonic::codegen::{Body, Bytes, StdError};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, GrpcMethod, Request, Response, Status, Streaming};

type Outcome = Result<(), StdError>;

const TOPIC: &str = "/default/orders";

/// Every client of that release, named with its transport.
#[allow(dead_code, reason = "most of them only have to compile")]
#[derive(Debug, Clone)]
struct Clients {
    control: ControlClient<Channel>,
    discovery: DiscoveryClient<Channel>,
    producers: api::producer_service_client::ProducerServiceClient<Channel>,
    consumers: api::consumer_service_client::ConsumerServiceClient<Channel>,
    health: api::health_check_client::HealthCheckClient<Channel>,
    storage: api::storage_service_client::StorageServiceClient<Channel>,
    registry: danube_schema::schema_registry_client::SchemaRegistryClient<Channel>,
    brokers: admin::broker_admin_client::BrokerAdminClient<Channel>,
    cluster: admin::cluster_admin_client::ClusterAdminClient<Channel>,
    namespaces: admin::namespace_admin_client::NamespaceAdminClient<Channel>,
    topics: admin::topic_admin_client::TopicAdminClient<Channel>,
    security: admin::security_admin_client::SecurityAdminClient<Channel>,
    streams: StreamClient<Channel>,
    schemas: stream::schemas_client::SchemasClient<Channel>,
}

/// Is generic over the transport, with the bounds that tonic documents.
async fn delivery_of<T>(control: &mut ControlClient<T>) -> Result<String, Status>
where
    T: tonic::client::GrpcService<tonic::body::Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError> + Send,
{
    let request = DescribeTopicRequest { name: TOPIC.into() };
    Ok(control.describe_topic(request).await?.into_inner().delivery)
}

pub async fn generated_clients(broker_url: &str, admin_url: &str) -> Outcome {
    let mut control: ControlClient<Channel> = ControlClient::connect(admin_url.to_owned()).await?;
    let intent = Some("event_stream".into());
    let create = CreateTopicRequest { name: TOPIC.into(), intent, ..Default::default() };
    control.create_topic(create).await?;
    let described = tokio::spawn(async move { delivery_of(&mut control).await });
    assert_eq!(described.await??, "Reliable");

    let channel = Endpoint::from_shared(broker_url.to_owned())?.connect().await?;
    let lookup = || TopicLookupRequest { request_id: 1, topic: TOPIC.into() };
    let only_partitions = |request: Request<()>| match request
        .extensions()
        .get::<GrpcMethod<'_>>()
        .map(GrpcMethod::method)
    {
        Some("TopicPartitions") => Ok(request),
        _ => Err(Status::aborted("intercepted")),
    };
    let mut intercepted = DiscoveryClient::with_interceptor(channel.clone(), only_partitions);
    assert_eq!(intercepted.topic_partitions(lookup()).await?.into_inner().partitions, [TOPIC]);
    assert_eq!(
        intercepted.topic_lookup(lookup()).await.expect_err("stopped").code(),
        Code::Aborted
    );

    let mut limited = DiscoveryClient::with_origin(channel, broker_url.parse()?)
        .max_encoding_message_size(1 << 10)
        .max_decoding_message_size(2);
    assert_eq!(
        limited.topic_lookup(lookup()).await.expect_err("too large").code(),
        Code::OutOfRange
    );
    Ok(())
}

pub async fn streams(url: &str) -> Outcome {
    let mut client = StreamClient::new(Client::raw_channel(url).await?);
    let (topic, producer_name) = (TOPIC.to_owned(), "till".to_owned());
    let open = stream::OpenProducer { producer: 1, topic, producer_name, ..Default::default() };
    let (requests, mut outgoing) = tokio::sync::mpsc::channel(4);
    requests.send(PublishRequest { open: vec![open], batches: vec![], close: vec![] }).await?;
    let outgoing = futures::stream::poll_fn(move |context| outgoing.poll_recv(context));
    let mut responses = client.publish(outgoing).await?.into_inner();
    assert_eq!(responses.message().await?.ok_or("no response")?.opened[0].last_sequence, 0);
    let messages = vec![stream::Message { payload: "tea".into(), ..Default::default() }];
    let batches = vec![stream::Batch { producer: 1, first_sequence: 1, messages }];
    requests.send(PublishRequest { batches, ..Default::default() }).await?;
    assert_eq!(responses.message().await?.ok_or("no response")?.acks[0].count, 1);

    let subscribe = stream::Subscribe {
        topic: TOPIC.into(),
        subscription: "kitchen".into(),
        consumer_name: "cook".into(),
        r#type: stream::SubscriptionType::Exclusive.into(),
        key_filters: vec![],
        start: Some(stream::Position { at: Some(stream::position::At::Earliest(true)) }),
        credit: Some(Credit { messages: 1, bytes: 1 << 20, ..Default::default() }),
    };
    let (requests, mut outgoing) = tokio::sync::mpsc::channel(4);
    requests.send(ConsumeRequest { subscribe: Some(subscribe), ..Default::default() }).await?;
    let outgoing = futures::stream::poll_fn(move |context| outgoing.poll_recv(context));
    let mut responses = client.consume(outgoing).await?.into_inner();
    let mut settled: Vec<Settled> = Vec::new();
    while let Some(response) = responses.message().await? {
        for stream::Delivered { offset, attempt, message } in response.deliveries {
            assert_eq!(message.ok_or("no message")?.payload, "tea");
            let acks =
                vec![stream::Range { first: offset, count: 1, attempt, epoch: response.epoch }];
            requests
                .send(ConsumeRequest { id: 7, acks, close: true, ..Default::default() })
                .await?;
        }
        settled.extend(response.settled);
    }
    assert_eq!(settled, [Settled { id: 7, ..Default::default() }]);
    Ok(())
}

pub async fn sdk(url: &str) -> Outcome {
    let client = Client::builder(url).call_timeout(Duration::from_secs(60)).build()?;
    match client.consumer("/default/missing", "s").subscribe().await {
        Err(Error::Refused { kind: FaultKind::NotFound, .. }) => {}
        other => return Err(format!("{other:?}").into()),
    }
    let producer = client.producer("/default/events").name("p").reliable().open().await?;
    let consumer = client.consumer("/default/events", "s").shared().start(Position::Earliest);
    let consumer = consumer.prefetch(10).subscribe().await?;
    let receipt = producer.enqueue(NewMessage::new("one").key("k").attribute("a", "b")).await?;
    // Clients, producers and consumers go to other threads.
    let shared = Arc::new((client, producer, consumer));
    tokio::spawn(async move {
        let (_, _, consumer) = &*shared;
        let message = consumer.next().await?;
        assert_eq!(message.offset(), receipt.await?.offset());
        assert_eq!((message.key(), message.attribute("a")), (Some("k"), Some("b")));
        consumer.ack(&message).await?;
        Ok(())
    })
    .await?
}

/// A test double that has the methods of that release and no others.
struct Double;

#[tonic::async_trait]
impl Stream for Double {
    type PublishStream = BoxStream<'static, Result<PublishResponse, Status>>;
    type ConsumeStream = BoxStream<'static, Result<ConsumeResponse, Status>>;

    async fn publish(
        &self,
        _: Request<Streaming<PublishRequest>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        Err(Status::aborted("the double"))
    }

    async fn consume(
        &self,
        request: Request<Streaming<ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        let settle = |request: ConsumeRequest| ConsumeResponse {
            settled: vec![Settled { id: request.id, ..Default::default() }],
            ..Default::default()
        };
        Ok(Response::new(request.into_inner().map(move |next| next.map(settle)).boxed()))
    }
}

pub async fn generated_servers() -> Outcome {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    let service = StreamServer::from_arc(Arc::new(Double)).max_encoding_message_size(1 << 10);
    let server = Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
    let mut client = StreamClient::connect(url).await?;
    let refused = client.publish(iter([PublishRequest::default()])).await;
    assert_eq!(refused.expect_err("refused").message(), "the double");
    let requests = iter([ConsumeRequest { id: 3, ..Default::default() }]);
    let response = client.consume(requests).await?.into_inner().message().await?;
    assert_eq!(response.ok_or("no response")?.settled[0].id, 3);
    assert_eq!(stream::stream_server::SERVICE_NAME, "danube.stream.v1.Stream");
    Ok(())
}
