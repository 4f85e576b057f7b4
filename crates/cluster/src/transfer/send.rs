//! Carries out one attempt to move a batch of placement groups.

use super::Transfers;
use super::frames::{into_imports, read_part, read_states};
use super::stop::StoppedTopics;
use bytes::Bytes;
use danube_broker_node::fault_points;
use danube_broker_node::storage::wait_until_uploaded;
use danube_catalog::change::Change;
use danube_catalog::change::ReleaseTopics;
use danube_catalog::{Catalog, is_companion_topic};
use danube_core::{Fault, Offset, TopicId, WalSyncMode};
use danube_protocol::outgoing::{
    Effect, Event, MovingTopic, OutgoingMove, RETRY_BACKOFF_MIN, TopicResult,
};
use danube_store::TopicLog;
use danube_wire::peer::{LogPart, LogParts, PartTaken};
use std::collections::BTreeMap;
use tokio::time::timeout;

struct Sender<'a> {
    transfers: &'a Transfers,
    attempt: &'a mut OutgoingMove,
    logs: BTreeMap<TopicId, TopicLog>,
    stopped: Option<StoppedTopics<'a>>,
    /// The maximum size of one part of a log, as the target has last requested it.
    part_bytes_max: usize,
}

/// Runs `attempt` to its end.
pub(super) async fn run(transfers: &Transfers, attempt: &mut OutgoingMove) {
    let Transfers { catalog, storage, .. } = transfers;
    let mut effect = attempt.start(storage.is_log_current(), storage.phase(), &catalog.view());
    let logs = attempt.logs().map(|topic| (topic.id, transfers.log_of(topic))).collect();
    let mut sender = Sender { transfers, attempt, logs, stopped: None, part_bytes_max: usize::MAX };
    loop {
        let event = match effect {
            Effect::Begin => sender.begin().await,
            Effect::SendMessages { from, bytes } => sender.send_messages(from, bytes).await,
            Effect::StopTopics { waits_for_all } => Ok(sender.stop(waits_for_all).await),
            Effect::SendState => sender.send_state().await,
            Effect::Release { release, retried } => Ok(sender.release(release, retried).await),
            Effect::Cancel(change) => sender.cancel(*change).await,
            Effect::Finish => return sender.finish(),
        };
        let bounds = |id| {
            let bounds = sender.logs[&id].bounds();
            bounds.start..bounds.next
        };
        effect = sender.attempt.on(event.unwrap_or_else(Event::Failed), bounds, &catalog.view());
    }
}

/// Returns a transfer message for `topic` that carries no frames.
pub(super) fn empty_part(topic: &MovingTopic, attempt: u64) -> LogPart {
    LogPart { topic: topic.id.0, epoch: topic.next_epoch().0, attempt, ..LogPart::default() }
}

fn name_of(view: &Catalog, id: TopicId) -> String {
    view.topic_by_id(id).map_or_else(|| format!("number {id}"), |(name, _)| name.to_string())
}

