//! Completes the failover of topics.

use super::accept_log::OFFSETS;
use super::{Outcome, Stamp};
use crate::{Catalog, OnWaitTimeout, Tail, Topic};
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, Incarnation, Offset, TopicId};
use danube_core::intent::Persistence;
use serde::{Deserialize, Serialize};

/// Every way this change can end.
pub(super) const OUTCOMES: &[&str] = &["taken, or called off", "of an earlier start: precondition"];

/// More offsets than an owner gives in the seconds for which it goes on without the shared store. Two million times as many are
/// still whole numbers for every client.
const UNSHIPPED_OFFSETS: u64 = 1 << 32;

/// Makes topics the proposer's, who has fenced their owner's log in the shared store and copied them from there. Those whose
/// failover is another one by now stay as they are; so proposing it twice does no harm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakeOver {
    /// The proposer's process start. A later one may have begun to copy anew.
    pub incarnation: Incarnation,
    /// What it has copied.
    pub topics: Vec<CopiedTopic>,
}

/// A topic that its heir has copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopiedTopic {
    /// The topic or topic partition.
    pub topic: TopicId,
    /// The epoch of its owner.
    pub epoch: Epoch,
    /// Of the [`Failover`](crate::Failover) that the heir knew of before it fenced.
    pub attempt: u64,
    /// One past the last offset that the store had.
    pub end: Offset,
}

impl Topic {
    /// Where new messages begin after a failover that has found those below `end`: above all that its owner can have promised.
    pub fn first_offset_after(&self, end: Offset) -> Offset {
        let is_forced = self.failover.is_some_and(|failover| failover.accepts_loss);
        end.max(self.first_offset).plus(if is_forced { OFFSETS } else { UNSHIPPED_OFFSETS })
    }
}

impl TakeOver {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if self.incarnation != catalog.log_opened_by(stamp.node) {
            return Err(Fault::precondition(format!(
                "broker {} has restarted since it copied these topics; it takes them over anew",
                stamp.node
            )));
        }
        let buffer = catalog.write_buffer();
        let buffer_refuses = buffer.is_some_and(|it| it.on_wait_timeout == OnWaitTimeout::Fail);
        let mut moved = 0;
        for copied in &self.topics {
            let Some((name, topic)) = catalog.topic_by_id(copied.topic) else { continue };
            let pending = topic.failover.filter(|failover| {
                (failover.heir, failover.attempt, topic.epoch)
                    == (stamp.node, copied.attempt, copied.epoch)
            });
            let Some(failover) = pending else { continue };
            let is_complete = match topic.persistence() {
                _ if failover.accepts_loss => false,
                Persistence::Tier => true,
                Persistence::WalBuffered => buffer_refuses,
                Persistence::None | Persistence::Wal | Persistence::WalShipped => false,
            };
            let tail = Tail { unshipped_from: (!is_complete).then_some(copied.end) };
            let (name, owner) = (name.clone(), topic.owner);
            if let Some(former) = catalog.brokers.get_mut(&owner) {
                former.tails.insert_mut(copied.topic, tail);
            }
            if let Some(topic) = catalog.topic_mut(&name) {
                topic.first_offset = topic.first_offset_after(copied.end);
            }
            catalog.give(&name, stamp.node);
            moved += 1;
        }
        Ok(Outcome::BrokerChanged { moved })
    }
}
