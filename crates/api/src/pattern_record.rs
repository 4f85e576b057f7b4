//! Records a consumer's pattern in the catalog, so that a topic that appears while the consumer is
//! away is new to it. All protocols that have patterns do this before they subscribe to a match.

use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::change::RecordPattern;
use danube_catalog::{Catalog, FollowedPattern};
use danube_core::Position;

/// A record that the catalog lacks.
pub(crate) struct PendingRecord(RecordPattern);

impl PendingRecord {
    /// Returns `None` if no record is needed or possible.
    pub(crate) fn of(
        view: &Catalog,
        followed: &FollowedPattern,
        start: Option<Position>,
    ) -> Option<PendingRecord> {
        if start == Some(Position::Earliest) || followed.is_stored(view) {
            return None;
        }
        RecordPattern::of(view, followed, Clock::wall()).map(PendingRecord)
    }

    /// Commits the record. A failure does not stop the consumer, which needs no record while it is
    /// connected.
    pub(crate) async fn commit(self, catalog: &CatalogClient) {
        let pattern = self.0.pattern.clone();
        if let Err(fault) = catalog.commit(self.0).await {
            tracing::debug!(%pattern, error = %fault.message, "failed to record a pattern");
        }
    }
}
