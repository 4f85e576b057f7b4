//! A broker without a mind of its own: it hands every session to the test.
//!
//! Law: whatever a test waits for comes, or the test fails and says what it waited for.

use compatible::discovery_server::{Discovery, DiscoveryServer};
use danube_sdk::{Client, ClientBuilder};
use danube_wire::proto::danube as compatible;
use danube_wire::proto::stream as proto;
use danube_wire::record::Record;
use danube_wire::stream::{
    Batch, BrokerFrame, ClientFrame, ClientFrames, Delivered, Deliveries, Serve, SessionServer,
};
use prost::Message as _;
use proto::schemas_server::{Schemas, SchemasServer};
use std::collections::HashMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::codegen::http::request::Parts;
use tonic::transport::{Identity, ServerTlsConfig};
use tonic::{Request, Response, Status};

/// Sessions and frames that wait for a test.
const WAITING_MAX: usize = 64;
/// Nothing in these tests takes this long, unless it never comes.
const NEVER: Duration = Duration::from_secs(20);

/// Waits for what must come.
pub async fn comes<T>(what: &str, future: impl Future<Output = T>) -> T {
    let came = tokio::time::timeout(NEVER, future).await;
    came.unwrap_or_else(|_| panic!("{what} never came"))
}

/// A running server; dropping it cuts all connections.
pub struct Server {
    pub url: String,
    ca: Option<String>,
    pub topology: Topology,
    sessions: mpsc::Receiver<Session>,
    runtime: Option<Runtime>,
}

/// A schema's id and version.
type Asked = (u64, Option<u32>);

/// What discovery says, and who is let in.
#[derive(Clone, Default)]
pub struct Topology {
    /// What callers have to show; anybody is let in where it is empty.
    pub token: Arc<Mutex<String>>,
    /// Where topics are, if not here.
    pub elsewhere: Arc<Mutex<HashMap<String, String>>>,
    /// Whether it says that it is in no cluster, and how often it was asked.
    pub is_alone: Arc<AtomicBool>,
    pub lookups: Arc<AtomicU32>,
    /// Topics with partitions.
    pub partitions: Arc<Mutex<HashMap<String, Vec<String>>>>,
    /// What the schema registry was asked for.
    pub schemas_asked: Arc<Mutex<Vec<Asked>>>,
}

impl Server {
    pub async fn start() -> Server {
        Server::start_at(&format!("{}:0", own_loopback_address())).await
    }

    /// One with TLS and a certificate of its own, which wants a token.
    pub async fn secured(token: &str) -> Server {
        let address = own_loopback_address();
        let made = rcgen::generate_simple_self_signed([address.clone()]).expect("a certificate");
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let server = Server::start_with(&format!("{address}:0"), Some((certificate, key))).await;
        token.clone_into(&mut server.topology.token.lock().expect("no panic"));
        server
    }

    /// Takes the address of one that is gone.
    pub async fn start_at(address: &str) -> Server {
        Server::start_with(address, None).await
    }

    async fn start_with(address: &str, identity: Option<(String, String)>) -> Server {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let (begun, sessions) = mpsc::channel(WAITING_MAX);
        let address = address.to_owned();
        let bound = runtime.spawn(async move {
            loop {
                // One that is just gone may hold it for another moment.
                match TcpListener::bind(&address).await {
                    Ok(listener) => return listener,
                    Err(_) => tokio::task::yield_now().await,
                }
            }
        });
        let listener = comes("a free address", bound).await.expect("no panic");
        let scheme = if identity.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().expect("bound"));
        let topology = Topology::default();
        let discovery = Lookup { url: url.clone(), topology: topology.clone() };
        let mut serving = tonic::transport::Server::builder();
        if let Some((certificate, key)) = &identity {
            let identity = Identity::from_pem(certificate, key);
            let tls = ServerTlsConfig::new().identity(identity);
            serving = serving.tls_config(tls).expect("a certificate");
        }
        let serving = serving
            .add_service(SessionServer::new(Handler(begun, topology.token.clone()), 1 << 20))
            .add_service(SchemasServer::new(Registry(topology.clone())))
            .add_service(DiscoveryServer::new(discovery))
            .serve_with_incoming(TcpListenerStream::new(listener));
        runtime.spawn(serving);
        let ca = identity.map(|(certificate, _)| certificate);
        Server { url, ca, topology, sessions, runtime: Some(runtime) }
    }

    /// The address without `http://`.
    pub fn address(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    /// A client with short pauses, as befits a test.
    pub fn client(&self) -> Client {
        self.builder().build().expect("a URL")
    }

    pub fn builder(&self) -> ClientBuilder {
        let (first, max) = (Duration::from_millis(1), Duration::from_millis(20));
        let builder = Client::builder(&self.url).retry_pauses(first, max);
        match &self.ca {
            Some(ca) => builder.ca(ca.as_bytes()),
            None => builder,
        }
    }

    /// The next session that a client begins.
    pub async fn session(&mut self) -> Session {
        comes("a session", self.sessions.recv()).await.expect("the server runs")
    }
}

