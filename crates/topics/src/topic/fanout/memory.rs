//! Charges a published batch to the memory shares of the consumers for which it is queued.
//!
//! Consumer queues share a batch's buffer, and one queued message keeps all of it alive. Each
//! `Holder` of a memory share is therefore charged once for the whole batch, however many of its
//! consumers get a part.

use super::super::stream::ConsumerQueue;
use crate::Few;
use danube_broker_access::shares::{Account, Permit};
use danube_core::delivery::SHORT_MEMORY_BYTES;
use danube_wire::stream::Delivered;
use std::sync::Arc;

/// The memory charges for one published batch, by account.
pub(super) struct BatchMemory {
    bytes: u64,
    /// The reservation in each memory account, or `None` if the batch did not fit in that account.
    grants: Few<(Account, Option<Grant>)>,
}

/// A memory reservation that lets the consumers of one account queue a batch.
struct Grant {
    permit: Arc<Permit>,
    /// Whether consumer queues must shrink, to leave memory for the other consumers of the same
    /// account.
    is_short: bool,
}

impl Grant {
    fn new(permit: Permit) -> Grant {
        let is_short = !permit.account().has_headroom_after(0);
        Grant { permit: Arc::new(permit), is_short }
    }
}

/// The result of [`BatchMemory::enqueue`].
pub(super) struct Enqueued {
    /// `false` if the batch does not fit in the consumer's memory share.
    pub(super) is_queued: bool,
    /// The number of messages lost, whether older ones or the new ones.
    pub(super) dropped: u64,
}

impl BatchMemory {
    pub(super) fn new(bytes: usize) -> BatchMemory {
        BatchMemory { bytes: bytes as u64, grants: Few::new() }
    }

    /// Puts `part` of the batch into `queue`, whose older batches make room if memory is short.
    pub(super) fn enqueue(
        &mut self,
        queue: &ConsumerQueue,
        account: &Account,
        part: &[Delivered],
    ) -> Enqueued {
        let bytes = self.bytes;
        let found = self.grants.iter().position(|(charged, _)| charged == account);
        let index = found.unwrap_or_else(|| {
            self.grants.push((account.clone(), account.try_take(bytes).ok().map(Grant::new)));
            self.grants.len() - 1
        });
        let grant = &mut self.grants[index].1;
        let mut dropped = 0;
        while grant.is_none()
            && let Some(count) = queue.drop_oldest_batch(0)
        {
            dropped += count;
            *grant = account.take_if_free(bytes).map(Grant::new);
        }
        let Some(grant) = grant else {
            return Enqueued { is_queued: false, dropped: dropped + part.len() as u64 };
        };
        dropped += queue.push_newest(part, &grant.permit);
        while grant.is_short
            && let Some(count) = queue.drop_oldest_batch(bytes + SHORT_MEMORY_BYTES)
        {
            dropped += count;
        }
        Enqueued { is_queued: true, dropped }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::stream::StreamKey;
    use bytes::Bytes;
    use danube_broker_access::shares::{Holder, Pool, Resource};
    use danube_core::{ConsumerId, Offset, SubscriptionId};
    use danube_wire::record::Record;

    #[test]
    fn a_stalled_consumer_of_small_parts_leaves_room_for_new_batches() {
        let pool = Pool::new(Resource::DeliveryBytes, 12 << 20);
        let account = pool.account(&Holder::Operator);
        let key =
            StreamKey { subscription: SubscriptionId(1), consumer: ConsumerId(1), generation: 1 };
        let queue = ConsumerQueue::new(key, Arc::default(), u32::MAX);
        let enqueue = |offset: u64| {
            let record = Record::parse_body(Bytes::new()).unwrap();
            let part = [Delivered::new(Offset(offset), 1, record)];
            let enqueued = BatchMemory::new(1 << 20).enqueue(&queue, &account, &part);
            assert!(enqueued.is_queued);
            enqueued.dropped
        };
        assert_eq!((0..8).map(enqueue).sum::<u64>(), 0);
        assert_eq!(enqueue(8), 8, "memory is short");
        assert_eq!(pool.status().used, 1 << 20);
        let _rest = account.try_take(11 << 20).unwrap();
        assert_eq!(enqueue(9), 1, "the share is used up");
    }
}
