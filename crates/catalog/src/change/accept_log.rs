//! Adopts a message log that does not match the catalog, accepting data loss.

use super::{Outcome, Stamp};
use crate::Catalog;
use crate::restored_ids::{LOST_LOG_ID_GAP, LOST_LOG_OFFSET_GAP, RESTORED_IDS_LEVEL};
use danube_core::fault::Fault;
use danube_core::ids::{Incarnation, Offset};
use danube_core::intent::Delivery;
use danube_core::name::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["accepted", "accepted empty log"];

/// Maximum number of times that an operator can accept the loss of a log. Offsets jump ahead each
/// time, and must stay below 2^53.
const LOSSES_MAX: u64 = 8_191;

/// Adopts a log that does not match the catalog, after an operator has accepted the data loss.
/// Offsets and IDs jump ahead so that none is reused.
///
/// ```
/// # use test_limit as _;
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Incarnation, WallMs};
/// let mut catalog = Catalog::default();
/// let accept = AcceptLog { last_start: Incarnation(7), is_empty: false, is_complete: false };
/// catalog.apply(&Command::new(accept.into(), WallMs(5)))?;
/// assert_eq!(catalog.incarnation(), Incarnation(7));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AcceptLog {
    /// Latest incarnation recorded in the log; 0 if none.
    pub last_start: Incarnation,
    /// Whether the log is empty. If so, subscriptions restart at the next published message.
    pub is_empty: bool,
    /// Whether the accepted log reaches the position that the catalog records as uploaded. The
    /// catalog then keeps that position, so that a failover still detects a remote log that was
    /// rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_complete: bool,
}

impl AcceptLog {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        catalog.logs_lost = catalog.logs_lost.saturating_add(1);
        if catalog.logs_lost > LOSSES_MAX {
            let why = "too many logs were lost: no offsets are left; begin a new data directory";
            return Err(Fault::at_limit(why));
        }
        let first = Offset(catalog.logs_lost * LOST_LOG_OFFSET_GAP);
        catalog.incarnation = catalog.incarnation.max(self.last_start);
        catalog.clear_log_end(stamp.node);
        if !self.is_complete {
            catalog.clear_uploaded_end(stamp.node);
        }
        match catalog.brokers.get_mut(&stamp.node).filter(|_| !stamp.node.is_alone()) {
            Some(broker) => broker.log_opened = self.last_start,
            None => catalog.log_opened = self.last_start,
        }
        catalog.next_topic.0 = catalog.next_topic.0.saturating_add(LOST_LOG_ID_GAP);
        catalog.next_schema.0 = catalog.next_schema.0.saturating_add(LOST_LOG_ID_GAP.into());
        let reliable = |(name, topic): (&TopicName, &crate::Topic)| {
            let is_affected = topic.delivery == Delivery::Reliable && topic.owner == stamp.node;
            is_affected.then(|| name.clone())
        };
        let names: Vec<TopicName> = catalog.topics().filter_map(reliable).collect();
        let counts_branches = catalog.level >= RESTORED_IDS_LEVEL;
        for name in names {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            // Failovers also skip offsets, so the topic may already be past `first`.
            let reached = if counts_branches { topic.reached_offset() } else { topic.first_offset };
            let first = first.max(reached.plus(LOST_LOG_OFFSET_GAP));
            topic.first_offset = first;
            let next = &mut topic.next_subscription.0;
            *next = next.saturating_add(LOST_LOG_ID_GAP);
            let subscriptions: Vec<SubscriptionName> = if self.is_empty {
                topic.subscriptions.keys().cloned().collect()
            } else {
                Vec::new()
            };
            for subscription in subscriptions {
                let record =
                    topic.subscriptions.get_mut(&subscription).expect("the name was listed above");
                record.start = first;
            }
        }
        // A restored standalone broker's catalog was rolled back with its log, so it may have lost
        // whole queues. A cluster member's catalog was not rolled back.
        if stamp.node.is_alone() {
            catalog.skip_lost_queues();
            catalog.log_id = None;
        }
        Ok(Outcome::LogAccepted { first_offset: first })
    }
}
