//! The connection to the cluster: one stream for each broker in use, the lookup of a topic's
//! owner, and the rate limit.

mod body;
mod broker_stream;
mod pacer;
mod producer;

pub(crate) use broker_stream::{Answer, BrokerStream, edge_request};
pub(crate) use producer::{BATCH_MESSAGES_MAX, Producer};

use crate::backoff::Backoff;
use crate::last_error::LastError;
use crate::options::EdgeOptions;
use crate::random::random;
use danube_broker_telemetry::Clock;
use danube_core::Fault;
use danube_core::rate::RateLimit;
use danube_wire::brokers::{KnownBrokers, REFRESH_INTERVAL, refresh_interval};
use danube_wire::peer::BROKERS;
use danube_wire::proto::stream::OpenProducer;
use parking_lot::Mutex;
use producer::Opening;
use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

/// Maximum number of brokers that one attempt to open a producer contacts.
const HOPS_MAX: usize = 3;
/// Minimum time that a stream to the cluster must last for the reconnect backoff to be reset.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Where a producer was last opened: the stream, and the topic or partition.
pub(crate) type Route = (Arc<BrokerStream>, String);
/// The result of the last attempt to connect to one broker. It is locked while connecting, so that
/// concurrent senders share one attempt.
type StreamSlot = Arc<tokio::sync::Mutex<Option<Result<Arc<BrokerStream>, (Instant, Fault)>>>>;

/// Permission to send one batch of about `bytes_max` bytes. Other topics on the same stream wait
/// until it is dropped.
pub(crate) struct SendPermit {
    pub(crate) bytes_max: usize,
    _guard: OwnedMutexGuard<()>,
}

pub(crate) struct Link {
    options: EdgeOptions,
    /// The bootstrap stream, on which the owners of topics are looked up. `None` while
    /// disconnected.
    bootstrap: watch::Sender<Option<Arc<BrokerStream>>>,
    /// The streams other than the bootstrap stream, by broker URL.
    others: Mutex<HashMap<String, StreamSlot>>,
    brokers: Mutex<KnownBrokers>,
    rate: Mutex<RateLimit>,
    clock: Clock,
    stopped: CancellationToken,
    pub(crate) error: LastError,
}

impl Link {
    pub(crate) fn new(options: &EdgeOptions) -> Link {
        let rate = u32::try_from(options.max_bytes_per_second).unwrap_or(u32::MAX);
        Link {
            options: options.clone(),
            bootstrap: watch::Sender::new(None),
            others: Mutex::default(),
            brokers: Mutex::new(KnownBrokers::new(vec![options.cluster_url.clone()])),
            rate: Mutex::new(RateLimit::new(rate)),
            clock: Clock::start(),
            stopped: CancellationToken::new(),
            error: LastError::default(),
        }
    }

    /// Keeps the bootstrap stream to the cluster open, reconnecting whenever it ends. Dropping
    /// the future ends the streams to all brokers.
    pub(crate) async fn run(&self) {
        let _stop = self.stopped.clone().drop_guard();
        let mut backoff = Backoff::default();
        loop {
            let fault = match self.connect().await {
                Ok(stream) => {
                    tracing::info!(broker = stream.broker_url, "connected to the cluster");
                    self.error.clear();
                    self.bootstrap.send_replace(Some(Arc::clone(&stream)));
                    let began = Instant::now();
                    let fault = tokio::select! {
                        fault = stream.ended() => fault,
                        never = self.keep_brokers_current(&stream) => match never {},
                    };
                    self.brokers.lock().failed(&stream.broker_url, Instant::now());
                    if began.elapsed() >= STABLE_AFTER {
                        backoff.reset();
                    }
                    fault
                }
                Err(fault) => fault,
            };
            self.error.set(fault.message);
            self.bootstrap.send_replace(None);
            tokio::time::sleep(backoff.pause(random())).await;
        }
    }

    /// Connects to the configured address, unless its broker has just failed, and else to one other
    /// broker.
    async fn connect(&self) -> Result<Arc<BrokerStream>, Fault> {
        let urls = self.brokers.lock().in_order(Instant::now());
        let first = urls.first().unwrap_or(&self.options.cluster_url);
        let mut connected = self.connect_to(first).await;
        if connected.is_err()
            && let Some(other) = self.other_broker(first)
        {
            connected = self.connect_to(&other).await.or(connected);
        }
        connected
    }

    async fn connect_to(&self, url: &str) -> Result<Arc<BrokerStream>, Fault> {
        let connected = BrokerStream::connect(&self.options, url, url, &self.stopped).await;
        let mut brokers = self.brokers.lock();
        match &connected {
            Ok(stream) => {
                brokers.learn(&stream.headers);
            }
            Err(_) => brokers.failed(url, Instant::now()),
        }
        connected
    }

