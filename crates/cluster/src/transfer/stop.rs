//! Keeps a batch of topics stopped during the last step of their move to another broker.

use super::Transfers;
use danube_broker_access::push::DrainedGate;
use danube_broker_topics::Suspended;
use danube_core::TopicId;
use danube_protocol::outgoing::{MovingGroup, OutgoingMove};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long a batch of moves waits for the next of its placement groups to stop. A topic's last
/// writes can hang, for example on an upload, and the other topics of the batch are not served
/// meanwhile.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(750);

/// Topics that cannot be loaded until [`resume`](Self::resume) is called.
pub(super) struct StoppedTopics<'a> {
    transfers: &'a Transfers,
    topics: Mutex<Vec<StoppedTopic<'a>>>,
    _webhooks: Vec<Option<DrainedGate>>,
}

struct StoppedTopic<'a> {
    id: TopicId,
    was_loaded: bool,
    suspended: Suspended<'a>,
}

impl<'a> StoppedTopics<'a> {
    /// Lets the topics' webhooks finish their requests, and a backup take its snapshots.
    pub(super) async fn prepare(transfers: &'a Transfers, attempt: &OutgoingMove) -> Self {
        let mut ids = Vec::new();
        for group in attempt.moving() {
            ids.extend(group.members.iter().map(|member| member.id));
        }
        let drains: FuturesUnordered<_> =
            ids.iter().map(|id| transfers.webhooks.drain(*id)).collect();
        let webhooks = drains.collect().await;
        transfers.pause.until_moves_resume().await;
        StoppedTopics { transfers, topics: Mutex::default(), _webhooks: webhooks }
    }

    /// Stops the topics' actors and waits for their last writes. Returns the placement groups that
    /// did not stop in time.
    pub(super) async fn stop(&self, attempt: &OutgoingMove, waits_for_all: bool) -> Vec<TopicId> {
        let mut running: BTreeSet<TopicId> = attempt.moving().map(MovingGroup::id).collect();
        let mut stops: FuturesUnordered<_> =
            attempt.moving().map(|group| self.stop_group(group)).collect();
        loop {
            match timeout(STRAGGLER_TIMEOUT, stops.next()).await {
                Ok(Some(stopped)) => _ = running.remove(&stopped),
                Err(_) if waits_for_all => {}
                Ok(None) | Err(_) => return running.into_iter().collect(),
            }
        }
    }

    /// Stops a placement group. The queue stops first, because the other topics receive its last
    /// results and dead letters.
    async fn stop_group(&self, group: &MovingGroup) -> TopicId {
        let topics = &self.transfers.topics;
        for member in &group.members {
            let suspended = topics.suspend(member.id);
            let was_loaded = topics.if_loaded(member.id).is_some();
            self.topics.lock().push(StoppedTopic { id: member.id, was_loaded, suspended });
            topics.assign(member.id, group.to).await;
        }
        group.id()
    }

    /// Sends the clients of the topics that have moved to the new owner, and serves the others
    /// again.
    pub(super) fn resume(self) {
        let Transfers { catalog, topics, .. } = self.transfers;
        let view = catalog.view();
        for StoppedTopic { id, was_loaded, suspended } in self.topics.into_inner() {
            drop(suspended);
            if view.topic_by_id(id).is_none_or(|(_, topic)| topic.owner != catalog.node()) {
                topics.notify_moved(id);
            } else if was_loaded {
                // Reload a topic that has not moved, because its timers must run even if no client
                // reconnects.
                let topics = Arc::clone(topics);
                tokio::spawn(async move { drop(topics.get_by_id(id).await) });
            }
        }
    }
}
