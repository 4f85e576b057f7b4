//! Copies the output of an unfinished workflow to the end of its topic, one page at a time.

use super::Topics;
use crate::topic::TopicHandle;
use bytes::Bytes;
use danube_broker_access::shares::Holder;
use danube_broker_telemetry::Clock;
use danube_catalog::Companion;
use danube_core::delivery::task_log::{LogKind, OutputCopy};
use danube_core::{Fault, Offset, SubscriptionId};
use danube_store::TopicLog;
use danube_wire::task_log::LogRecord;
use danube_wire::unary::Message;

/// The target size of a record of copied task output. It is small because a reader that follows the
/// output rereads the last record on every request.
const RECORD_BYTES: usize = 64 << 10;
/// How often a copy tries to catch up with a task that keeps emitting.
const ROUNDS: usize = 16;

impl Topics {
    /// Writes a `copy` of a task's output, and switches the task to it. `log` is the queue's log.
    pub(super) async fn copy_output(
        &self,
        queue: &TopicHandle,
        log: &TopicLog,
        subscription: SubscriptionId,
        mut copy: OutputCopy,
    ) -> Result<(), Fault> {
        let target = self.companion_handle(queue.identity().id, Companion::Output).await?;
        for _ in 0..ROUNDS {
            let current = log.read_subscription(subscription, Offset(0), |progress| {
                progress.tasks().logs.get(copy.task())?.kept(LogKind::Output)
            });
            if !current.is_some_and(|current| copy.follow(current)) {
                break;
            }
            // Wait until the task's latest output is durable, or the copy would take those records
            // for lost.
            queue.barrier().await?;
            while copy.position() < copy.source().len {
                self.copy_page(queue, &target, &mut copy).await?;
            }
            if queue.replace_output(subscription, Box::new(copy.clone())).await? {
                break;
            }
        }
        Ok(())
    }

    async fn copy_page(
        &self,
        queue: &TopicHandle,
        target: &TopicHandle,
        copy: &mut OutputCopy,
    ) -> Result<(), Fault> {
        let queue = queue.identity();
        let budget =
            self.deps.access.shares().read_budget(Holder::Namespace(queue.name.namespace()));
        let head = copy.source();
        let page = self.read_output(queue.id, head, copy.position(), None, &budget).await?;
        if page.has_gap || page.entries.is_empty() {
            copy.skip_to(page.entries.first().map_or(head.len, |first| first.position - 1));
        }
        let mut entries = page.entries.into_iter().peekable();
        while entries.peek().is_some() {
            let mut record = LogRecord::new(copy.task(), Clock::wall(), copy.links(), Vec::new());
            record.is_kept = true;
            let mut bytes = 0;
            while let Some(paged) = entries.next_if(|_| bytes < RECORD_BYTES) {
                let encoded = Bytes::from(paged.entry.encode_to_vec());
                bytes += encoded.len();
                record.entries.push(encoded);
                record.origins.push(paged.record);
            }
            let count = record.entries.len() as u32;
            let offset = target.write_copied_record(record).await?;
            copy.add_record(offset, count, bytes as u32);
        }
        Ok(())
    }
}