    /// Picks an address other than `url` at random, and prefers brokers that have not just failed.
    fn other_broker(&self, url: &str) -> Option<String> {
        let now = Instant::now();
        let brokers = self.brokers.lock();
        if !brokers.has_discovered() {
            return None;
        }
        let others = brokers.in_order(now).into_iter().filter(|other| other != url);
        let (avoided, working): (Vec<_>, Vec<_>) =
            others.partition(|other| brokers.is_avoided(other, now));
        pick(&working).or(avoided.first()).cloned()
    }

    /// Refreshes the list of brokers, because a stream can outlast all brokers that it has listed.
    async fn keep_brokers_current(&self, stream: &BrokerStream) -> Infallible {
        if !stream.headers.contains_key(BROKERS) {
            std::future::pending::<()>().await;
        }
        let mut interval = REFRESH_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let listed = stream.list_brokers().await;
            interval = refresh_interval(listed.as_ref().err());
            if let Ok(headers) = listed {
                self.brokers.lock().learn(&headers);
            }
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.bootstrap.borrow().is_some()
    }

    /// Waits for a stream to any broker.
    pub(crate) async fn connected(&self) -> Arc<BrokerStream> {
        let mut streams = self.bootstrap.subscribe();
        loop {
            let current = streams.borrow_and_update().clone();
            if let Some(stream) = current.filter(|stream| stream.is_open()) {
                return stream;
            }
            // `changed` cannot fail, because `self` owns the watch channel's sender.
            let _ = streams.changed().await;
        }
    }

    /// Opens a producer on the broker that owns its topic. If the cluster's topic is partitioned,
    /// it uses the first partition, because order is kept only within a partition.
    pub(crate) async fn open(
        &self,
        mut request: OpenProducer,
        route: &mut Option<Route>,
    ) -> Result<Producer, Fault> {
        let mut stream;
        (stream, request.topic) = match route.take() {
            Some(route) => route,
            None => (self.connected().await, request.topic),
        };
        for _ in 0..HOPS_MAX {
            let owner = match Producer::open(&stream, request.clone()).await? {
                Opening::Opened(producer) => {
                    *route = Some((stream, request.topic));
                    return Ok(producer);
                }
                Opening::Elsewhere(owner) => owner,
            };
            stream = match owner.filter(|owner| !owner.connect_url.is_empty()) {
                Some(owner) => {
                    request.topic = owner.topic;
                    self.stream(&owner.connect_url, &owner.broker_url).await?
                }
                // The contacted broker did not name the topic's owner. It may be cut off from its
                // cluster, so try another broker.
                None => {
                    let Some(other) = self.other_broker(&stream.broker_url) else { break };
                    self.stream(&other, &other).await?
                }
            };
        }
        Err(Fault::retry("no broker of the cluster serves the topic now"))
    }

    async fn stream(
        &self,
        connect_url: &str,
        broker_url: &str,
    ) -> Result<Arc<BrokerStream>, Fault> {
        let bootstrap = self.bootstrap.borrow().clone();
        if let Some(stream) =
            bootstrap.filter(|stream| stream.is_open() && stream.broker_url == broker_url)
        {
            return Ok(stream);
        }
        let slot = Arc::clone(self.others.lock().entry(broker_url.to_owned()).or_default());
        let requested_at = Instant::now();
        let mut slot = slot.lock().await;
        match &*slot {
            Some(Ok(stream)) if stream.is_open() => return Ok(Arc::clone(stream)),
            Some(Err((failed, fault))) if *failed > requested_at => return Err(fault.clone()),
            _ => {}
        }
        let stream =
            BrokerStream::connect(&self.options, connect_url, broker_url, &self.stopped).await;
        *slot = Some(stream.clone().map_err(|fault| (Instant::now(), fault)));
        stream
    }

    /// Waits until the stream's flow-control window and the rate limit allow a batch to be sent.
    /// Callers are served in order of arrival.
    pub(crate) async fn send_permit(&self, stream: &BrokerStream) -> SendPermit {
        let guard = Arc::clone(&stream.send_lock).lock_owned().await;
        let window = stream.wait_for_window().await;
        loop {
            let wait_ms = self.rate.lock().wait_ms(self.clock.now());
            if wait_ms == 0 {
                let bytes_max = pacer::batch_bytes(window, self.options.max_bytes_per_second);
                return SendPermit { bytes_max, _guard: guard };
            }
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        }
    }

    /// Charges a batch's bytes to the rate limit. Call it before dropping the [`SendPermit`].
    pub(crate) fn charge(&self, bytes: usize) {
        self.rate.lock().take(bytes as u64);
    }
}

fn pick(urls: &[String]) -> Option<&String> {
    urls.get((random() as usize).checked_rem(urls.len())?)
}
