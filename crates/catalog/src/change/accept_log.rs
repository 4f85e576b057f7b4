//! Goes on with a log that is not the one that the catalog knows.

use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::{Fault, FaultKind};
use danube_core::ids::{Incarnation, Offset};
use danube_core::intent::Delivery;
use danube_core::name::{SubscriptionName, TopicName};
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["accepted", "accepted without any message"];

/// More offsets than a topic uses between two lost logs. 8,191 times as many are still whole numbers
/// for every client.
pub(super) const OFFSETS: u64 = 1 << 40;
const LOSSES_MAX: u64 = 8_191;
/// More topics, schemas, or subscriptions of a topic than were made since a catalog was copied: the log
/// knows them by numbers that such a catalog would give again.
const NUMBERS: u32 = 1 << 20;

/// Goes on with another log than the catalog's, because somebody has accepted what is lost by it. New
/// messages of every topic get offsets above all that can have been promised, and what is made from now
/// on gets numbers that the log has never seen.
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
    /// The last process start that the log has seen; 0 for none.
    pub last_start: Incarnation,
    /// Whether it has no message, so that subscriptions begin with the next one.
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
            // Failovers leave offsets out as well.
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
