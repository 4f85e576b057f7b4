//! Reports which topics each catalog change affects, to the background jobs that a broker runs for
//! each topic that it owns.

use crate::CatalogClient;
use danube_catalog::Catalog;
use danube_core::TopicId;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// A subscription to the changes of all topics in this broker's catalog replica.
pub struct TopicChanges {
    catalog: CatalogClient,
    revisions: watch::Receiver<u64>,
    /// Topic creations do not notify `revisions`, and a new partition inherits its topic's webhooks
    /// and schedules.
    creations: watch::Receiver<TopicId>,
    previous: Option<Arc<Catalog>>,
}

/// A snapshot of the catalog, and the topics in which it may differ from the previous snapshot.
pub struct AffectedTopics {
    pub view: Arc<Catalog>,
    /// The ids of the topics that may have changed, including deleted ones.
    pub ids: BTreeSet<TopicId>,
}

impl TopicChanges {
    pub fn new(catalog: CatalogClient) -> TopicChanges {
        let revisions = catalog.watch();
        let creations = catalog.meta().watch_topics();
        TopicChanges { catalog, revisions, creations, previous: None }
    }

    /// Returns all topics at the first call, and then waits for a change. Returns `None` once the
    /// catalog has shut down. Cancelling the wait loses no change.
    pub async fn next_change(&mut self) -> Option<AffectedTopics> {
        if self.previous.is_some() {
            let changed = tokio::select! {
                changed = self.revisions.changed() => changed,
                changed = self.creations.changed() => changed,
            };
            changed.ok()?;
        }
        let view = self.catalog.view();
        let ids = match self.previous.replace(Arc::clone(&view)) {
            Some(previous) => view.affected_since(&previous),
            None => view.topics().map(|(_, topic)| topic.id).collect(),
        };
        Some(AffectedTopics { view, ids })
    }
}