/// Each server has a loopback address of its own, so that nobody takes its port while it is down.
/// All of 127.0.0.0/8 is loopback on Linux; elsewhere it is not.
fn own_loopback_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    if !cfg!(target_os = "linux") {
        return "127.0.0.1".into();
    }
    let process = std::process::id();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{}.{}", 1 + (process >> 8) % 250, process & 0xff, 1 + count % 250)
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[derive(Clone)]
struct Handler(mpsc::Sender<Session>, Arc<Mutex<String>>);

impl Serve for Handler {
    type Frames = ReceiverStream<Result<BrokerFrame, Status>>;

    fn session(&self, asked: &Parts, incoming: ClientFrames) -> Result<Self::Frames, Status> {
        let wanted = self.1.lock().expect("no panic");
        let shown = asked.headers.get("authorization").map(|value| value.as_bytes());
        if !wanted.is_empty() && shown != Some(format!("Bearer {wanted}").as_bytes()) {
            return Err(Status::unauthenticated("the token is not valid here"));
        }
        let (answers, outgoing) = mpsc::channel(WAITING_MAX);
        let incoming = Mutex::new(incoming);
        let session = Session { incoming, answers, heard: ClientFrame::default() };
        // Nobody wants it when the test is over; its client sees it end.
        let _ = self.0.try_send(session);
        Ok(ReceiverStream::new(outgoing))
    }
}

struct Lookup {
    url: String,
    topology: Topology,
}

#[tonic::async_trait]
impl Discovery for Lookup {
    async fn topic_lookup(
        &self,
        request: Request<compatible::TopicLookupRequest>,
    ) -> Result<Response<compatible::TopicLookupResponse>, Status> {
        let topic = request.into_inner().topic;
        let elsewhere = self.topology.elsewhere.lock().expect("no panic").get(&topic).cloned();
        let url = elsewhere.unwrap_or_else(|| self.url.clone());
        let mut answer = Response::new(compatible::TopicLookupResponse {
            response_type: compatible::topic_lookup_response::LookupType::Connect.into(),
            connect_url: url.clone(),
            broker_url: url,
            ..Default::default()
        });
        self.topology.lookups.fetch_add(1, Ordering::Relaxed);
        if self.topology.is_alone.load(Ordering::Relaxed) {
            answer.metadata_mut().insert(danube_wire::peer::ALONE, 1.into());
        }
        Ok(answer)
    }

    async fn topic_partitions(
        &self,
        request: Request<compatible::TopicLookupRequest>,
    ) -> Result<Response<compatible::TopicPartitionsResponse>, Status> {
        let topic = request.into_inner().topic;
        let partitions = self.topology.partitions.lock().expect("no panic").get(&topic).cloned();
        let partitions = partitions.unwrap_or_else(|| vec![topic]);
        Ok(Response::new(compatible::TopicPartitionsResponse { request_id: 0, partitions }))
    }
}

/// Schemas of which numbers 3 and 8 are of JSON and all others of Avro, for numbers.
struct Registry(Topology);

#[tonic::async_trait]
impl Schemas for Registry {
    async fn get_schema(
        &self,
        request: Request<proto::GetSchemaRequest>,
    ) -> Result<Response<proto::GetSchemaResponse>, Status> {
        let proto::GetSchemaRequest { which, version } = request.into_inner();
        let Some(proto::get_schema_request::Which::SchemaId(schema_id)) = which else {
            return Err(Status::invalid_argument("these tests ask by id"));
        };
        self.0.schemas_asked.lock().expect("no panic").push((schema_id, version));
        let (schema_type, definition) = match schema_id {
            3 | 8 => ("json_schema", "{}"),
            _ => ("avro", r#""long""#),
        };
        Ok(Response::new(proto::GetSchemaResponse {
            schema_id,
            version: version.unwrap_or(1),
            subject: "orders".into(),
            schema_type: schema_type.into(),
            definition: definition.into(),
            ..Default::default()
        }))
    }
}

/// One session in the test's hands; dropping it ends the session.
pub struct Session {
    /// Behind a lock so that several tasks of a test can answer.
    incoming: Mutex<ClientFrames>,
    answers: mpsc::Sender<Result<BrokerFrame, Status>>,
    /// What the client said and the test did not look at yet.
    pub heard: ClientFrame,
}

/// How a consumer introduced itself.
pub struct Introduced {
    pub open: proto::OpenConsumer,
    pub topics: Vec<String>,
    pub credit: proto::Credit,
}

impl Session {
    /// Takes the next frame in; whether there was one.
    pub async fn hear(&mut self) -> bool {
        let frame = comes("a frame", self.incoming.get_mut().expect("no panic").next())
            .await
            .ok()
            .flatten();
        let Some(ClientFrame { batches, rest }) = frame else { return false };
        self.heard.batches.extend(batches);
        let heard = &mut self.heard.rest;
        heard.open_producers.extend(rest.open_producers);
        heard.close_producers.extend(rest.close_producers);
        heard.open_consumers.extend(rest.open_consumers);
        heard.joins.extend(rest.joins);
        heard.credits.extend(rest.credits);
        heard.settles.extend(rest.settles);
        heard.close_consumers.extend(rest.close_consumers);
        true
    }

