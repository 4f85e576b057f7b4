//! How a topic reaches other actors: its own next one, and that of its dead letters.
//!
//! What this leaves to others: where a topic is served. With one broker that is always here.

use super::{Arrivals, TopicHandle, VolatileOffsets};
use crate::schema::Schemas;
use danube_core::{Fault, TopicId, TopicName};
use danube_wire::peer::Copies;
use futures::future::BoxFuture;
use std::ops::Deref;
use std::sync::{Arc, Weak};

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

/// What a topic has of its broker.
pub(crate) struct Home {
    pub(crate) schemas: Arc<Schemas>,
    /// The broker owns its topics, and not the other way round.
    pub(crate) route: Weak<dyn Route>,
    pub(crate) arrivals: Arrivals,
}

impl Deref for Home {
    type Target = Schemas;

    fn deref(&self) -> &Schemas {
        &self.schemas
    }
}

impl Home {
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
