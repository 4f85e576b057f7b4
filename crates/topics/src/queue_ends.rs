//! Reports the end offsets of deleted queues to the catalog, so that a new queue of the same name
//! continues from there. Without a report, the new queue's offsets skip far ahead.

use crate::topics::Topics;
use danube_broker_node::CatalogClient;
use danube_catalog::change::{QueueEnd, RecordQueueEnds};
use danube_core::{Epoch, Offset, TopicId};
use tokio::sync::oneshot;

/// Maximum number of deleted queues whose end offsets are reported in one catalog change.
const ENDS_PER_CHANGE: usize = 256;

/// Deletes the log of a stopped queue. Returns an offset above all that it has assigned, or `None`
/// if damage hides its end.
pub(crate) async fn delete_log(topics: &Topics, id: TopicId) -> Option<Offset> {
    let log = topics.deps.store.topic(id, Epoch(0));
    topics.deps.store.delete_topic(id);
    // The writer may be assigning offsets to a write that it accepted before the deletion.
    let (tx, written) = oneshot::channel();
    log.once_written(move || _ = tx.send(()));
    written.await.ok()?;
    log.damage().is_none().then(|| log.next_offset())
}

pub(crate) async fn report(catalog: CatalogClient, ends: Vec<QueueEnd>) {
    for ends in ends.chunks(ENDS_PER_CHANGE) {
        if let Err(fault) = catalog.commit(RecordQueueEnds { ends: ends.to_vec() }).await {
            tracing::warn!(
                %fault,
                "cannot record where deleted queues ended; new queues of their names skip offsets"
            );
        }
    }
}
