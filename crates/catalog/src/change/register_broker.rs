//! Registers a broker and its addresses.

use super::{Outcome, Stamp};
use crate::broker::check_text;
use crate::{Broker, BrokerAddresses, BrokerState, Catalog, Map};
use danube_core::fault::Fault;
use danube_core::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["registered", "registered again", "too long: invalid", "too old: precondition"];

/// Registers the proposing broker's addresses and marks it reachable, at every start. A returning
/// broker keeps topics that were not yet taken over. The first broker sets the cluster's format
/// level.
///
/// ```
/// # use danube_catalog::{Catalog, BrokerAddresses, change::*};
/// # use danube_core::{NodeId, WallMs};
/// let text = |port| format!("http://a:{port}");
/// let at = BrokerAddresses {
///     broker: text(6650),
///     admin: text(6650),
///     http: text(8080),
///     raft: "a:7650".into(),
///     proxy: None,
/// };
/// let register = RegisterBroker { at, level: LEVEL, drained: false };
/// let mut catalog = Catalog::default();
/// catalog.apply(&Command::new(register.into(), WallMs(5)).from_node(NodeId(7)))?;
/// assert!(catalog.broker(NodeId(7)).is_some_and(|broker| broker.accepts_topics()));
/// # Ok::<(), danube_core::Fault>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegisterBroker {
    /// The broker's advertised addresses.
    pub at: BrokerAddresses,
    /// Highest format level that the broker supports.
    pub level: u32,
    /// Whether a new broker starts drained, until an operator activates it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
}

impl RegisterBroker {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let BrokerAddresses { broker, admin, http, raft, proxy } = &self.at;
        for text in [broker, admin, http, raft].into_iter().chain(proxy) {
            check_text("an address of a broker", text)?;
        }
        let at = self.at.clone();
        let level = self.level;
        if level < catalog.level {
            return Err(Fault::precondition(format!(
                "this version of danube supports format level {level}, and its cluster is at level \
                 {}; start the version that the other brokers run",
                catalog.level
            )));
        }
        if catalog.brokers.is_empty() {
            catalog.raise_level(level);
        }
        catalog.cancel_failovers(stamp.node);
        catalog.replication_mut().lost.remove(&stamp.node);
        let existing = catalog.brokers.get(&stamp.node).cloned();
        let broker = match existing {
            Some(existing) => Broker { at, level, unreachable_since: None, ..existing },
            None => Broker {
                at,
                level,
                state: if self.drained { BrokerState::Drained } else { BrokerState::Active },
                reason: if self.drained { "it has just joined".to_owned() } else { String::new() },
                unreachable_since: None,
                log_opened: Incarnation(0),
                log_end: 0,
                uploaded_end: 0,
                failovers: 0,
                is_busy: false,
                unreplicated_suffixes: Map::new_sync(),
            },
        };
        catalog.brokers.insert_mut(stamp.node, broker);
        Ok(Outcome::BrokerChanged { moved: 0 })
    }
}
