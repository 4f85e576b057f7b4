//! Gives each caller connections of its own for the streams that this broker relays for it.
//!
//! HTTP/2 data that is not read keeps a part of its connection's flow-control window, so a few
//! stalled streams stop all others of that connection. A caller's lane is one connection to each
//! broker that it uses, which counts against its share of the client connections. Callers that can
//! have no further connection share one.

use super::PeerConnections;
use danube_broker_access::connections::{ConnectionSlots, OutgoingSlot};
use danube_broker_access::shares::Holder;
use danube_wire::connect::Channel;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// If more callers than this have dedicated connections, streams that a third broker must relay
/// around a broken link use the shared connection. A broker relays only a limited number of
/// connections, and Raft needs some of them.
const DETOURED_LANES_MAX: usize = 64;
/// How often a caller's own connections are checked, and closed if they carry no stream. Closing
/// them at once would let a caller with short streams use up this broker's local ports.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Connect = BoxFuture<'static, Result<Channel, String>>;

pub(super) struct Lanes {
    slots: Arc<ConnectionSlots>,
    callers: Mutex<HashMap<Holder, Arc<Lane>>>,
    /// The connections that are shared by all callers that may not open one of their own.
    shared: Links,
}

struct Lane {
    holder: Holder,
    links: Links,
    /// The permits that count these connections against the caller's connection limit, by broker
    /// URL.
    slots: Mutex<HashMap<String, OutgoingSlot>>,
}

/// One connection to each other broker.
struct Links {
    pool: Arc<PeerConnections>,
    /// The attempts to connect, by URL. Streams that open at the same time share one.
    attempts: Mutex<HashMap<String, WeakShared<Connect>>>,
}

/// One stream's handle to its caller's own connections (its lane). It must be kept until the stream
/// has ended.
pub(crate) struct LaneUse {
    lanes: Arc<Lanes>,
    lane: Arc<Lane>,
}

impl Lanes {
    pub(super) fn new(links: &PeerConnections, slots: Arc<ConnectionSlots>) -> Arc<Lanes> {
        Arc::new(Lanes { slots, callers: Mutex::default(), shared: Links::new(links) })
    }

    pub(super) fn enter(self: &Arc<Lanes>, holder: &Holder) -> LaneUse {
        let mut callers = self.callers.lock();
        let lane = callers.entry(holder.clone()).or_insert_with(|| {
            tokio::spawn(close_when_idle(Arc::downgrade(self), holder.clone()));
            let links = Links::new(&self.shared.pool);
            Arc::new(Lane { holder: holder.clone(), links, slots: Mutex::default() })
        });
        LaneUse { lanes: Arc::clone(self), lane: Arc::clone(lane) }
    }

    /// Closes the connections of the caller `holder` unless a stream uses them. Returns whether
    /// they are gone.
    fn close_if_idle(&self, holder: &Holder) -> bool {
        let mut callers = self.callers.lock();
        let is_idle = callers.get(holder).is_none_or(|lane| Arc::strong_count(lane) == 1);
        if is_idle {
            callers.remove(holder);
        }
        is_idle
    }
}

async fn close_when_idle(lanes: Weak<Lanes>, holder: Holder) {
    loop {
        tokio::time::sleep(IDLE_CHECK_INTERVAL).await;
        if lanes.upgrade().is_none_or(|lanes| lanes.close_if_idle(&holder)) {
            return;
        }
    }
}

impl Links {
    /// Creates an empty connection pool with the settings and routes of `template`.
    fn new(template: &PeerConnections) -> Links {
        Links { pool: Arc::new(template.separate_pool()), attempts: Mutex::default() }
    }

    fn connect(&self, url: &str) -> Shared<Connect> {
        let mut attempts = self.attempts.lock();
        if let Some(attempt) = attempts.get(url).and_then(WeakShared::upgrade) {
            return attempt;
        }
        let pool = Arc::clone(&self.pool);
        let address = url.to_owned();
        let connect: Connect = Box::pin(async move {
            pool.channel_to(&address).await.map_err(|failed| failed.error.to_string())
        });
        let attempt = connect.shared();
        attempts.extend(attempt.downgrade().map(|weak| (url.to_owned(), weak)));
        attempt
    }
}

impl LaneUse {
    /// Returns the caller's connection to the broker at `url`, or why there is none.
    pub(crate) async fn channel(&self, url: &str) -> Result<Channel, String> {
        if let Some(channel) = self.lane.links.pool.cached(url) {
            return Ok(channel);
        }
        let is_detoured = !self.lanes.shared.pool.routes().path(url).relays.is_empty();
        self.choose_links(url, is_detoured).connect(url).await
    }

    /// Chooses the caller's own pool or the shared pool for a connection to `url`. A connection in
    /// its own pool counts against the caller's limit.
    fn choose_links(&self, url: &str, is_detoured: bool) -> &Links {
        let LaneUse { lanes, lane } = self;
        if is_detoured && lanes.callers.lock().len() > DETOURED_LANES_MAX {
            return &lanes.shared;
        }
        let mut slots = lane.slots.lock();
        if !slots.contains_key(url) {
            let Some(slot) = lanes.slots.take_outgoing(&lane.holder) else {
                return &lanes.shared;
            };
            slots.insert(url.to_owned(), slot);
        }
        &lane.links
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_broker_access::SecurityOptions;
    use danube_broker_access::shares::{Pool, Resource};
    use std::collections::HashSet;
    use std::ptr;

    const URL: &str = "http://127.0.0.1:1";

    fn caller(number: u8) -> Holder {
        Holder::Network([10, 0, 0, number].into())
    }

    fn lanes_with(memory: &Pool) -> Arc<Lanes> {
        let links = PeerConnections::new(&SecurityOptions::default(), "localhost".to_owned());
        Lanes::new(&links.unwrap(), ConnectionSlots::of_brokers(false, memory.clone()))
    }

    fn is_shared(stream: &LaneUse, url: &str, is_detoured: bool) -> bool {
        ptr::eq(stream.choose_links(url, is_detoured), &raw const stream.lanes.shared)
    }

    #[tokio::test]
    async fn each_caller_has_one_connection_of_its_own_while_there_are_slots() {
        let lanes = lanes_with(&Pool::new(Resource::ConnectionBytes, 1 << 30));
        let streams: Vec<_> = (0..200).map(|number| lanes.enter(&caller(number % 100))).collect();
        let links: HashSet<_> =
            streams.iter().map(|stream| ptr::from_ref(stream.choose_links(URL, false))).collect();
        // A sixteenth of the 256 slots, without their reserve.
        assert_eq!(links.len(), 15 + 1);
        assert!(links.contains(&ptr::from_ref(&lanes.shared)));
        assert!(!is_shared(&streams[0], URL, false));
        assert!(is_shared(&streams[0], URL, true), "so many would fill a relay");
    }

    #[tokio::test]
    async fn a_caller_pays_for_its_connections_until_its_last_stream_has_ended() {
        // A share of three connections.
        let memory = Pool::new(Resource::ConnectionBytes, 2 << 20);
        let lanes = lanes_with(&memory);
        let stream = lanes.enter(&caller(0));
        let shared = ["a", "b", "c", "d", "a"].map(|url| is_shared(&stream, url, true));
        assert_eq!(shared, [false, false, false, true, false]);
        assert!(!lanes.close_if_idle(&caller(0)));
        assert_eq!(memory.status().used, 3 << 19);
        drop(stream);
        assert!(lanes.close_if_idle(&caller(0)));
        assert_eq!(memory.status().used, 0);
    }
}
