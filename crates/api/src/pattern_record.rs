//! Records a consumer's pattern in the catalog, so that a topic that appears while the consumer is
//! away is new to it. All protocols that have patterns do this before they subscribe to a match.

use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::change::RecordPattern;
use danube_catalog::{Catalog, FollowedPattern, PATTERN_RECORDS_MAX};
use danube_core::Position;

/// What a consumer needs before it subscribes to the matches of its pattern.
pub(crate) struct PendingRecord {
    /// The change to commit, if one is possible.
    change: Option<RecordPattern>,
    /// What the consumer is warned about; `None` if it has chosen its start or has a match.
    risk: Option<String>,
    /// Why the record is impossible, or may not last.
    obstacle: Option<String>,
}

impl PendingRecord {
    /// Returns `None` if there is nothing to commit or to warn of.
    pub(crate) fn of(
        view: &Catalog,
        followed: &FollowedPattern,
        start: Option<Position>,
    ) -> Option<PendingRecord> {
        if start == Some(Position::Earliest) || followed.is_stored(view) {
            return None;
        }
        let FollowedPattern { pattern, subscription, .. } = followed;
        // The workers' default is meant for task queues, which keep their messages for it.
        let may_miss =
            start.is_none() && subscription.as_str() != "workers" && !followed.has_match(view);
        let risk = may_miss.then(|| {
            format!(
                "`{pattern}` matches no topic yet, and subscription `{subscription}` can miss the \
                 first events of a stream that appears while its consumer is away"
            )
        });
        let change = RecordPattern::of(view, followed, Clock::wall());
        let obstacle = match &change {
            Some(change) => view.has_full_pattern_records(change.namespace.as_ref()).then(|| {
                format!("a namespace remembers only its latest {PATTERN_RECORDS_MAX} such patterns")
            }),
            None => {
                Some("the client may not consume such topics in any existing namespace".to_owned())
            }
        };
        (change.is_some() || risk.is_some()).then_some(PendingRecord { change, risk, obstacle })
    }

    /// Commits the record, and returns a warning if the consumer can still miss messages. A failure
    /// does not stop the consumer, which needs no record while it is connected.
    pub(crate) async fn commit(self, catalog: &CatalogClient) -> Option<String> {
        let mut obstacle = self.obstacle;
        if let Some(change) = self.change
            && let Err(fault) = catalog.commit(change).await
        {
            obstacle = Some(format!("the pattern was not recorded ({})", fault.message));
        }
        Some(format!("{}, because {}; start at `earliest` to read them", self.risk?, obstacle?))
    }
}