    /// The next of what `of` shows, whatever frame it is in.
    pub async fn next<T>(&mut self, of: impl Fn(&mut ClientFrame) -> &mut Vec<T>) -> T {
        while of(&mut self.heard).is_empty() {
            assert!(self.hear().await, "the client has more to say");
        }
        of(&mut self.heard).remove(0)
    }

    /// Waits until the client ends the session.
    pub async fn end(&mut self) {
        while self.hear().await {}
    }

    pub async fn answer(&self, rest: proto::BrokerFrame) {
        self.send(BrokerFrame { rest, ..BrokerFrame::default() }).await;
    }

    /// Ends the session with a reason.
    pub async fn fail(self, why: Status) {
        self.answers.send(Err(why)).await.expect("the client listens");
    }

    async fn send(&self, frame: BrokerFrame) {
        self.answers.send(Ok(frame)).await.expect("the client listens");
    }

    pub async fn batch(&mut self) -> Batch {
        self.next(|heard| &mut heard.batches).await
    }

    /// Takes the next producer and answers it with ordinary windows.
    pub async fn open(&mut self, last_sequence: u64) -> proto::OpenProducer {
        self.open_with(proto::ProducerOpened { last_sequence, ..opened() }).await
    }

    pub async fn open_with(&mut self, opened: proto::ProducerOpened) -> proto::OpenProducer {
        let open = self.asked_to_open().await;
        let opened = proto::ProducerOpened { producer: open.producer, ..opened };
        self.answer(proto::BrokerFrame { producers_opened: vec![opened], ..Default::default() })
            .await;
        open
    }

    pub async fn asked_to_open(&mut self) -> proto::OpenProducer {
        self.next(|heard| &mut heard.rest.open_producers).await
    }

    /// Takes the next goodbye of a producer, and answers it.
    pub async fn close(&mut self) -> u32 {
        let proto::CloseProducer { producer } =
            self.next(|heard| &mut heard.rest.close_producers).await;
        let closed = vec![proto::ProducerClosed { producer }];
        self.answer(proto::BrokerFrame { producers_closed: closed, ..Default::default() }).await;
        producer
    }

    pub async fn ack(&self, batch: &Batch, first_offset: u64) {
        let (first_sequence, count) = (batch.first_sequence, batch.messages.count());
        self.ack_part(batch.producer, (first_sequence, count), first_offset).await;
    }

    /// Acknowledges `count` messages from `first_sequence` on.
    pub async fn ack_part(
        &self,
        producer: u32,
        (first_sequence, count): (u64, u32),
        first_offset: u64,
    ) {
        let ack = proto::PublishAck { producer, first_sequence, first_offset, count };
        self.answer(proto::BrokerFrame { acks: vec![ack], ..Default::default() }).await;
    }

    /// Refuses `count` messages from `first_sequence` on.
    pub async fn refuse(
        &self,
        producer: u32,
        (first_sequence, count): (u64, u32),
        refusal: proto::Refusal,
        reason: &str,
    ) {
        let refusal = proto::PublishRefusal {
            producer,
            first_sequence,
            count,
            refusal: refusal.into(),
            reason: reason.to_owned(),
            retry_after_ms: 1,
        };
        self.answer(proto::BrokerFrame { refusals: vec![refusal], ..Default::default() }).await;
    }

    /// Takes the next consumer.
    pub async fn asked_to_join(&mut self) -> Introduced {
        let open = self.next(|heard| &mut heard.rest.open_consumers).await;
        let credit = self.next(|heard| &mut heard.rest.credits).await;
        let topics = self.next(|heard| &mut heard.rest.joins).await.topics;
        Introduced { open, topics, credit }
    }

