//! Adopts a message log that does not match the catalog, accepting data loss.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::{Fault, FaultKind};
use danube_core::ids::{Incarnation, Offset};
use danube_core::intent::Delivery;
use danube_core::name::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["accepted", "accepted without any message"];

/// Offsets skipped per lost log: more than a topic uses between two losses. 8,191 such gaps stay
/// below 2^53, so every client can represent them exactly.
pub(super) const OFFSETS: u64 = 1 << 40;
const LOSSES_MAX: u64 = 8_191;
/// IDs skipped after a lost log. An outdated catalog could otherwise reuse topic, schema or
/// subscription IDs that the log already contains.
const NUMBERS: u32 = 1 << 20;

/// Adopts a log that does not match the catalog, after an operator has accepted the data loss.
/// Offsets and IDs jump ahead so that none is reused.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Incarnation, WallMs};
/// let mut catalog = Catalog::default();
/// let accept = AcceptLog { last_start: Incarnation(7), is_empty: false };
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
}

impl AcceptLog {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        catalog.logs_lost = catalog.logs_lost.saturating_add(1);
        if catalog.logs_lost > LOSSES_MAX {
            let why = "too many logs were lost: no offsets are left; begin a new data directory";
            return Err(Fault::new(FaultKind::Exhausted, why));
        }
        let first = Offset(catalog.logs_lost * OFFSETS);
        catalog.incarnation = catalog.incarnation.max(self.last_start);
        match catalog.brokers.get_mut(&stamp.node).filter(|_| !stamp.node.is_alone()) {
            Some(broker) => broker.log_opened = self.last_start,
            None => catalog.log_opened = self.last_start,
        }
        catalog.next_topic.0 = catalog.next_topic.0.saturating_add(NUMBERS);
        catalog.next_schema.0 = catalog.next_schema.0.saturating_add(NUMBERS.into());
        let reliable = |(name, topic): (&TopicName, &crate::Topic)| {
            let is_in_it = topic.delivery == Delivery::Reliable && topic.owner == stamp.node;
            is_in_it.then(|| name.clone())
        };
        let names: Vec<TopicName> = catalog.topics().filter_map(reliable).collect();
        for name in names {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            // Failovers also skip offsets, so the topic may already be past `first`.
            let first = first.max(topic.first_offset.plus(OFFSETS));
            topic.first_offset = first;
            let next = &mut topic.next_subscription.0;
            *next = next.saturating_add(NUMBERS);
            let subscriptions: Vec<SubscriptionName> = match self.is_empty {
                true => topic.subscriptions.keys().cloned().collect(),
                false => Vec::new(),
            };
            for subscription in subscriptions {
                let known = topic.subscriptions.get_mut(&subscription).expect("listed just now");
                known.start = first;
            }
        }
        Ok(Outcome::LogAccepted { first_offset: first })
    }
}
