//! What a topic actor uses of the rest of the broker.

use super::{Arrivals, TopicHandle, VolatileOffsets};
use crate::cluster_hooks::BrokerLease;
use danube_broker_node::CatalogClient;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_registry::Schemas;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_telemetry::traces::Traces;
use danube_core::Incarnation;
use danube_core::{Fault, TopicId, TopicName};
use danube_store::Store;
use danube_wire::peer::Copies;
use futures::future::BoxFuture;
use std::sync::{Arc, Weak};
use tokio::sync::Semaphore;

/// The way from one topic to another.
pub(crate) trait Route: Send + Sync {
    /// The actor that serves a topic now, which is loaded if need be; `None` when it was deleted.
    fn served(&self, id: TopicId) -> BoxFuture<'_, Result<Option<TopicHandle>, Fault>>;

    /// A topic whose messages go into this broker's log; without waiting.
    fn neighbour(&self, name: &TopicName) -> Result<TopicHandle, Fault>;

    /// Publishes to a topic, whichever broker serves it.
    fn publish(&self, copies: Copies) -> BoxFuture<'_, Result<(), Fault>>;

    /// The offsets of a topic that keeps nothing; the same ones when it is loaded again.
    fn volatile_offsets(&self, id: TopicId) -> VolatileOffsets;
}

/// The handles that all topic actors of one broker share.
pub(crate) struct TopicDeps {
    pub(crate) catalog: CatalogClient,
    pub(crate) store: Arc<Store>,
    pub(crate) storage: Arc<RemoteStorage>,
    pub(crate) schemas: Arc<Schemas>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) traces: Traces,
    pub(crate) clock: Clock,
    pub(crate) incarnation: Incarnation,
    /// This broker's URL, which the compatible API puts into message ids.
    pub(crate) broker_url: String,
    /// One permit for each byte of publishes that wait for the log.
    pub(crate) publish_memory: Arc<Semaphore>,
    /// `None` on a standalone broker.
    pub(crate) lease: Option<Arc<dyn BrokerLease>>,
    /// Weak, because the table of topics owns the actors.
    pub(crate) route: Weak<dyn Route>,
    pub(crate) arrivals: Arrivals,
}

impl TopicDeps {
    /// The way to other topics.
    ///
    /// # Errors
    /// `Retry`: the broker is gone.
    pub(super) fn route(&self) -> Result<Arc<dyn Route>, Fault> {
        self.route.upgrade().ok_or_else(|| Fault::retry("the broker is stopping; connect again"))
    }

    /// The offsets of a topic that keeps nothing; the same ones when it is loaded again.
    pub(super) fn volatile_offsets(&self, id: TopicId) -> VolatileOffsets {
        let route = self.route.upgrade();
        let anew = || VolatileOffsets::starting(self.incarnation);
        route.map_or_else(anew, |route| route.volatile_offsets(id))
    }
}