    /// Takes the next consumer, and lets it join its first topic as queue 1.
    pub async fn join(&mut self) -> Introduced {
        let introduced = self.asked_to_join().await;
        self.joined(introduced.open.consumer, 1, &introduced.topics[0]).await;
        introduced
    }

    pub async fn joined(&self, consumer: u32, queue: u32, topic: &str) {
        let (topic, consumer_id) = (topic.to_owned(), 5);
        let joined = vec![proto::Joined { consumer, queue, topic, consumer_id, cursor: 0 }];
        self.answer(proto::BrokerFrame { joined, ..Default::default() }).await;
    }

    /// Takes the next goodbye of a consumer.
    pub async fn goodbye(&mut self) -> u32 {
        self.next(|heard| &mut heard.rest.close_consumers).await.consumer
    }

    /// Answers the goodbye of a consumer.
    pub async fn let_go(&self, consumer: u32) {
        let closed = vec![proto::ConsumerClosed { consumer }];
        self.answer(proto::BrokerFrame { consumers_closed: closed, ..Default::default() }).await;
    }

    /// Takes what a consumer says next of messages.
    pub async fn settling(&mut self) -> proto::Settle {
        self.next(|heard| &mut heard.rest.settles).await
    }

    pub async fn deliver(&self, deliveries: Deliveries) {
        self.send(BrokerFrame { deliveries: vec![deliveries], ..BrokerFrame::default() }).await;
    }

    /// Delivers first attempts at these offsets of queue 1, under a lease.
    pub async fn deliver_all(&self, offsets: std::ops::Range<u64>, lease_ms: u64) {
        let messages = offsets.map(|offset| delivered(offset, 1)).collect();
        self.deliver(Deliveries { queue: 1, epoch: 1, lease_ms, messages }).await;
    }

    pub async fn settled(&self, settled: proto::Settled) {
        let settled = vec![settled];
        self.answer(proto::BrokerFrame { settled, ..Default::default() }).await;
    }

    /// Answers that all is well.
    pub async fn settled_all(&self, settle: &proto::Settle) {
        let proto::Settle { queue, id, .. } = *settle;
        self.settled(proto::Settled { queue, id, ..Default::default() }).await;
    }

    /// Sends a consumer away from `/default/t`.
    pub async fn send_away(&self, consumer: u32, queue: u32, why: proto::Refusal, reason: &str) {
        self.send_away_from("/default/t", (consumer, queue), why, reason).await;
    }

    pub async fn send_away_from(
        &self,
        topic: &str,
        (consumer, queue): (u32, u32),
        why: proto::Refusal,
        reason: &str,
    ) {
        let left = proto::Left {
            consumer,
            queue,
            topic: topic.to_owned(),
            why: why.into(),
            reason: reason.to_owned(),
            retry_after_ms: 1,
        };
        self.answer(proto::BrokerFrame { left: vec![left], ..Default::default() }).await;
    }
}

/// What a broker usually lets a producer do.
pub fn opened() -> proto::ProducerOpened {
    proto::ProducerOpened {
        producer_id: 77,
        window_batches: 16,
        window_bytes: 1 << 20,
        message_bytes_max: 1 << 16,
        ..Default::default()
    }
}

/// The messages of a batch, decoded.
pub fn messages(batch: &Batch) -> Vec<proto::Message> {
    let bytes = batch.messages.bytes();
    let decode = |range| proto::Message::decode(bytes.slice(range)).expect("well formed");
    batch.messages.ranges().map(decode).collect()
}

/// The payloads of a batch, as text.
pub fn payloads(batch: &Batch) -> Vec<String> {
    let text = |message: proto::Message| String::from_utf8(message.payload.into()).expect("text");
    messages(batch).into_iter().map(text).collect()
}

/// A delivery whose payload tells its offset.
pub fn delivered(offset: u64, attempt: u32) -> Delivered {
    delivered_of(offset, attempt, (3, 4), &format!("m{offset}"))
}

/// A delivery of a payload with a schema.
pub fn delivered_of(offset: u64, attempt: u32, schema: (u64, u32), payload: &str) -> Delivered {
    let message = proto::Message {
        payload: payload.to_owned().into(),
        publish_time: 1_700_000_000_000,
        producer_name: "p".into(),
        attributes: [("a".to_owned(), "1".to_owned())].into(),
        schema_id: Some(schema.0),
        schema_version: Some(schema.1),
        routing_key: Some("k".into()),
    };
    let record = Record::parse_body(message.encode_to_vec().into()).expect("well formed");
    Delivered { offset: danube_core::Offset(offset), attempt, record }
}
