//! Applies the catalog's rules for the start of a new subscription to a topic's log.

use super::Topics;
use danube_catalog::{Catalog, Topic};
use danube_core::delivery::Progress;
use danube_core::{Delivery, Offset, TopicName};
use danube_store::TopicLog;

/// Returns where a new subscription of `topic` starts if it names no position.
pub(super) fn default_start(
    view: &Catalog,
    name: &TopicName,
    topic: &Topic,
    log: &TopicLog,
) -> Offset {
    let bounds = log.bounds();
    view.default_start_offset(name, topic, bounds.start..bounds.next, |subscription| {
        log.read_subscription(subscription.id, subscription.start, Progress::cursor)
    })
}

impl Topics {
    /// Returns the default start offset for a new subscription, or `None` if the topic is missing
    /// or not reliable.
    pub fn start(&self, name: &TopicName) -> Option<Offset> {
        let view = self.deps.catalog.view();
        let (topic, log) = self.reliable_log(&view, name)?;
        Some(default_start(&view, name, topic, &log))
    }

    /// Like [`start`](Self::start), for a client of the compatible API.
    pub(super) fn compatible_start(&self, name: &TopicName) -> Option<Offset> {
        let view = self.deps.catalog.view();
        let (topic, log) = self.reliable_log(&view, name)?;
        let bounds = log.bounds();
        Some(view.compatible_start_offset(name, topic, bounds.start..bounds.next))
    }

    fn reliable_log<'a>(
        &self,
        view: &'a Catalog,
        name: &TopicName,
    ) -> Option<(&'a Topic, TopicLog)> {
        let topic = view.topic(name).filter(|topic| topic.delivery == Delivery::Reliable)?;
        self.begin_log(topic);
        Some((topic, self.deps.store.topic(topic.id, topic.epoch)))
    }
}
