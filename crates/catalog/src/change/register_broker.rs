//! Says where a broker of the cluster is.

use super::{Outcome, Stamp};
use crate::broker::check_text;
use crate::{Broker, BrokerAddresses, BrokerState, Catalog, Map};
use danube_core::fault::Fault;
use danube_core::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] =
    &["registered", "is back", "too long: invalid", "too old: precondition"];

/// Says where the proposing broker is, and that it is there; each start of a broker begins with it. One that the cluster
/// does not know yet gets topics from then on, or waits until somebody activates it. One that was away keeps the topics
/// that nobody has taken over yet. The first one gives the cluster its format level.
///
/// ```
/// # use danube_catalog::{Catalog, BrokerAddresses, change::*};
/// # use danube_core::{NodeId, WallMs};
/// let text = |port| format!("http://a:{port}");
/// let at = BrokerAddresses { broker: text(6650), admin: text(6650), http: text(8080), raft: "a:7650".into(), proxy: None };
/// let register = RegisterBroker { at, level: LEVEL, drained: false };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(register.into(), WallMs(5)).from_node(NodeId(7)))?;
/// assert!(catalog.broker(NodeId(7)).is_some_and(|broker| broker.takes_topics()));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterBroker {
    /// Where it is.
    pub at: BrokerAddresses,
    /// The format level that it knows.
    pub level: u32,
    /// Whether it waits for somebody to activate it, if it is new.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
}

impl RegisterBroker {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let BrokerAddresses { broker, admin, http, raft, proxy } = &self.at;
        for text in [broker, admin, http, raft].into_iter().chain(proxy) {
            check_text("an address of a broker", text)?;
        }
        let (at, level) = (self.at.clone(), self.level);
        if level < catalog.level {
            return Err(Fault::precondition(format!(
                "this version of danube knows format level {level}, and its cluster is at level {}; start the version \
                 that the other brokers run",
                catalog.level
            )));
        }
        if catalog.brokers.is_empty() {
            catalog.level = level;
        }
        catalog.call_off_failovers(stamp.node);
        let known = catalog.brokers.get(&stamp.node).cloned();
        let broker = match known {
            Some(known) => Broker { at, level, away_since: None, ..known },
            None => Broker {
                at,
                level,
                state: if self.drained { BrokerState::Drained } else { BrokerState::Active },
                reason: if self.drained { "it has just joined".to_owned() } else { String::new() },
                away_since: None,
                log_opened: Incarnation(0),
                failovers: 0,
                is_busy: false,
                tails: Map::new_sync(),
            },
        };
        catalog.brokers.insert_mut(stamp.node, broker);
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