impl Sender<'_> {
    async fn begin(&mut self) -> Result<Event, Fault> {
        let topics: Vec<MovingTopic> = self.attempt.logs().copied().collect();
        let view = self.transfers.catalog.view();
        if view.topic_by_id(topics[0].id).is_some_and(|(name, _)| is_companion_topic(name)) {
            fault_points::reach("move.before_companion").await;
        }
        let mut results = Vec::new();
        let mut parts = Vec::new();
        for topic in topics {
            // A damaged topic is not moved: its state may be incomplete, and the target could not
            // tell.
            if let Some(damage) = self.logs[&topic.id].damage() {
                results.push((topic.id, Err(Fault::internal(damage.to_string()))));
                continue;
            }
            let first = LogPart { is_first: true, ..empty_part(&topic, self.attempt.attempt) };
            match self.transfers.topics.branch(topic.id).await {
                Ok(()) => parts.push(first),
                Err(fault) => results.push((topic.id, Err(fault))),
            }
        }
        // Wait for uploads now, so that a stalled upload fails the move while this broker is still
        // serving the topics.
        self.wait_for_related_records().await?;
        results.extend(self.call(parts).await?);
        Ok(Event::Begun(results))
    }

    async fn send_messages(
        &mut self,
        from: Vec<(MovingTopic, Offset)>,
        bytes: usize,
    ) -> Result<Event, Fault> {
        let logs: Vec<_> = from.iter().map(|(topic, at)| (&self.logs[&topic.id], *at)).collect();
        let read = read_part(&logs, bytes.min(self.part_bytes_max)).await;
        let mut results = Vec::new();
        let mut frames = Vec::new();
        for ((topic, _), exported) in from.into_iter().zip(read) {
            match exported {
                Ok(exported) => {
                    results.push((topic.id, Ok(exported.next)));
                    frames.push((topic, Bytes::from(exported.frames)));
                }
                Err(fault) => results.push((topic.id, Err(fault))),
            }
        }
        let bytes = frames.iter().map(|(_, frames)| frames.len()).sum();
        results.extend(self.send_frames(frames, false).await?);
        Ok(Event::MessagesSent { results, bytes })
    }

    async fn stop(&mut self, waits_for_all: bool) -> Event {
        fault_points::reach("move.after_copy").await;
        let prepared = StoppedTopics::prepare(self.transfers, self.attempt).await;
        let slow = self.stopped.insert(prepared).stop(self.attempt, waits_for_all).await;
        Event::TopicsStopped { slow }
    }

    async fn send_state(&mut self) -> Result<Event, Fault> {
        self.wait_for_related_records().await?;
        let view = self.transfers.catalog.view();
        let topics: Vec<MovingTopic> = self.attempt.logs().copied().collect();
        let mut logs = Vec::new();
        for topic in &topics {
            let sync = view.topic_by_id(topic.id).map(|(_, entry)| entry.wal_sync_mode());
            logs.push((self.logs[&topic.id].clone(), sync.unwrap_or(WalSyncMode::Async)));
        }
        let states = topics.into_iter().zip(read_states(logs).await?).collect();
        // If a topic's state is sent in several parts, all of them have `is_last` set. This keeps a
        // later attempt from resuming a copy that has only part of the state.
        Ok(Event::StateSent(self.send_frames(states, true).await?))
    }

    async fn release(&self, release: ReleaseTopics, retried: Option<Fault>) -> Event {
        let catalog = &self.transfers.catalog;
        if let Some(fault) = retried {
            tracing::warn!(
                topic = self.first_name(),
                %fault,
                "a topic move is waiting for a majority of the voting brokers to be reachable"
            );
            let mut revisions = catalog.watch();
            revisions.mark_unchanged();
            let _ = timeout(RETRY_BACKOFF_MIN, revisions.changed()).await;
        }
        fault_points::reach("move.before_commit").await;
        let released = catalog.commit(release).await.map(drop);
        fault_points::reach("move.after_commit").await;
        Event::Released(released)
    }

    async fn cancel(&self, change: Change) -> Result<Event, Fault> {
        tracing::warn!(
            topic = self.first_name(),
            groups = self.attempt.moving().count(),
            to = %self.attempt.to,
            "cancelling a topic move because its target is unreachable"
        );
        self.transfers.catalog.commit(change).await.map(|_| Event::Cancelled)
    }

    fn finish(self) {
        if let Some(stopped) = self.stopped {
            stopped.resume();
        }
        let view = self.transfers.catalog.view();
        let mut failures = self.attempt.failures(&view);
        if let Some((id, fault)) = failures.next() {
            tracing::warn!(
                topic = %name_of(&view, id),
                groups = 1 + failures.count(),
                to = %self.attempt.to,
                %fault,
                "cannot move a topic yet; retrying"
            );
        }
    }

    fn first_name(&self) -> Option<String> {
        let first = self.attempt.moving().next()?;
        Some(name_of(&self.transfers.catalog.view(), first.id()))
    }

    /// Waits until records that the moving topics refer to in other topics, such as dead letters
    /// and child tasks, would survive the loss of this broker.
    async fn wait_for_related_records(&self) -> Result<(), Fault> {
        let Transfers { catalog, storage, store, .. } = self.transfers;
        let is_unneeded = |view: &_| !self.attempt.needs_upload(storage.phase(), view);
        let unneeded = async {
            while timeout(RETRY_BACKOFF_MIN, catalog.until(is_unneeded)).await.is_err() {}
        };
        tokio::select! {
            biased;
            () = unneeded => Ok(()),
            uploaded = wait_until_uploaded(store) => uploaded,
        }
    }

    /// Sends each topic's frames to the target broker, and returns the refusals. After a refusal,
    /// the topic's remaining frames are not sent, because its copy would have a hole.
    async fn send_frames(
        &mut self,
        frames: Vec<(MovingTopic, Bytes)>,
        is_last: bool,
    ) -> Result<Vec<TopicResult>, Fault> {
        let mut refusals = BTreeMap::new();
        for import in into_imports(frames) {
            let mut parts = Vec::new();
            for (topic, frames) in import {
                if !refusals.contains_key(&topic.id) {
                    let part = empty_part(&topic, self.attempt.attempt);
                    parts.push(LogPart { frames, is_last, ..part });
                }
            }
            let results = self.call(parts).await?;
            refusals.extend(results.into_iter().filter(|(_, result)| result.is_err()));
        }
        Ok(refusals.into_iter().collect())
    }

    /// Sends one request, and returns a result for each of its parts.
    async fn call(&mut self, parts: Vec<LogPart>) -> Result<Vec<TopicResult>, Fault> {
        let ids: Vec<TopicId> = parts.iter().map(|part| TopicId(part.topic)).collect();
        let responses = self.request(parts).await?;
        if responses.len() != ids.len() {
            return Err(Fault::internal("the target broker has not answered for every topic"));
        }
        if let Some(response) = responses.first() {
            let limit = usize::try_from(response.part_bytes_max).ok().filter(|bytes| *bytes > 0);
            self.part_bytes_max = limit.unwrap_or(usize::MAX);
        }
        let result = |response: PartTaken| match response.refusal {
            Some(cause) => Err(Fault::retry(cause)),
            None => Ok(Offset(response.next)),
        };
        Ok(ids.into_iter().zip(responses.into_iter().map(result)).collect())
    }

    async fn request(&self, parts: Vec<LogPart>) -> Result<Vec<PartTaken>, Fault> {
        let bytes = parts.iter().map(|part| part.frames.len()).sum();
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        let peers = &self.transfers.peers;
        let response = peers.call_with_messages(self.attempt.to, bytes, |mut peer| async move {
            Ok(peer.take_many(LogParts { parts }).await?.map(|taken| taken.parts))
        });
        response.await
    }
}
