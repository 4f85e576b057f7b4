//! Finds the unfinished messages for which a partition must wait, because their keys have
//! [moved](danube_core::key_moves) to it. It reads the logs of the other partitions without loading
//! their actors.

use super::Topics;
use crate::{scan, wall_time};
use danube_core::delivery::Progress;
use danube_core::key_moves::{
    EarlierKeys, KeyedMessage, PartitionCount, PartitionHistory, RoutingHash,
};
use danube_core::{Fault, Offset, SubscriptionName, TopicName, WallMs};
use danube_store::ReadLimit;
use danube_wire::peer;
use danube_wire::record::Record;

const READ_LIMIT: ReadLimit = ReadLimit { records_max: 1_024, bytes_max: 1 << 20 };
const READS_PER_PAGE: usize = 16;

impl Topics {
    /// Returns the messages for which `subscription` of the partition `target` must wait. If it
    /// `is_subscribing`, the partitions that lack it are awaited too.
    pub(super) async fn find_earlier_keys(
        &self,
        target: &TopicName,
        subscription: &SubscriptionName,
        is_subscribing: bool,
    ) -> Result<EarlierKeys, Fault> {
        let view = self.deps.catalog.view();
        let deleted = || Fault::not_found(format!("topic `{target}` was deleted"));
        let partitions = view.partitions(&target.base());
        let position = partitions.iter().position(|name| name == target).ok_or_else(deleted)?;
        let history = view.partition_history(&target.base());
        let mut request = peer::FindEarlierKeys {
            subscription: subscription.to_string(),
            target: position as u32,
            history: history.0.iter().map(|change| (change.count, change.since.0)).collect(),
            ..peer::FindEarlierKeys::default()
        };
        let mut earlier = EarlierKeys::new(history.clone(), request.target);
        let sources: Vec<u32> = history.sources(request.target).collect();
        for source in sources {
            let name = &partitions[source as usize];
            request.source = source;
            match self.add_earlier_keys(name, request.clone(), &mut earlier).await {
                Ok(has_subscription) if has_subscription || !is_subscribing => {}
                Ok(_) => earlier.set_unknown(source),
                Err(fault) => {
                    tracing::debug!(topic = %name, %fault, "cannot search for keys that moved");
                    earlier.set_unknown(source);
                }
            }
        }
        Ok(earlier)
    }

    /// Adds the messages of the partition `name`, and returns false if it has some but lacks the
    /// subscription.
    async fn add_earlier_keys(
        &self,
        name: &TopicName,
        mut request: peer::FindEarlierKeys,
        earlier: &mut EarlierKeys,
    ) -> Result<bool, Fault> {
        loop {
            let owner = self.deps.catalog.view().topic(name).map(|topic| topic.owner);
            let owner = owner.filter(|owner| *owner != self.deps.catalog.node());
            let page = match owner.zip(self.remote.as_ref()) {
                Some((owner, remote)) => {
                    remote.earlier_keys(owner, name.clone(), request.clone()).await?
                }
                None => self.earlier_keys_page(name, &request).await?,
            };
            for found in page.messages {
                let key = RoutingHash(found.key_hash);
                earlier.add(request.source, KeyedMessage { key, stored: WallMs(found.stored) });
            }
            match page.next.filter(|_| !earlier.is_unknown(request.source)) {
                Some(next) => request.from = next,
                None => return Ok(!page.lacks_subscription),
            }
        }
    }

    /// Searches a part of this broker's partition `name` for the messages that another one awaits.
    pub async fn earlier_keys_page(
        &self,
        name: &TopicName,
        request: &peer::FindEarlierKeys,
    ) -> Result<peer::EarlierKeysPage, Fault> {
        let view = self.deps.catalog.view();
        let deleted = || Fault::not_found(format!("topic `{name}` was deleted"));
        let topic = view.topic(name).ok_or_else(deleted)?;
        let subscription = SubscriptionName::parse(&request.subscription)?;
        let mut page = peer::EarlierKeysPage::default();
        let log = self.log_of(name, topic)?;
        let Some(record) = topic.subscriptions.get(&subscription) else {
            return Ok(peer::EarlierKeysPage { lacks_subscription: log.count() > 0, ..page });
        };
        let waits_for_parked = view.order(topic, &subscription).waits_for_parked()
            || subscription.as_str() == SubscriptionName::SQS;
        let is_pending = |progress: &Progress, offset| {
            !progress.is_finished(offset)
                && (waits_for_parked || progress.tasks().parked(offset).is_none())
        };
        let history = history_of(request);
        let settled_at = history.settled_at();
        let mut earlier = EarlierKeys::new(history, request.target);
        let mut next = Offset(request.from);
        for _ in 0..READS_PER_PAGE {
            next = log.read_subscription(record.id, record.start, |progress| {
                progress.first_unfinished(next.max(progress.cursor()))
            });
            if next >= log.end() || settled_at < *log.stored_between(next).start() {
                return Ok(page);
            }
            let mut batch = scan::read(&log, next, READ_LIMIT).await?;
            if batch.next <= next {
                return Ok(page);
            }
            next = batch.next;
            log.read_subscription(record.id, record.start, |progress| {
                batch.records.retain(|(offset, _)| is_pending(progress, *offset));
            });
            let now = wall_time::time().wall;
            for (offset, bytes) in batch.records {
                let message = Record::parse(bytes).map_err(|error| {
                    Fault::internal(format!("cannot read offset {offset} of `{name}`: {error}"))
                })?;
                let Some(key) = message.routing_key().map(RoutingHash::of) else { continue };
                let is_delayed =
                    || message.task().and_then(|task| task.due_at(now)).is_some_and(|at| now < at);
                let stored = log.stored_at(offset, message.publish_time());
                if (waits_for_parked || !is_delayed())
                    && earlier.add(request.source, KeyedMessage { key, stored })
                {
                    page.messages.push(peer::EarlierKey { key_hash: key.0, stored: stored.0 });
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(peer::EarlierKeysPage { next: Some(next.0), ..page })
    }
}

fn history_of(request: &peer::FindEarlierKeys) -> PartitionHistory {
    let change =
        |(count, since): (&u32, &u64)| PartitionCount { count: *count, since: WallMs(*since) };
    let mut counts: Vec<PartitionCount> = request.history.iter().map(change).collect();
    counts.sort_by_key(|change| change.count);
    PartitionHistory(counts)
}
