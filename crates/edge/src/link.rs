//! The connection to the cluster: one session for each broker in use, the lookup of a topic's
//! owner, and the rate limit.

mod body;
mod pacer;
mod producer;
mod session;

pub(crate) use producer::{BATCH_MESSAGES_MAX, Producer};
pub(crate) use session::{Answer, Session, edge_request};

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
/// Minimum time that a session with the cluster must last for the reconnect backoff to be reset.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// Where a producer was last opened: the session, and the topic or partition.
pub(crate) type Route = (Arc<Session>, String);
/// The result of the last attempt to connect to one broker. It is locked while connecting, so that
/// concurrent senders share one attempt.
type SessionSlot = Arc<tokio::sync::Mutex<Option<Result<Arc<Session>, (Instant, Fault)>>>>;

/// Permission to send one batch of about `bytes_max` bytes. Other topics on the same session wait
/// until it is dropped.
pub(crate) struct SendPermit {
    pub(crate) bytes_max: usize,
    _guard: OwnedMutexGuard<()>,
}

pub(crate) struct Link {
    options: EdgeOptions,
    /// The bootstrap session, on which the owners of topics are looked up. `None` while
    /// disconnected.
    bootstrap: watch::Sender<Option<Arc<Session>>>,
    /// The sessions other than the bootstrap session, by broker URL.
    others: Mutex<HashMap<String, SessionSlot>>,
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

    /// Keeps the bootstrap session with the cluster open, reconnecting whenever it ends. Dropping
    /// the future ends the sessions with all brokers.
    pub(crate) async fn run(&self) {
        let _stop = self.stopped.clone().drop_guard();
        let mut backoff = Backoff::default();
        loop {
            let fault = match self.connect().await {
                Ok(session) => {
                    tracing::info!(broker = session.broker_url, "connected to the cluster");
                    self.error.clear();
                    self.bootstrap.send_replace(Some(Arc::clone(&session)));
                    let began = Instant::now();
                    let fault = tokio::select! {
                        fault = session.ended() => fault,
                        never = self.keep_brokers_current(&session) => match never {},
                    };
                    self.brokers.lock().failed(&session.broker_url, Instant::now());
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
    async fn connect(&self) -> Result<Arc<Session>, Fault> {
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

    async fn connect_to(&self, url: &str) -> Result<Arc<Session>, Fault> {
        let connected = Session::connect(&self.options, url, url, &self.stopped).await;
        let mut brokers = self.brokers.lock();
        match &connected {
            Ok(session) => {
                brokers.learn(&session.headers);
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

    /// Refreshes the list of brokers, because a session can outlast all brokers that it has listed.
    async fn keep_brokers_current(&self, session: &Session) -> Infallible {
        if !session.headers.contains_key(BROKERS) {
            return std::future::pending().await;
        }
        let mut interval = REFRESH_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            let listed = session.list_brokers().await;
            interval = refresh_interval(listed.as_ref().err());
            if let Ok(headers) = listed {
                self.brokers.lock().learn(&headers);
            }
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.bootstrap.borrow().is_some()
    }

    /// Waits for a session with any broker.
    pub(crate) async fn connected(&self) -> Arc<Session> {
        let mut sessions = self.bootstrap.subscribe();
        loop {
            let current = sessions.borrow_and_update().clone();
            if let Some(session) = current.filter(|session| session.is_open()) {
                return session;
            }
            // `changed` cannot fail, because `self` owns the watch channel's sender.
            let _ = sessions.changed().await;
        }
    }

    /// Opens a producer on the broker that owns its topic. If the cluster's topic is partitioned,
    /// it uses the first partition, because order is kept only within a partition.
    pub(crate) async fn open(
        &self,
        mut request: OpenProducer,
        route: &mut Option<Route>,
    ) -> Result<Producer, Fault> {
        let mut session;
        (session, request.topic) = match route.take() {
            Some(route) => route,
            None => (self.connected().await, request.topic),
        };
        for _ in 0..HOPS_MAX {
            let owner = match Producer::open(&session, request.clone()).await? {
                Opening::Opened(producer) => {
                    *route = Some((session, request.topic));
                    return Ok(producer);
                }
                Opening::Elsewhere(owner) => owner,
            };
            session = match owner.filter(|owner| !owner.connect_url.is_empty()) {
                Some(owner) => {
                    request.topic = owner.topic;
                    self.session(&owner.connect_url, &owner.broker_url).await?
                }
                // The contacted broker did not name the topic's owner. It may be cut off from its
                // cluster, so try another broker.
                None => {
                    let Some(other) = self.other_broker(&session.broker_url) else { break };
                    self.session(&other, &other).await?
                }
            };
        }
        Err(Fault::retry("no broker of the cluster serves the topic now"))
    }

    async fn session(&self, connect_url: &str, broker_url: &str) -> Result<Arc<Session>, Fault> {
        let bootstrap = self.bootstrap.borrow().clone();
        if let Some(session) =
            bootstrap.filter(|session| session.is_open() && session.broker_url == broker_url)
        {
            return Ok(session);
        }
        let slot = Arc::clone(self.others.lock().entry(broker_url.to_owned()).or_default());
        let requested_at = Instant::now();
        let mut slot = slot.lock().await;
        match &*slot {
            Some(Ok(session)) if session.is_open() => return Ok(Arc::clone(session)),
            Some(Err((failed, fault))) if *failed > requested_at => return Err(fault.clone()),
            _ => {}
        }
        let session = Session::connect(&self.options, connect_url, broker_url, &self.stopped).await;
        *slot = Some(session.clone().map_err(|fault| (Instant::now(), fault)));
        session
    }

    /// Waits until the session's flow-control window and the rate limit allow a batch to be sent.
    /// Callers are served in order of arrival.
    pub(crate) async fn send_permit(&self, session: &Session) -> SendPermit {
        let guard = Arc::clone(&session.send_lock).lock_owned().await;
        let window = session.wait_for_window().await;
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
