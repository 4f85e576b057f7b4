//! When a broker returns after a failover, republishes the messages that exist only on its disk
//! (the unreplicated suffix).
//!
//! They are appended after newer messages, with new offsets and the attribute `x-recovered-from`.
//!
//! Invariant: a suffix stays on disk until the topic's new owner has all of it. A crash during
//! recovery can publish duplicates.

use crate::background::RETRY_DELAY;
use crate::transfer::Transfers;
use danube_broker_node::CatalogClient;
use danube_broker_topics::Topics;
use danube_broker_topics::scan;
use danube_broker_topics::topic::StoredOrigins;
use danube_catalog::change::ForgetTails;
use danube_catalog::{Catalog, Topic, UnreplicatedSuffix};
use danube_core::edge::is_edge_producer;
use danube_core::intent::Persistence;
use danube_core::task::attribute::SCHEDULE;
use danube_core::{Fault, NodeId, Offset, ProducerId, TopicId};
use danube_store::ReadLimit;
use danube_store::Store;
use danube_wire::peer::Copies;
use danube_wire::record::{self, Record, header};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Republishes the unreplicated suffix of each topic that failed over from this broker.
pub struct SuffixRecovery {
    pub catalog: CatalogClient,
    pub store: Arc<Store>,
    pub topics: Arc<Topics>,
    pub transfers: Arc<Transfers>,
}

/// Maximum number of topics recovered concurrently.
const TOPICS_MAX: usize = 32;
const BATCH_LIMIT: ReadLimit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };

fn unreplicated_suffixes(
    view: &Catalog,
    node: NodeId,
) -> impl Iterator<Item = (TopicId, UnreplicatedSuffix)> {
    view.broker(node)
        .into_iter()
        .flat_map(|me| &me.unreplicated_suffixes)
        .map(|(id, suffix)| (*id, *suffix))
}

/// Returns whether recovery also restores the topic's dead letters. It does not if writes to one of
/// its dead-letter topics wait for remote storage, because such topics are not recovered.
fn recovers_dead_letters(view: &Catalog, topic: &Topic) -> bool {
    let policies = topic
        .subscriptions
        .values()
        .filter_map(|subscription| subscription.failure_policy.as_ref());
    let mut dead_letter_topics =
        policies.filter_map(|policy| view.topic(policy.dead_letter_topic.as_ref()?));
    dead_letter_topics
        .all(|target| matches!(target.persistence(), Persistence::Wal | Persistence::WalShipped))
}

impl SuffixRecovery {
    /// Recovers each unreplicated suffix that the catalog records for this broker. Never returns.
    pub async fn run(self: Arc<Self>) {
        let node = self.catalog.node();
        // The offset at which each topic resumes after a failed attempt. Offsets only grow, so an
        // entry left by an earlier suffix is harmless.
        let mut progress: BTreeMap<TopicId, Offset> = BTreeMap::new();
        loop {
            self.catalog.until(|view| unreplicated_suffixes(view, node).next().is_some()).await;
            self.topics.fence();
            let view = self.catalog.view();
            progress = unreplicated_suffixes(&view, node)
                .map(|(id, _)| (id, progress.remove(&id).unwrap_or_default()))
                .collect();
            if let Err(fault) = self.recover_all(&mut progress).await {
                tracing::warn!(%fault, "cannot yet republish messages that exist only on this broker's disk");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn recover_all(&self, progress: &mut BTreeMap<TopicId, Offset>) -> Result<(), Fault> {
        let recoveries: Vec<_> =
            progress.iter_mut().map(|(id, next)| self.recover(*id, next)).collect();
        let outcomes: Vec<_> =
            futures::stream::iter(recoveries).buffer_unordered(TOPICS_MAX).collect().await;
        let done: Vec<TopicId> = outcomes.iter().flatten().copied().collect();
        if !done.is_empty() {
            self.catalog.commit(ForgetTails { topics: done.clone() }).await?;
        }
        for id in done {
            self.transfers.forget_foreign_log(id).await?;
        }
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    /// Republishes the messages that the topic's new owner lacks, starting at `next` and advancing
    /// it.
    async fn recover(&self, id: TopicId, next: &mut Offset) -> Result<TopicId, Fault> {
        let (view, node) = (self.catalog.view(), self.catalog.node());
        let (Some((name, topic)), Some(suffix)) =
            (view.topic_by_id(id), view.unreplicated_suffix(node, id))
        else {
            return Ok(id);
        };
        let log = self.store.topic(id, topic.epoch);
        // If this broker was only paused or partitioned, it may still be serving the topic; stop
        // that first.
        self.topics.assign(id, topic.owner).await;
        let Some(from) = suffix.unshipped_from else { return Ok(id) };
        *next = from.max(*next);
        if recovers_dead_letters(&view, topic) {
            // Skip finished messages, so that a job completed here does not run again.
            *next = self.transfers.first_needed(&log).max(*next);
        }
        let mut origins = StoredOrigins::read(&log);
        loop {
            let read = scan::read(&log, *next, BATCH_LIMIT).await?;
            let count = read.records.len();
            if count == 0 {
                return Ok(id);
            }
            let marked = read.records.into_iter().map(|(offset, stored)| {
                let unreadable = |error| Fault::internal(format!("`{name}` at {offset}: {error}"));
                let record = Record::parse(stored).map_err(unreadable)?;
                let mut message = record.to_message(name, "", offset, None);
                message
                    .attributes
                    .insert(header::RECOVERED_FROM.into(), format!("{node}:{offset}"));
                // Skip messages produced by a schedule: the successor has no record of that run
                // either, and has already repeated it.
                let is_scheduled = record.attribute(SCHEDULE).is_some()
                    && record.attribute(header::ORIGINAL_TOPIC).is_none();
                // An edge sends its own messages again, in order.
                let is_forwarded = is_edge_producer(name, record.producer_name())
                    && record.producer_id() == ProducerId::derive(id, record.producer_name());
                let is_missing = !is_scheduled && !is_forwarded;
                Ok(is_missing.then(|| record::encode_trusted(record.producer_id(), &message)))
            });
            let records: Vec<_> =
                marked.filter_map(Result::transpose).collect::<Result<_, Fault>>()?;
            if !records.is_empty() {
                let mut copies = Copies { topic: id.0, records, ..Copies::default() };
                origins.add_to(&mut copies);
                self.topics.publish_copies(copies).await?;
            }
            tracing::warn!(topic = %name, count, first = %read.start, "republished messages that were left on this broker by a failover");
            *next = read.next;
        }
    }
}
